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
