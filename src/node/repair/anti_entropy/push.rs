//! Sends the other primaries everything that they lack, before this store is [rebuilt](crate::recovery::rebuild).
//!
//! These exchanges store nothing locally, so they also work on a read-only store. They are no repair of this store, and
//! the schedule does not count them.

use std::collections::{BTreeMap, BTreeSet};

use actix::prelude::*;
use bytes::Bytes;
use kv_core::anti_entropy::{Due, Exchange, PairId};
use kv_core::hint;
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::transfer::KeyLookup;
use kv_storage::{Space, StorageError};
use tokio::sync::oneshot;

use super::AntiEntropy;
use super::job::{Job, Scope};
use super::messages::PushAll;
use crate::repair::work::StoreLookup;

/// Dropping it reports a failure.
pub(super) struct Push {
    left: BTreeMap<PairId, Due>,
    done: oneshot::Sender<()>,
}

/// In a bucket with a lower `n`, a primary of the partition may hold a key only as a fallback. If the hint is
/// unreadable, nothing else delivers that key.
pub(super) struct PushLookup<'a> {
    pub store: StoreLookup<'a>,
    pub peer: StoreId,
}

impl KeyLookup for PushLookup<'_> {
    fn replicas(&self, key: &Key) -> usize {
        let StoreLookup { view, engine, .. } = self.store;
        let replicas = self.store.replicas(key);
        let partition = view.ring.partition_of(key);
        let has_lost_hint = || {
            let hint = hint::stored(self.peer, &key.stored(partition));
            matches!(engine.get(Space::Hints, &hint), Err(StorageError::Corrupt { .. }))
        };
        if replicas < view.ring.owners(partition).len() && has_lost_hint() { usize::MAX } else { replicas }
    }

    fn is_hinted(&self, stored: &Bytes) -> bool {
        self.store.is_hinted(stored)
    }
}

impl Handler<PushAll> for AntiEntropy {
    type Result = ResponseFuture<bool>;

    fn handle(&mut self, _: PushAll, ctx: &mut Context<Self>) -> Self::Result {
        // An exchange of an earlier push may have missed later writes.
        self.push = None;
        self.works.retain(|_, task| task.job.scope != Scope::Push);
        self.look(ctx);
        let (done, result) = oneshot::channel();
        self.push = Some(Push { left: self.schedule.all_pairs().map(|due| (due.id, due)).collect(), done });
        self.look_soon(ctx);
        Box::pin(async { result.await.is_ok() })
    }
}

impl AntiEntropy {
    pub(super) fn next_push(&self, busy: &BTreeSet<PairId>) -> Option<Job> {
        let due = *self.push.as_ref()?.left.values().find(|due| !busy.contains(&due.id))?;
        Some(Job { exchange: Box::new(Exchange::push(due.id.1, due.pair.place)), due, scope: Scope::Push })
    }

    pub(super) fn on_pushed(&mut self, pair: PairId, is_complete: bool) {
        match &mut self.push {
            Some(push) if is_complete => _ = push.left.remove(&pair),
            _ => self.push = None,
        }
    }

    /// Ends the push if it is complete, or if a peer is down or a partition has moved.
    pub(super) fn check_push(&mut self) {
        self.push.take_if(|push| !push.left.values().all(|due| self.schedule.stands(due)));
        if let Some(push) = self.push.take_if(|push| push.left.is_empty()) {
            // An error means that the node is stopping.
            let _ = push.done.send(());
        }
    }
}
