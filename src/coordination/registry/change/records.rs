//! The JSON records of a rebalance.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::ring::change::{Action, Direction, Marks, Moves, Origin, Standing};
use kv_core::ring::{Motion, Slice};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::super::records::Rest;

/// `/kv/plan`: the staged actions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PlanRecord {
    /// In application order.
    pub actions: Vec<Action>,
    #[serde(flatten)]
    pub rest: Rest,
}

/// `/kv/change`: the running or most recent rebalance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeRecord {
    /// Sequential, starting at 1.
    pub number: u64,
    pub origin: Origin,
    /// The node that committed it.
    pub through: NodeId,
    pub actions: Vec<Action>,
    pub direction: Direction,
    /// The Unix time of the commit, by that node's clock.
    pub committed_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    pub members: Vec<MemberChange>,
    /// The stores that `moves` refers to.
    pub(super) stores: Vec<StoreId>,
    /// Each moving partition's primaries before and after, as indices into `stores`, in the syntax of a pending slice:
    /// `0,1>0,2`.
    pub(super) moves: BTreeMap<Partition, Slice<u16>>,
    #[serde(flatten)]
    pub rest: Rest,
}

/// A rebalance's effect on one member's settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberChange {
    pub store: StoreId,
    pub before: Terms,
    pub after: Terms,
}

/// A member's settings in the ring.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Terms {
    pub standing: Standing,
    pub weight: u32,
    pub zone: String,
}

/// Moves in their stored form.
struct IndexedMoves {
    stores: Vec<StoreId>,
    moves: BTreeMap<Partition, Slice<u16>>,
}

impl ChangeRecord {
    pub(super) fn begun(
        number: u64,
        (origin, through): (Origin, NodeId),
        actions: Vec<Action>,
        members: Vec<MemberChange>,
        moves: &Moves,
        now_ms: u64,
    ) -> ChangeRecord {
        let IndexedMoves { stores, moves } = numbered(moves);
        ChangeRecord {
            number,
            origin,
            through,
            actions,
            direction: Direction::Forward,
            committed_ms: now_ms,
            ended_ms: None,
            members,
            stores,
            moves,
            rest: Rest::new(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.ended_ms.is_none()
    }

    pub fn moves(&self) -> Moves {
        let named = |slice: &Slice<u16>| slice.rename(|&number| self.stores.get(number as usize).copied());
        let both = self.moves.iter().filter_map(|(partition, slice)| {
            let Slice { owners, motion, .. } = named(slice)?;
            Some((*partition, (owners, motion?.others().to_vec())))
        });
        both.collect()
    }

    pub(super) fn with_moves(self, moves: &Moves) -> ChangeRecord {
        let IndexedMoves { stores, moves } = numbered(moves);
        ChangeRecord { stores, moves, ..self }
    }

    /// The settings that `store` should have in the current direction, if this rebalance changes them.
    pub fn terms(&self, store: StoreId) -> Option<&Terms> {
        let member = self.members.iter().find(|member| member.store == store)?;
        Some(match self.direction {
            Direction::Forward => &member.after,
            Direction::TurningBack => &member.before,
        })
    }
}

fn numbered(moves: &Moves) -> IndexedMoves {
    let named = moves.values().flat_map(|(before, after)| before.iter().chain(after)).copied();
    let stores: Vec<StoreId> = named.collect::<BTreeSet<_>>().into_iter().collect();
    let number = |named: &[StoreId]| {
        let numbers = named.iter().filter_map(|store| stores.binary_search(store).ok());
        numbers.map(|number| number as u16).collect::<Vec<_>>()
    };
    let slice = |(before, after): &(Vec<StoreId>, Vec<StoreId>)| Slice {
        motion: Some(Motion::Pending(number(after))),
        ..Slice::at_rest(number(before))
    };
    let moves = moves.iter().map(|(partition, both)| (*partition, slice(both))).collect();
    IndexedMoves { stores, moves }
}

/// `/kv/transfers/STORE`: the progress that a store has reported.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TransferRecord {
    /// The incoming partitions that it has copied completely.
    #[serde(default, with = "by_epoch")]
    pub arrived: Marks,
    /// The outgoing partitions that it has emptied.
    #[serde(default, with = "by_epoch")]
    pub drained: Marks,
    /// Its partitions that need repair. It is not a copy source for them until it has run anti-entropy with all other
    /// primaries.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub needs_sync: BTreeSet<Partition>,
    /// The number of the rebalance in which it leaves, set once it is empty and accepts no more data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub emptied: Option<u64>,
    #[serde(flatten)]
    pub rest: Rest,
}

/// Serializes marks grouped by epoch, since many partitions share one.
mod by_epoch {
    use serde::de::Error;

    use super::*;

    pub fn serialize<S: Serializer>(marks: &Marks, to: S) -> Result<S::Ok, S::Error> {
        let mut epochs: BTreeMap<String, Vec<Partition>> = BTreeMap::new();
        for (partition, epoch) in marks {
            epochs.entry(epoch.to_string()).or_default().push(*partition);
        }
        epochs.serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Marks, D::Error> {
        let mut marks = Marks::new();
        for (epoch, partitions) in BTreeMap::<String, Vec<Partition>>::deserialize(from)? {
            let epoch: Epoch = epoch.parse().map_err(D::Error::custom)?;
            marks.extend(partitions.into_iter().map(|partition| (partition, epoch)));
        }
        Ok(marks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_record_is_compact_and_round_trips() {
        let stores = |of: [u128; 3]| of.map(|i| StoreId(u128::MAX - i)).to_vec();
        let moves: Moves = (0..16_384).map(|p| (Partition(p), (stores([1, 2, 3]), stores([1, 4, 3])))).collect();
        let through = (Origin::Operator, NodeId(1));
        let change = ChangeRecord::begun(1, through, vec![], vec![], &moves, 5);
        let json = serde_json::to_vec(&change).unwrap();
        assert!(json.len() < 1 << 19, "{} bytes", json.len());
        let read: ChangeRecord = serde_json::from_slice(&json).unwrap();
        assert_eq!(read.moves(), moves);
        assert_eq!(read, change);
    }

    #[test]
    fn transfer_record_is_compact() {
        let epoch = |p: u16| Epoch { generation: 1, counter: 1_000 + u64::from(p / 16) };
        let marks: Marks = (0..16_384).map(|p| (Partition(p), epoch(p))).collect();
        let record = TransferRecord { arrived: marks.clone(), drained: marks, ..TransferRecord::default() };
        let json = serde_json::to_vec(&record).unwrap();
        assert!(json.len() < 1 << 18, "{} bytes", json.len());
        assert_eq!(serde_json::from_slice::<TransferRecord>(&json).unwrap(), record);
    }
}
