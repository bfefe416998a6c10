//! The membership actions that an operator can stage.

use std::fmt;
use std::num::NonZeroU8;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::NodeId;

/// One change in a rebalance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "snake_case")]
pub enum Action {
    /// A guest starts to hold partitions.
    Join { node: NodeId },
    /// A live member transfers all its data and leaves the ring.
    Leave { node: NodeId },
    /// A lost member's partitions are re-replicated from the remaining primaries.
    Remove { node: NodeId },
    /// The guest `by` takes exactly the positions of `node`, which leaves the ring. It also takes the zone and the
    /// weight, unless it has its own.
    Replace { node: NodeId, by: NodeId },
    /// Changes a member's weight or zone. `None` keeps the current value.
    Set { node: NodeId, weight: Option<u32>, zone: Option<String> },
    /// Changes the replication factor.
    #[serde(skip)]
    Replication(NonZeroU8),
}

/// Messages and the registry have a replication factor as the weight of [`NodeId::NONE`], which is never a member.
impl Serialize for Action {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.as_replication() {
            Some(factor) => {
                Action::serialize(&Action::Set { node: NodeId::NONE, weight: Some(factor.into()), zone: None }, to)
            }
            None => Action::serialize(self, to),
        }
    }
}

impl<'de> Deserialize<'de> for Action {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Action, D::Error> {
        let action = Action::deserialize(from)?;
        let Action::Set { node: NodeId::NONE, weight: Some(weight), zone: None } = action else { return Ok(action) };
        Ok(u8::try_from(weight).ok().and_then(NonZeroU8::new).map_or(action, Action::Replication))
    }
}

impl Action {
    /// The factor, if this is an [`Action::Replication`].
    pub fn as_replication(&self) -> Option<u8> {
        if let Action::Replication(factor) = self { Some(factor.get()) } else { None }
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        let nodes = match *self {
            Action::Replace { node, by } => [Some(node), Some(by)],
            Action::Join { node } | Action::Leave { node } | Action::Remove { node } | Action::Set { node, .. } => {
                [Some(node), None]
            }
            Action::Replication(_) => [None, None],
        };
        nodes.into_iter().flatten()
    }

    /// Whether this action replaces `earlier`. `Set` and membership actions for a node are staged independently.
    fn supersedes(&self, earlier: &Action) -> bool {
        if let (Action::Replication(_), Action::Replication(_)) = (self, earlier) {
            return true;
        }
        let is_set = |action: &Action| matches!(action, Action::Set { .. });
        is_set(self) == is_set(earlier) && self.nodes().any(|node| earlier.nodes().any(|other| other == node))
    }
}

/// Stages an action, and returns the earlier actions for the same node that it replaces.
pub fn stage(staged: &mut Vec<Action>, action: Action) -> Vec<Action> {
    let (superseded, kept) = std::mem::take(staged).into_iter().partition(|earlier| action.supersedes(earlier));
    *staged = kept;
    let superseded: Vec<Action> = superseded;
    let mut action = action;
    if let Action::Set { weight, zone, .. } = &mut action {
        for earlier in &superseded {
            if let Action::Set { weight: weight_before, zone: zone_before, .. } = earlier {
                *weight = weight.or(*weight_before);
                *zone = zone.take().or_else(|| zone_before.clone());
            }
        }
    }
    staged.push(action);
    superseded
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Action::Replication(factor) => write!(f, "the replication factor becomes {factor}"),
            Action::Join { node } => write!(f, "node {node} joins"),
            Action::Leave { node } => write!(f, "node {node} leaves"),
            Action::Remove { node } => write!(f, "node {node} is removed"),
            Action::Replace { node, by } if node == by => write!(f, "node {node} has a new store"),
            Action::Replace { node, by } => write!(f, "node {by} replaces node {node}"),
            Action::Set { node, weight, zone } => {
                write!(f, "node {node} gets")?;
                weight.map_or(Ok(()), |weight| write!(f, " weight {weight}"))?;
                let and = if weight.is_some() { " and" } else { "" };
                zone.as_ref().map_or(Ok(()), |zone| write!(f, "{and} zone '{zone}'"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u32) -> NodeId {
        NodeId(node)
    }

    #[test]
    fn later_action_replaces_an_earlier_one() {
        let mut staged = vec![];
        let join = |n| Action::Join { node: node(n) };
        assert_eq!(stage(&mut staged, join(4)), []);
        assert_eq!(stage(&mut staged, join(5)), []);
        assert_eq!(stage(&mut staged, Action::Replace { node: node(1), by: node(4) }), [join(4)]);
        assert_eq!(stage(&mut staged, join(5)), [join(5)]);
        assert_eq!(staged, [Action::Replace { node: node(1), by: node(4) }, join(5)]);
    }

    #[test]
    fn a_later_replication_factor_replaces_an_earlier_one() {
        let factor = |factor| Action::Replication(NonZeroU8::new(factor).unwrap());
        let mut staged = vec![factor(4), Action::Join { node: node(4) }];
        assert_eq!(stage(&mut staged, factor(5)), [factor(4)]);
    }

    #[test]
    fn a_replication_factor_keeps_its_bytes() {
        let factor = Action::Replication(NonZeroU8::new(5).unwrap());
        let weight = Action::Set { node: node(1), weight: Some(5), zone: None };
        for (action, bytes) in [(factor, b"\x81\xa3set\x93\x00\x05\xc0"), (weight, b"\x81\xa3set\x93\x01\x05\xc0")] {
            assert_eq!(rmp_serde::to_vec(&action).unwrap(), bytes);
            assert_eq!(crate::msgpack::decode::<Action>(bytes).unwrap(), action);
        }
    }

    #[test]
    fn set_actions_merge_and_coexist_with_join() {
        let mut staged = vec![Action::Join { node: node(4) }];
        stage(&mut staged, Action::Set { node: node(4), weight: Some(50), zone: Some("a".into()) });
        stage(&mut staged, Action::Set { node: node(4), weight: None, zone: Some("b".into()) });
        let set = Action::Set { node: node(4), weight: Some(50), zone: Some("b".into()) };
        assert_eq!(staged, [Action::Join { node: node(4) }, set.clone()]);
        assert_eq!(set.to_string(), "node 4 gets weight 50 and zone 'b'");
    }
}
