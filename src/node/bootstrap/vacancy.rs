//! A node comes with an empty folder, and the cluster knows a store of it: is its disk lost, or only not mounted yet?
//!
//! Nobody can tell. Once another store has taken the place of the old one, that is refused for good; so the newcomer waits, outside the
//! cluster, and as long as it does the old one may return as if nothing had been. It waits until an operator says that the disk is
//! lost (`kv-server --new-disk`), or for `coordination.replace_after`, and then only if what the old store held can be copied. Each member counts that for
//! itself, from the first time that the newcomer asked it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::coordination::registry::Predecessor;
use crate::core::id::StoreId;

/// Who asks further apart than this was away, and begins anew.
const REQUEST_GAP_MAX: Duration = Duration::from_secs(30);
/// Newcomers that are kept in mind. One more has to wait.
const WAITING_MAX: usize = 64;

/// Stores that would take the place of others, each with when it asked first and last.
pub struct Vacancies {
    after: Option<Duration>,
    waiting: Mutex<BTreeMap<StoreId, (Instant, Instant)>>,
}

impl Vacancies {
    /// With the time after which a disk counts as lost.
    pub fn new(replace_after_ms: Option<u64>) -> Vacancies {
        Vacancies { after: replace_after_ms.map(Duration::from_millis), waiting: Mutex::default() }
    }

    /// Whether a newcomer has waited for long enough.
    ///
    /// # Errors
    /// What is waited for, and what to do.
    pub fn ask(&self, newcomer: StoreId, before: &Predecessor) -> Result<(), String> {
        let Predecessor { store, node, is_held_elsewhere } = before;
        let waited = self.waited(newcomer);
        if self.after.is_some_and(|after| waited >= after) && *is_held_elsewhere {
            return Ok(());
        }
        let until = match self.after {
            _ if !is_held_elsewhere => "once other replicas of its data are up".into(),
            None => "only on request".into(),
            Some(after) => format!("after {} s", after.as_secs()),
        };
        Err(format!(
            "node {node} had store {store} but started with an empty data directory. If its disk is not mounted, mount it and, if \
             the node does not continue, restart it; no data is lost. If the disk is lost, the empty directory replaces it \
             {until}; start the node with --new-disk to replace it now"
        ))
    }

    fn waited(&self, newcomer: StoreId) -> Duration {
        let now = Instant::now();
        // Nothing under this lock can panic half-way.
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|_, (_, last)| now - *last < REQUEST_GAP_MAX);
        if waiting.len() >= WAITING_MAX && !waiting.contains_key(&newcomer) {
            return Duration::ZERO;
        }
        let (first, last) = waiting.entry(newcomer).or_insert((now, now));
        *last = now;
        now - *first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::id::NodeId;
    use tokio::time::advance;

    const OLD: Predecessor = Predecessor { store: StoreId(1), node: NodeId(3), is_held_elsewhere: true };

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_lost_when_it_was_waited_for() {
        let vacancies = Vacancies::new(Some(60_000));
        for _ in 0..60 {
            let told = vacancies.ask(StoreId(9), &OLD).unwrap_err();
            assert!(told.contains("after 60 s; start the node with --new-disk"), "{told}");
            advance(Duration::from_secs(1)).await;
        }
        vacancies.ask(StoreId(9), &Predecessor { is_held_elsewhere: false, ..OLD }).unwrap_err();
        assert_eq!(vacancies.ask(StoreId(9), &OLD), Ok(()));
        // Its folder was found again beneath the disk, a month later.
        advance(Duration::from_secs(30 * 86_400)).await;
        vacancies.ask(StoreId(9), &OLD).unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn it_may_be_left_to_operators() {
        let vacancies = Vacancies::new(None);
        vacancies.ask(StoreId(9), &OLD).unwrap_err();
        advance(Duration::from_secs(20)).await;
        vacancies.ask(StoreId(9), &OLD).unwrap_err();
        assert_eq!(Vacancies::new(Some(0)).ask(StoreId(9), &OLD), Ok(()));
    }
}
