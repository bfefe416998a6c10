//! Restores the new keys of a chunk in pages, which cost the cluster much less than a merge for each key.

use kv_client::Client;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::restore::{PAGE_OBJECTS_MAX, RestorePage, Restored};
use tokio::task::JoinSet;

use crate::objects::Entry;

/// A larger object gains little from sharing a request.
pub const OBJECT_BYTES_MAX: usize = 16 << 10;
/// After a chunk whose keys mostly needed merges, this many are not tried.
const SKIPPED_CHUNKS: u32 = 15;

#[derive(Default)]
pub struct BulkRestore {
    chunks_to_skip: u32,
}

impl BulkRestore {
    /// Returns for each object whether it was restored. A failure only leaves more objects to merge.
    pub async fn restore(&mut self, client: &Client, held_ms: Option<u64>, objects: &[Entry]) -> Vec<bool> {
        let mut is_restored = vec![false; objects.len()];
        if self.chunks_to_skip > 0 {
            self.chunks_to_skip -= 1;
            return is_restored;
        }
        let small = Vec::from_iter((0..objects.len()).filter(|at| objects[*at].1.len() <= OBJECT_BYTES_MAX));
        let mut pages = JoinSet::new();
        let report = client.ring();
        for positions in small.chunks(PAGE_OBJECTS_MAX).map(<[usize]>::to_vec) {
            let objects = Vec::from_iter(positions.iter().map(|at| objects[*at].clone()));
            let Some(primary) = report.ring.owners(report.ring.partition_of(&objects[0].0)).next() else { continue };
            let client = client.clone();
            let node = primary.node;
            let request = ClientRequest::Restore(RestorePage { held_ms, objects });
            pages.spawn(async move {
                let Ok(ClientResponse::Restored(Restored(restored))) =
                    client.admin().request(Some(node), request).await
                else {
                    return None;
                };
                Some(Vec::from_iter(restored.into_iter().filter_map(|at| positions.get(at).copied())))
            });
        }
        let restored = Vec::from_iter(pages.join_all().await.into_iter().flatten().flatten());
        if restored.len() < small.len().div_ceil(2) {
            self.chunks_to_skip = SKIPPED_CHUNKS;
        }
        restored.into_iter().for_each(|at| is_restored[at] = true);
        is_restored
    }
}
