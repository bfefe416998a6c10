//! Picks the next background task to run.

use std::collections::BTreeMap;
use std::time::Duration;

use super::work::Whom;

/// A task with no step in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate<I> {
    pub id: I,
    /// The store whose disk it loads most: the source for a transfer, this store for a drain.
    pub burdens: Whom,
    pub is_begun: bool,
    /// The end of its backoff.
    pub not_before: Duration,
    /// When its last step ended.
    pub idle_since: Duration,
}

/// Picks a ready task. `busy` lists the store that each step in flight loads. Returns `None` if `at_once_max` steps are
/// in flight or no task is ready.
///
/// The task on the least loaded store wins, so that no source is overloaded while another is idle. Ties go to started
/// tasks, so that at most `at_once_max` are partly done unless some are blocked, and then to the longest idle.
pub fn turn<I: Copy + Ord>(
    now: Duration,
    candidates: impl IntoIterator<Item = Candidate<I>>,
    busy: impl IntoIterator<Item = Whom>,
    at_once_max: usize,
) -> Option<I> {
    let (mut burdens, mut at_once) = (BTreeMap::<Whom, usize>::new(), 0);
    for whom in busy {
        *burdens.entry(whom).or_default() += 1;
        at_once += 1;
    }
    if at_once >= at_once_max {
        return None;
    }
    let ready = candidates.into_iter().filter(|candidate| candidate.not_before <= now);
    let order =
        |c: &Candidate<I>| (burdens.get(&c.burdens).copied().unwrap_or_default(), !c.is_begun, c.idle_since, c.id);
    ready.min_by_key(order).map(|candidate| candidate.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::StoreId;

    fn candidate(id: u32, store: u128, is_begun: bool) -> Candidate<u32> {
        let burdens = Whom::Peer(StoreId(store));
        Candidate { id, burdens, is_begun, not_before: Duration::ZERO, idle_since: Duration::ZERO }
    }

    fn pick(candidates: &[Candidate<u32>], busy: &[u128], at_once_max: usize) -> Option<u32> {
        let busy = busy.iter().map(|store| Whom::Peer(StoreId(*store)));
        turn(Duration::from_secs(1), candidates.iter().copied(), busy, at_once_max)
    }

    #[test]
    fn started_tasks_go_first() {
        let waiting = [candidate(1, 1, false), candidate(2, 1, true)];
        assert_eq!(pick(&waiting, &[], 2), Some(2));
    }

    #[test]
    fn sources_share_the_load() {
        let waiting = [candidate(1, 1, true), candidate(2, 2, false)];
        assert_eq!(pick(&waiting, &[1], 2), Some(2));
        assert_eq!(pick(&waiting, &[2], 2), Some(1));
    }

    #[test]
    fn the_concurrency_limit_applies() {
        let waiting = [candidate(1, 1, true)];
        assert_eq!(pick(&waiting, &[1, 2], 2), None);
        assert_eq!(pick(&waiting, &[1], 2), Some(1));
    }

    #[test]
    fn tasks_in_backoff_are_skipped() {
        let waits = Candidate { not_before: Duration::from_secs(2), ..candidate(1, 1, true) };
        assert_eq!(pick(&[waits, candidate(2, 1, false)], &[], 2), Some(2));
        assert_eq!(pick(&[waits], &[], 2), None);
    }

    #[test]
    fn the_longest_idle_task_goes_first() {
        let later = Candidate { idle_since: Duration::from_millis(5), ..candidate(1, 1, true) };
        assert_eq!(pick(&[later, candidate(2, 1, true)], &[], 2), Some(2));
    }
}
