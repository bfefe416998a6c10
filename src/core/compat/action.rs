//! The encoding of a new replication factor in an [`Action`].

use std::num::NonZeroU8;

use crate::id::NodeId;
use crate::ring::change::{Action, ActionKind};

/// The factor is staged as the weight of this node. A release before 0.1.3 refuses that, because it is no member.
const CLUSTER: NodeId = NodeId(0);

impl ActionKind<'_> {
    pub fn of(action: &Action) -> ActionKind<'_> {
        action.as_replication().and_then(NonZeroU8::new).map_or(ActionKind::Member(action), ActionKind::Replication)
    }
}

impl Action {
    /// Changes the replication factor.
    pub fn replication(factor: NonZeroU8) -> Action {
        Action::Set { node: CLUSTER, weight: Some(factor.get().into()), zone: None }
    }

    /// The factor, if this is an [`Action::replication`].
    pub fn as_replication(&self) -> Option<u8> {
        let Action::Set { node: CLUSTER, weight: Some(factor @ 1..), zone: None } = self else { return None };
        u8::try_from(*factor).ok()
    }
}
