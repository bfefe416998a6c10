//! Replies of the anti-entropy protocol, with which two stores find and repair differences in a partition.
//!
//! 1. Both stores return their [Merkle leaves](kv_core::merkle). If these are equal, the session ends. A store
//!    builds its leaves with one incremental scan of the partition, reports its progress until then, and maintains them
//!    afterwards.
//! 2. Both return the versions of the keys under the differing leaves, in pages. That scans the partition, so
//!    they try their [recently written keys](kv_core::transfer::log_search) first.
//! 3. The objects that differ are fetched by key and sent on as ordinary [`Store`](super::message::ToReplica::Store)
//!    requests.
//!
//! Primaries that are probably equal start from the 16-byte root instead ([`SumsAnswer`]) and descend to the differing
//! leaves. A store that needs the whole partition first pulls all objects in key order.
//!
//! Keys travel in their [stored form](kv_core::key::Key::stored), which defines the scan order. A page's cursor is
//! the last key scanned, and stays valid under concurrent writes. Replies contain only durable data. Paging is not a
//! snapshot: it misses writes behind the cursor.

use kv_core::merkle::Sums;
use kv_core::transfer::Holding;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LeavesAnswer {
    /// The leaves over everything that was durable at one moment.
    Whole(Holding),
    /// The leaves are being built; retry later.
    Building {
        /// Keys scanned so far. Zero while the build waits for other partitions.
        done_keys: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SumsAnswer {
    /// One hash per requested tree node, over everything that was durable at one moment.
    Whole(Sums),
    /// As in [`LeavesAnswer::Building`].
    Building { done_keys: u64 },
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use kv_core::id::{Epoch, Partition};
    use kv_core::key::Key;
    use kv_core::merkle::{Leaves, leaf_count};
    use kv_core::transfer::{Objects, Versions};
    use kv_core::version::Clock;

    use super::*;
    use crate::frame::{self, FrameLimits, Splitter};
    use crate::message::{ReplicaError, ToCoordinator, ToReplica};

    fn round_trip<T: Serialize + serde::de::DeserializeOwned>(messages: &[T]) -> Vec<T> {
        let (limits, mut bytes) = (FrameLimits::default(), BytesMut::new());
        frame::encode(messages, limits.frame_bytes_max, &mut bytes);
        let message = Splitter::new(limits).next(&mut bytes).expect("a valid frame").expect("a whole one");
        frame::decode(&message).expect("the messages")
    }

    #[test]
    fn requests_round_trip() {
        let (epoch, partition, key) = (Epoch { generation: 1, counter: 7 }, Partition(300), Bytes::from_static(b"key"));
        let questions = [
            ToReplica::Leaves { id: 1, epoch, partition },
            ToReplica::Sums { id: 5, epoch, partition, depth: 1, nodes: vec![0, 15] },
            ToReplica::Clocks { id: 2, epoch, partition, leaves: vec![0, 4095], after: Some(key.clone()), limit: 9 },
            ToReplica::Pull { id: 3, epoch, partition, after: None, bytes_max: 1 << 20 },
            ToReplica::Objects { id: 4, epoch, partition, keys: vec![key.clone(), Bytes::new()] },
        ];
        assert_eq!(round_trip(&questions), questions);
    }

    /// This is the whole cost of a session between two equal primaries.
    #[test]
    fn root_comparison_is_small() {
        let (epoch, partition) = (Epoch { generation: u32::MAX, counter: u64::MAX }, Partition(u16::MAX));
        let question = [ToReplica::Sums { id: u64::MAX, epoch, partition, depth: 0, nodes: vec![0] }];
        let answer = [ToCoordinator::Sums { id: u64::MAX, result: Ok(SumsAnswer::Whole(Sums(vec![u128::MAX]))) }];
        let (limits, mut bytes) = (FrameLimits::default(), BytesMut::new());
        frame::encode(&question, limits.frame_bytes_max, &mut bytes);
        frame::encode(&answer, limits.frame_bytes_max, &mut bytes);
        assert!(bytes.len() < 128, "{} bytes", bytes.len());
    }

    #[test]
    fn replies_round_trip() {
        let key = Bytes::from_static(b"key");
        let mut leaves = Leaves::new(leaf_count(256));
        leaves.add(&key, Clock(1));
        let clocks = vec![(key.clone(), Some(Clock(u128::MAX))), (key.clone(), None)];
        let page = Objects {
            objects: vec![(Key::bare("foo"), Bytes::from_static(b"object"))],
            unreadable: vec![key.clone()],
            left_over: vec![key.clone(), key.clone()],
            next: None,
        };
        let answers = [
            ToCoordinator::Leaves { id: 1, result: Ok(LeavesAnswer::Whole(Holding { leaves, keys: 1, bytes: 2 })) },
            ToCoordinator::Leaves { id: 2, result: Ok(LeavesAnswer::Building { done_keys: 3 }) },
            ToCoordinator::Sums { id: 6, result: Ok(SumsAnswer::Whole(Sums(vec![u128::MAX, 0]))) },
            ToCoordinator::Sums { id: 7, result: Ok(SumsAnswer::Building { done_keys: 3 }) },
            ToCoordinator::Clocks { id: 3, result: Ok(Versions { clocks, next: Some(key) }) },
            ToCoordinator::Page { id: 4, result: Ok(page) },
            ToCoordinator::Page { id: 5, result: Err(ReplicaError::Late) },
        ];
        assert_eq!(round_trip(&answers), answers);
    }
}
