//! The progress reports that drive a rebalance.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{Epoch, Partition, StoreId};
use crate::mutant;
use crate::ring::Slice;

/// Partitions that a store has reported on, each with the [`Slice::since`] that the report applies to. A report for any
/// other epoch is ignored.
pub type Marks = BTreeMap<Partition, Epoch>;

/// The driver's inputs besides the ring.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Facts {
    /// The stores that can receive partitions.
    pub members: BTreeSet<StoreId>,
    /// The stores that have a session, each with the epoch that it acknowledged in that session.
    pub live: BTreeMap<StoreId, Option<Epoch>>,
    /// The partitions that arriving stores have copied completely.
    pub arrived: BTreeMap<StoreId, Marks>,
    /// The partitions that draining stores have emptied.
    pub drained: BTreeMap<StoreId, Marks>,
    /// Stores that are not expected to drain: removed, replaced or forgotten.
    pub absent: BTreeSet<StoreId>,
}

impl Facts {
    /// The live stores that have not acknowledged `epoch`.
    pub(super) fn behind(&self, epoch: Epoch) -> impl Iterator<Item = StoreId> {
        self.live.iter().filter(move |(_, acknowledged)| **acknowledged < Some(epoch)).map(|(store, _)| *store)
    }

    pub(super) fn has_acknowledged(&self, store: StoreId, epoch: Epoch) -> bool {
        self.live.get(&store).is_some_and(|acknowledged| *acknowledged >= Some(epoch))
    }

    pub(super) fn has_arrived(&self, store: StoreId, partition: Partition, since: Epoch) -> bool {
        said(&self.arrived, store, partition, since) || mutant!(SwitchBeforeProof)
    }

    pub(super) fn has_drained(&self, store: StoreId, partition: Partition, since: Epoch) -> bool {
        said(&self.drained, store, partition, since)
    }
}

fn said(marks: &BTreeMap<StoreId, Marks>, store: StoreId, partition: Partition, since: Epoch) -> bool {
    marks.get(&store).and_then(|marks| marks.get(&partition)) == Some(&since)
}

/// For a pending partition, yields each position whose store changes, with the new store and the old one. If the list
/// gets shorter, every position counts, because most of a past write's quorum may be among the departing stores.
pub fn arrivals<M: Copy + PartialEq>(slice: &Slice<M>) -> impl Iterator<Item = (usize, M, Option<M>)> {
    let places = slice.others().iter().enumerate();
    places
        .map(|(place, &store)| (place, store, slice.owners.get(place).copied()))
        .filter(|(_, s, old)| *old != Some(*s) || slice.is_shrinking())
}
