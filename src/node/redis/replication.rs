//! Finds out how many primaries have stored acknowledged writes, for `WAIT`.
//!
//! A write's version is not known here. But W members have it, so if fewer than W fail to answer, the union of the
//! others' causal contexts covers it. A primary whose context covers that union has the write or its replacement.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::version::{Context, Object};
use kv_wire::message::{ToCoordinator, ToReplica};
use tokio::time::sleep;

use crate::NodeHandle;

/// Both are small, because each answer carries a whole value.
const CONCURRENT_KEYS: usize = 8;
const CONCURRENT_STORES: usize = 4;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Reaping shrinks contexts, after which no replica would reach an older target.
const POLLS_PER_TARGET: u32 = 32;

#[derive(Default)]
struct Progress {
    /// Covers the write.
    target: Option<Context>,
    holders: BTreeSet<StoreId>,
    polls: u32,
}

impl NodeHandle {
    /// Raises `held` to the number of primaries that durably hold the acknowledged writes of every key, or later
    /// versions. Returns once that reaches `wanted`, which may be never. `held` must start as the writes' lowest W.
    pub async fn await_replicas(&self, arbiter: usize, keys: &[Key], wanted: usize, held: &Cell<usize>) {
        let (w, mut pause) = (held.get().max(1), PAUSE_MIN);
        let mut progress = Vec::from_iter(keys.iter().map(|_| Progress::default()));
        while held.get() < wanted {
            stream::iter(keys.iter().zip(&mut progress).filter(|(_, progress)| progress.holders.len() < wanted))
                .for_each_concurrent(CONCURRENT_KEYS, |(key, progress)| self.poll_replicas(arbiter, key, w, progress))
                .await;
            let fewest = progress.iter().map(|progress| progress.holders.len()).min();
            held.set(held.get().max(fewest.unwrap_or(self.ring.load().ring.replication.into())));
            if held.get() < wanted {
                sleep(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
            }
        }
    }

    async fn poll_replicas(&self, arbiter: usize, key: &Key, w: usize, progress: &mut Progress) {
        let view = self.ring.load_full();
        let n = view.buckets.settings(&key.bucket).n.unwrap_or(u8::MAX);
        let primaries = view.route(view.ring.partition_of(key)).owners(n);
        progress.holders.retain(|store| primaries.contains(store));
        if progress.holders.len() == primaries.len() {
            return;
        }
        progress.polls = (progress.polls + 1) % POLLS_PER_TARGET;
        let needs_target = progress.target.is_none() || progress.polls == 0;

        // Fallbacks go first, because they drop a hint once its primary has it.
        let members = view.ring.members();
        let fallbacks = members.iter().map(|member| member.store).filter(|store| !primaries.contains(store));
        let hinted = if needs_target { self.contexts(arbiter, key, fallbacks).await } else { vec![] };
        let asked = primaries.iter().copied().filter(|store| needs_target || !progress.holders.contains(store));
        let stored = self.contexts(arbiter, key, asked).await;

        if needs_target && hinted.len() + stored.len() + w > members.len() {
            let target = progress.target.insert(Context::default());
            hinted.iter().chain(&stored).for_each(|(_, context)| target.join(context));
        }
        if let Some(target) = &progress.target {
            let current = stored.iter().filter(|(_, context)| context.dominates(target));
            progress.holders.extend(current.map(|(store, _)| *store));
        }
    }

    /// The key's durable context on each store that answers.
    async fn contexts(
        &self,
        arbiter: usize,
        key: &Key,
        stores: impl Iterator<Item = StoreId>,
    ) -> Vec<(StoreId, Context)> {
        let ask = |store| async move { Some((store, self.context(arbiter, key.clone(), store).await?)) };
        stream::iter(stores).map(ask).buffer_unordered(CONCURRENT_STORES).filter_map(std::future::ready).collect().await
    }

    async fn context(&self, arbiter: usize, key: Key, store: StoreId) -> Option<Context> {
        let partition = self.ring.load().ring.partition_of(&key);
        let answer = self.ask_store(arbiter, store, partition, move |id| ToReplica::Examine { id, key }).await?;
        let ToCoordinator::Examined { result, .. } = answer else { return None };
        match result.ok()?.object {
            Some(object) => Some(Object::decode(&object.0).ok()?.context),
            None => Some(Context::default()),
        }
    }
}
