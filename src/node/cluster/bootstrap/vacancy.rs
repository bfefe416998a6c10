//! Delays the replacement of a store when its node starts with an empty data directory.
//!
//! The cluster cannot tell a lost disk from an unmounted one, and a replaced store is refused permanently. The new
//! store therefore waits outside the cluster, while the old one can still return unharmed. The wait ends when an
//! operator passes `kv-server --new-disk`, or after `coordination.replace_after` provided that other replicas have the
//! old store's data. Each member measures that time itself, from the first join request that it received.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kv_coordination::registry::{Predecessor, View};
use kv_core::id::StoreId;
use kv_core::sync::lock;
use tokio::time::Instant;

/// A longer gap between join requests restarts the wait.
const REQUEST_GAP_MAX: Duration = Duration::from_secs(30);
/// The wait of any further store does not start until there is room.
const WAITING_MAX: usize = 64;

/// The stores waiting to replace others, each with the time of its first and latest join request.
pub struct Vacancies {
    after: Option<Duration>,
    waiting: Mutex<BTreeMap<StoreId, (Instant, Instant)>>,
}

impl Vacancies {
    pub fn new(replace_after_ms: Option<u64>) -> Vacancies {
        Vacancies { after: replace_after_ms.map(Duration::from_millis), waiting: Mutex::default() }
    }

    /// Succeeds if `newcomer` may replace `before` now. The error explains the wait and what an operator can do.
    pub fn ask(&self, newcomer: StoreId, before: &Predecessor) -> Result<(), String> {
        let Predecessor { store, node, is_held_elsewhere } = before;
        let waited = self.waited(newcomer);
        if self.after.is_some_and(|after| waited >= after) && *is_held_elsewhere {
            return Ok(());
        }
        let until = match self.after {
            _ if !is_held_elsewhere => "once other replicas of its data are up, unless a bucket has w=1 or n=1".into(),
            None => "only on request".into(),
            Some(after) => format!("after {} s", after.as_secs()),
        };
        Err(format!(
            "node {node} had store {store} but started with an empty data directory. If its disk is not mounted, \
             mount it and, if the node does not continue, restart it; no data is lost. If the disk is lost, the empty \
             directory replaces it {until}; start the node with --new-disk to replace it now"
        ))
    }

    fn waited(&self, newcomer: StoreId) -> Duration {
        let now = Instant::now();
        // No panic can leave the map inconsistent, so poisoning is ignored.
        let mut waiting = lock(&self.waiting);
        waiting.retain(|_, (_, last)| now - *last < REQUEST_GAP_MAX);
        if waiting.len() >= WAITING_MAX && !waiting.contains_key(&newcomer) {
            return Duration::ZERO;
        }
        let (first, last) = waiting.entry(newcomer).or_insert((now, now));
        *last = now;
        now - *first
    }
}

/// A store that was rolled back cannot return by itself, so its replacement needs no delay.
pub(super) fn check_old_copy(Predecessor { store, node, .. }: &Predecessor, view: &View) -> Result<(), String> {
    if !view.copies().is_old_copy_redundant(*store) {
        return Err(format!(
            "store {store} of node {node} was restored from an old copy, which may have writes that no running node \
             has. To keep them, put that copy back and run `kv-server salvage --snapshot`. To give them up, start the \
             node with --new-disk"
        ));
    }
    match view.unconfirmed_stores().values().next() {
        Some(other) => Err(format!(
            "store {store} of node {node} was restored from an old copy, and is kept until node {other} has reported \
             whether it needs repair. To replace it now, start the node with --new-disk"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;
    use tokio::time::advance;

    use super::*;

    const OLD: Predecessor = Predecessor { store: StoreId(1), node: NodeId(3), is_held_elsewhere: true };

    #[tokio::test(start_paused = true)]
    async fn a_store_is_replaced_after_the_wait() {
        let vacancies = Vacancies::new(Some(60_000));
        for _ in 0..60 {
            let told = vacancies.ask(StoreId(9), &OLD).unwrap_err();
            assert!(told.contains("after 60 s; start the node with --new-disk"), "{told}");
            advance(Duration::from_secs(1)).await;
        }
        vacancies.ask(StoreId(9), &Predecessor { is_held_elsewhere: false, ..OLD }).unwrap_err();
        assert_eq!(vacancies.ask(StoreId(9), &OLD), Ok(()));
        // A month later the node starts on the empty mount point again.
        advance(Duration::from_secs(30 * 86_400)).await;
        vacancies.ask(StoreId(9), &OLD).unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn automatic_replacement_can_be_disabled() {
        let vacancies = Vacancies::new(None);
        vacancies.ask(StoreId(9), &OLD).unwrap_err();
        advance(Duration::from_secs(20)).await;
        vacancies.ask(StoreId(9), &OLD).unwrap_err();
        assert_eq!(Vacancies::new(Some(0)).ask(StoreId(9), &OLD), Ok(()));
    }
}
