//! The Merkle roots of a snapshot, by which a client reads only one of several equal replicas.
//!
//! A tree reflects what was written, which the disk may have lost since. The records are therefore summed as they are
//! read, and a partition that differs from its root fails the backup.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::id::Partition;
use kv_core::merkle::LeafDelta;
use kv_wire::report::SnapshotRoots;

use crate::actors::replica::messages::{ReadRoots, VerifyTrees};
use crate::actors::replica::{Replica, version};

/// A busy event loop delays a snapshot by at most this long. Its partitions then have no root.
const ROOTS_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct RootCheck {
    pub roots: SnapshotRoots,
    replicas: Arc<Vec<Addr<Replica>>>,
    /// The sum of a partition's records up to each end of the last page, which the client may request again.
    sums: Mutex<BTreeMap<Bytes, u128>>,
}

impl RootCheck {
    /// A root that is the same before and after `take_snapshot` is also that of the snapshot.
    pub async fn around<T>(replicas: Arc<Vec<Addr<Replica>>>, take_snapshot: impl FnOnce() -> T) -> (T, RootCheck) {
        let before = read_roots(&replicas).await;
        let snapshot = take_snapshot();
        let mut roots = read_roots(&replicas).await;
        roots.retain(|partition, root| before.get(partition) == Some(root));
        (snapshot, RootCheck { roots: SnapshotRoots(roots), replicas, sums: Mutex::default() })
    }

    /// The sum up to the start of a page. `None` if the earlier records of its partition were skipped or unreadable.
    pub fn resume(&self, after: Option<&Bytes>) -> Option<u128> {
        let mut sums = self.sums.lock().expect("no panic while the sums are locked");
        sums.retain(|cursor, _| Some(cursor) == after);
        after.filter(|after| after.len() > size_of::<Partition>()).map_or(Some(0), |after| sums.get(after).copied())
    }

    pub fn add(sum: u128, stored: &[u8], record: &Bytes) -> u128 {
        sum.wrapping_add(LeafDelta::new(stored, None, Some(version(record.clone()))).sum)
    }

    /// Takes the sum up to `next`, which is `None` at the end of the partition.
    pub fn on_read(&self, partition: Partition, next: Option<&Bytes>, sum: u128) -> Result<(), String> {
        if let Some(next) = next {
            self.sums.lock().expect("no panic while the sums are locked").insert(next.clone(), sum);
        } else if self.roots.0.get(&partition).is_some_and(|root| *root != sum) {
            verify_trees(&self.replicas);
            return Err(format!(
                "its records of partition {partition} differ from their Merkle tree and are being repaired; start the \
                 backup again, and check the node's disk"
            ));
        }
        Ok(())
    }
}

/// The trees have no roots until they are verified, so the next backup also reads the other replicas.
pub(super) fn verify_trees(replicas: &[Addr<Replica>]) {
    replicas.iter().for_each(|replica| replica.do_send(VerifyTrees));
}

async fn read_roots(replicas: &[Addr<Replica>]) -> BTreeMap<Partition, u128> {
    let answers = join_all(replicas.iter().map(|replica| replica.send(ReadRoots).timeout(ROOTS_TIMEOUT))).await;
    answers.into_iter().flatten().flatten().collect()
}
