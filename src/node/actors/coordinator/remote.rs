//! Sends the writes of local quorums to the primaries in other zones. No request waits for their replies.
//!
//! If a primary is unreachable, fails a write or is too far behind, the local replica keeps a hint for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_wire::message::ToReplica;
use kv_wire::peer::PageRequest;

use super::cluster::ClusterView;
use super::request::Header;
use crate::peers::stores::{Stores, millis_left};

/// The unacknowledged writes on one link, which its other messages may have to wait for. At a round trip of 80 ms it
/// allows 400 Mbit/s.
const WINDOW_BYTES: usize = 4 << 20;
/// It keeps a window of small writes below the default of `limits.link_queue_max`.
const WRITE_OVERHEAD_BYTES: usize = 512;

#[derive(Default)]
pub struct RemoteWrites {
    windows: BTreeMap<StoreId, Window>,
    is_stopping: bool,
}

struct Window {
    /// By request ID, and so oldest first.
    writes: BTreeMap<u64, SentWrite>,
    bytes: usize,
    /// For the lag metric: `sent_ms` of the oldest write, or zero.
    oldest_ms: Arc<AtomicU64>,
}

struct SentWrite {
    key: Key,
    partition: Partition,
    bytes: usize,
    sent_ms: u64,
}

impl Window {
    fn publish(&self) {
        self.oldest_ms.store(self.writes.values().next().map_or(0, |write| write.sent_ms), Ordering::Relaxed);
    }
}

impl SentWrite {
    fn keep_hint(self, target: StoreId, stores: &mut Stores) {
        stores.tell_own(self.partition, self.key, PageRequest::Hint { target });
    }
}

impl RemoteWrites {
    /// Sends a minted object to the primaries that are not on the write's own route. `id` belongs to no operation.
    pub fn send(&mut self, id: u64, header: &Header, object: &Bytes, cluster: &ClusterView, stores: &mut Stores) {
        let (view, Header { key, route: local, .. }, is_live) = (cluster.ring().load(), header, cluster.live());
        let (route, n) = (view.route(local.partition), view.buckets.settings(&key.bucket).n.unwrap_or(u8::MAX));
        let (partition, epoch, deadline_ms) = (route.partition, route.since, millis_left(header.deadline));
        let (bytes, sent_ms) = (WRITE_OVERHEAD_BYTES + key.name.len() + object.len(), cluster.env().wall_ms());
        let arriving = route.others(n).iter().filter(|store| !route.owners(n).contains(store));
        for &to in route.owners(n).iter().chain(arriving).filter(|store| !local.is_owner(**store, n)) {
            let new = || Window { writes: BTreeMap::new(), bytes: 0, oldest_ms: cluster.stats().zones.track(to) };
            let window = is_live(to).then(|| self.windows.entry(to).or_insert_with(new));
            let window = window.filter(|window| window.bytes < WINDOW_BYTES);
            if window.is_some() {
                let (key, object) = (key.clone(), object.clone());
                stores.ask(to, partition, ToReplica::Store { id, epoch, deadline_ms, key, object, hint: None });
            }
            let write = SentWrite { key: key.clone(), partition, bytes, sent_ms };
            match window.filter(|_| !self.is_stopping) {
                Some(window) => {
                    window.bytes += bytes;
                    window.writes.insert(id, write);
                    window.publish();
                }
                None => write.keep_hint(to, stores),
            }
        }
    }

    /// Returns whether `id` is one of these writes.
    #[inline]
    pub fn on_reply(&mut self, id: u64, from: StoreId, is_stored: bool, stores: &mut Stores) -> bool {
        let Some(window) = self.windows.get_mut(&from) else { return false };
        let Some(write) = window.writes.remove(&id) else { return false };
        window.bytes -= write.bytes;
        window.publish();
        if !is_stored {
            write.keep_hint(from, stores);
        }
        true
    }

    pub fn on_lost(&mut self, peer: StoreId, stores: &mut Stores) {
        let writes = self.windows.remove(&peer).into_iter().flat_map(|window| window.writes.into_values());
        writes.for_each(|write| write.keep_hint(peer, stores));
    }

    /// The node will not wait for replies, so every write gets its hints now.
    pub fn stop(&mut self, stores: &mut Stores) {
        self.is_stopping = true;
        while let Some(&peer) = self.windows.keys().next() {
            self.on_lost(peer, stores);
        }
    }
}
