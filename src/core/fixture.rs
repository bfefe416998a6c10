//! Test fixtures for members and rings.

use crate::id::{Epoch, NodeId, StoreId};
use crate::ring::{Member, Ring};

/// A member whose node ID equals its store ID.
pub fn member(store: u128, zone: &str, weight: u32) -> Member {
    let node = NodeId(store as u32);
    Member {
        store: StoreId(store),
        node,
        address: format!("node{node}:8000"),
        zone: zone.into(),
        weight,
        stands_in: Default::default(),
    }
}

pub fn ring(partitions: u32, replication: u8, members: &[Member]) -> Ring {
    Ring::new(Epoch::default(), partitions, replication, members.to_vec()).expect("a valid ring")
}

/// Members with the given (zone, weight), stores 1, 2, …
pub fn members(of: &[(u8, u32)]) -> Vec<Member> {
    of.iter().enumerate().map(|(i, &(zone, weight))| member(i as u128 + 1, &format!("z{zone}"), weight)).collect()
}

pub fn even(nodes: usize, zones: u8) -> Vec<Member> {
    members(&(0..nodes).map(|i| (i as u8 % zones, 1)).collect::<Vec<_>>())
}

/// The number of replicas that are in `after` and not in `before`, by store.
pub fn moves(before: &[Vec<StoreId>], after: &[Vec<StoreId>]) -> usize {
    before.iter().zip(after).map(|(b, a)| a.iter().filter(|s| !b.contains(s)).count()).sum()
}

pub fn stores(numbers: &[u128]) -> Vec<StoreId> {
    numbers.iter().copied().map(StoreId).collect()
}

pub fn epoch(counter: u64) -> Epoch {
    Epoch { generation: 0, counter }
}
