//! Deltas are compared with the merge of whole values.

use super::*;
use crate::collection::merge::ChangeLog;
use crate::collection::merge::delta::{self, Delta, ElementKeys, Pages};

fn with_pages<T>(whole: &Object, then: impl FnOnce(Pages) -> T) -> T {
    let source: Arc<dyn PageSource> = match collection::paged_value(whole) {
        Some(value) => Arc::new(Attachments::of(value).unwrap()),
        None => Arc::new(NoPages),
    };
    then(Pages { key: &Key::bare("k"), source: &source })
}

/// Runs a command, and returns its delta.
fn write(replica: &mut Replica, now_ms: u64, command: Command) -> Option<(Object, ElementKeys)> {
    let old = replica.object().clone();
    replica.patch = None;
    replica.run(now_ms, command);
    let mut new = replica.object().clone();
    collection::replace_value(&mut new, replica.patch.clone()?);
    with_pages(&old, |pages| delta::of_write(&old, &new, pages))
}

/// Joins a delta of `theirs`, and checks the result. Returns it whole.
fn join_checked(
    ours: &Object,
    delta: &Object,
    theirs: &Object,
    log: &ChangeLog,
) -> PageResult<(Object, Option<ElementKeys>)> {
    with_pages(ours, |pages| {
        let delta = Delta::of(pages.key, delta).unwrap();
        let recent = log.since(pages.key, ours, |seen| !delta.overlaps(seen)).map(|(_, keys)| keys);
        let (mut joined, keys) = delta.join(ours, recent, Conflict::Siblings, pages)?;
        if let Some(value) = collection::paged_value(&joined) {
            let stored = |slot| pages.source.page(pages.key, slot);
            patch::plan(collection::paged_value(ours), Some(value), &stored).unwrap();
            let changed = Attachments::of(value)?;
            let whole = patch::attach_all(value, &|slot| Ok(changed.page(pages.key, slot)?.or(stored(slot)?))).unwrap();
            collection::replace_value(&mut joined, whole);
        }
        let expected = merged(ours, theirs);
        assert_eq!((meaning(&joined), joined.clock()), (meaning(&expected), expected.clock()));
        assert_eq!((joined.idle_entries(), validate(&joined)), (expected.idle_entries(), Ok(())));
        Ok((joined, keys))
    })
}

fn filled(kind: Kind) -> [Replica; 3] {
    let mut first = Replica::new(1);
    first.run(1, Fill(kind));
    let mut replicas = [2, 3, 4].map(Replica::new);
    replicas.iter_mut().for_each(|replica| replica.receive(&first));
    replicas
}

#[test]
fn a_delta_is_small_and_needs_its_base() {
    for kind in [Hash, Set, SortedSet] {
        let [mut one, mut other, _] = filled(kind);
        let log = ChangeLog::new(0);
        other.run(2, Remove(200));
        let [first, second] =
            [Remove(100), Add(kind, 7)].map(|command| (write(&mut one, 3, command).unwrap().0, one.object().clone()));
        assert!(first.0.encoded_bytes() < 200 && second.0.encoded_bytes() < 200);
        assert_eq!(join_checked(other.object(), &second.0, &second.1, &log).err(), Some(PageError::Missing));
        let (joined, _) = join_checked(other.object(), &first.0, &first.1, &log).unwrap();
        join_checked(&joined, &second.0, &second.1, &log).unwrap();
    }
}

#[test]
fn a_delta_removes_what_its_own_writes_added_and_removed() {
    for log_bytes in [0, 1000] {
        let ([mut one, other, _], key, mut log) = (filled(Set), Key::bare("k"), ChangeLog::new(log_bytes));
        let (add, keys) = write(&mut one, 2, Add(Set, 7)).unwrap();
        let added = one.object().clone();
        log.record(&key, other.object(), add.clock(), keys);
        one.run(3, Remove(7));
        let both = delta::between(&key, other.object(), one.object()).unwrap();
        assert_eq!(Delta::of(&key, &both).unwrap().len, 0);
        join_checked(&added, &both, one.object(), &log).unwrap();
    }
}

#[test]
fn the_log_forgets_old_and_interrupted_histories() {
    let ([mut replica, ..], key, mut log) = (filled(Set), Key::bare("k"), ChangeLog::new(1000));
    let mut versions = vec![replica.object().clone()];
    for number in 0..10 {
        let (new, keys) = write(&mut replica, 2, Add(Set, number)).unwrap();
        log.record(&key, &versions[number as usize], new.clock(), keys);
        versions.push(replica.object().clone());
    }
    let steps = |current: &Object, seen: usize| {
        log.since(&key, current, |base| versions[seen].context.dominates(base)).map(|(_, steps)| steps.len())
    };
    assert_eq!([0, 8, 10].map(|seen| steps(replica.object(), seen)), [None, Some(2), Some(0)]);
    replica.run(3, Remove(1));
    assert_eq!(steps(replica.object(), 8), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_kind_of_delta_equals_a_whole_merge(
        kind in prop_oneof![Just(Hash), Just(Set), Just(SortedSet)],
        steps in proptest::collection::vec((step(), 0..3_usize, prop::bool::weighted(0.9)), 1..30),
    ) {
        let (mut replicas, mut logs, key) = (filled(kind), [0; 3].map(|_| ChangeLog::new(1 << 20)), Key::bare("k"));
        let mut in_transit = vec![];
        for (now_ms, (step, receiver, keeps_type)) in (2..).zip(steps) {
            let (from, to, delta) = match step {
                Step::Run(at, command) => {
                    let command = match command {
                        Add(_, number) if keeps_type => Add(kind, number),
                        Increment(_, amount) if keeps_type => Increment(Some((kind, 1)), amount),
                        Fill(_) | Command::Set(_) | Command::List if keeps_type => Fill(kind),
                        other => other,
                    };
                    let old = replicas[at].object().clone();
                    let Some((delta, keys)) = write(&mut replicas[at], now_ms, command) else { continue };
                    logs[at].record(&key, &old, delta.clock(), keys);
                    (at, receiver, Some(delta))
                }
                Step::Send(from, to) if receiver > 0 => {
                    let (theirs, seen) = (replicas[from].object(), &replicas[to].object().context);
                    let build = |(base, keys): (_, Vec<_>)| {
                        with_pages(theirs, |pages| delta::of_elements(theirs, &base, &keys, pages).ok())
                    };
                    (from, to, logs[from].since(&key, theirs, |base| seen.dominates(base)).and_then(build))
                }
                Step::Send(from, to) => {
                    (from, to, delta::between(&key, replicas[to].object(), replicas[from].object()))
                }
                Step::DeleteObserved(from, to) => (from, to, None),
                Step::Restart(at) => {
                    replicas[at].life = Life::begin(10 + now_ms);
                    continue;
                }
            };
            in_transit.push((to, delta, replicas[from].object().clone()));
            if in_transit.len() <= receiver {
                continue;
            }
            let (to, delta, theirs) = in_transit.remove(receiver);
            let (ours, theirs) = (replicas[to].object(), &theirs);
            let joined = delta.and_then(|delta| join_checked(ours, &delta, theirs, &logs[to]).ok());
            let (joined, keys) = joined.unwrap_or_else(|| (merged(ours, theirs), None));
            keys.into_iter().for_each(|keys| logs[to].record(&key, ours, joined.clock(), keys));
            replicas[to].record.object = joined;
        }
    }
}
