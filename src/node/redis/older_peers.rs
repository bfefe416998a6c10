//! The members that cannot fetch the pages of a collection. While there is one, replicas hand out collections whole.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kv_core::id::StoreId;
use kv_core::ring::Ring;
use kv_wire::handshake::VERSION_OF_PAGE_COPIES;

#[derive(Default)]
pub struct OlderPeers(Mutex<BTreeSet<StoreId>>);

impl OlderPeers {
    /// A link in either direction has completed its handshake.
    pub fn on_connected(&self, store: StoreId, version: u16) {
        _ = if version < VERSION_OF_PAGE_COPIES { self.lock().insert(store) } else { self.lock().remove(&store) };
    }

    pub fn on_ring_changed(&self, ring: &Ring) {
        self.lock().retain(|store| ring.members().iter().any(|member| member.store == *store));
    }

    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<StoreId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
