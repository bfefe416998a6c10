use super::*;

const KEY: &[u8] = b"k";

fn record(text: &'static str) -> Stored {
    Some(Bytes::from_static(text.as_bytes()))
}

fn cached(text: &'static str) -> CachedRecord {
    CachedRecord::found(record(text))
}

fn key(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

impl KeyCache {
    /// Registers a write of a key for which the engine holds `held`.
    pub(in crate::actors::replica) fn push(
        &mut self,
        ticket: Ticket,
        key: Bytes,
        new: Stored,
        held: impl FnOnce() -> Stored,
    ) {
        let slot = self.find(&key).unwrap_or_else(|| self.insert(key, CachedRecord::found(held())));
        self.write(ticket, slot, CachedRecord::found(new));
    }

    fn durable_of(&self, stored: &[u8]) -> Option<&Stored> {
        self.unsettled(stored).map(|cached| &cached.record)
    }
}

#[test]
fn reads_see_the_durable_and_writes_the_newest() {
    let mut cache = KeyCache::new(0);
    cache.push(1, key("k"), record("one"), || record("zero"));
    cache.push(2, key("k"), record("two"), || panic!("the engine is asked once"));
    let slot = cache.find(KEY).unwrap();
    assert_eq!(
        (cache.durable(slot), cache.newest(slot), cache.ticket(slot)),
        (&cached("zero"), &cached("two"), Some(2))
    );
    cache.flushed(1, |_, _, _| {});
    assert_eq!(cache.durable_of(KEY), Some(&record("one")));
    cache.flushed(2, |_, _, _| {});
    assert!(cache.durable_of(KEY).is_none() && cache.find(KEY).is_none(), "nothing is remembered here");
    assert!(cache.writes.is_empty());
}

#[test]
fn a_ticket_writes_a_key_once() {
    let mut cache = KeyCache::new(0);
    cache.push(1, key("k"), record("one"), || None);
    cache.push(1, key("k"), record("two"), || None);
    assert_eq!(cache.in_flight(KEY), Some(&cached("two")));
    cache.flushed(1, |_, _, _| {});
    assert_eq!(cache.in_flight(KEY), None);
}

#[test]
fn a_flush_reports_each_previous_and_new_durable_record() {
    let mut cache = KeyCache::new(0);
    cache.push(1, key("k"), record("one"), || record("zero"));
    cache.push(2, key("k"), None, || None);
    cache.push(3, key("k"), record("three"), || None);
    let mut noted = vec![];
    let mut note = |key: &Bytes, before: &CachedRecord, after: &CachedRecord| {
        assert_eq!(key, KEY);
        noted.push([before.record.clone(), after.record.clone()]);
    };
    cache.flushed(2, &mut note);
    cache.flushed(3, &mut note);
    assert_eq!(noted, [[record("zero"), record("one")], [record("one"), None], [None, record("three")]]);
}

#[test]
fn scans_are_corrected_to_the_durable_state() {
    let shown = |keys: &[&'static str]| keys.iter().map(|k| (key(k), key("shown"))).collect::<Vec<_>>();
    let mut cache = KeyCache::new(0);
    for (in_flight, durable) in [("p1", None), ("p3", record("old")), ("p5", record("old")), ("q", record("old"))] {
        cache.push(1, key(in_flight), None, || durable);
    }
    let durable = |from, after: Option<&str>, last: Option<&str>| {
        let page = cache.durable_among(shown(from), b"p", after.map(str::as_bytes), last.map(str::as_bytes));
        page.into_iter().map(|(k, record)| (k, record == "shown")).collect::<Vec<_>>()
    };
    let all = [(key("p2"), true), (key("p3"), false), (key("p5"), false)];
    assert_eq!(durable(&["p1", "p2", "p3"], None, None), all, "p5 is being removed and not shown any more");
    assert_eq!(durable(&["p1", "p2", "p3"], None, Some("p3")), all[..2]);
    assert_eq!(durable(&["p3"], Some("p2"), Some("p3")), all[1..2]);
    assert_eq!(durable(&[], Some("p3"), None), all[2..]);
    assert_eq!(durable(&[], Some("q"), None), []);
    assert_eq!(durable(&["p1", "p2"], Some("a"), Some("p2")), all[..1]);
}

#[test]
fn a_failed_write_leaves_later_writes_valid() {
    let mut cache = KeyCache::new(1000);
    cache.push(1, key("k"), record("one"), || record("zero"));
    cache.push(2, key("k"), record("one and two"), || None);
    cache.failed(1, false, |_, _| panic!("there is a newer one"));
    assert_eq!(cache.durable_of(KEY), Some(&record("zero")));
    assert_eq!(cache.in_flight(KEY), Some(&cached("one and two")));
    let mut lost = vec![];
    cache.failed(2, false, |key, record| lost.push((key.clone(), record.clone())));
    assert_eq!(lost, [(key("k"), record("one and two"))]);
    assert_eq!(cache.find(KEY), None, "nothing is remembered over a failed write");
}

#[test]
fn a_write_whose_fsync_failed_stays_hidden() {
    let mut cache = KeyCache::new(0);
    cache.push(1, key("k"), record("one"), || record("zero"));
    cache.failed(1, true, |_, _| {});
    assert_eq!(cache.durable_of(KEY), Some(&record("zero")));
    assert_eq!(cache.durable_among(vec![(key("k"), key("one"))], b"", None, None), [(key("k"), key("zero"))]);
}

fn numbered(number: usize) -> Bytes {
    Bytes::from(format!("key{number:05}"))
}

#[test]
fn stays_within_budget_and_keeps_referenced_entries() {
    let mut cache = KeyCache::new(100 * (OVERHEAD + 18));
    for number in 0..1000 {
        cache.insert(numbered(number), cached("0123456789"));
        assert!(cache.find(&numbered(0)).is_some(), "used all the time");
        assert!(cache.slots.iter().flatten().count() <= 101 && cache.entries.len() <= 101);
    }
    assert!(cache.find(&numbered(999)).is_some() && cache.find(&numbered(500)).is_none());
}

#[test]
fn entries_with_writes_in_flight_are_pinned() {
    let mut cache = KeyCache::new(1000);
    cache.push(1, numbered(0), record("new"), || record("old"));
    (1..100).for_each(|number| _ = cache.insert(numbered(number), cached("0123456789")));
    cache.evict(&numbered(0));
    cache.evict_all();
    assert_eq!((cache.slots.iter().flatten().count(), cache.in_flight(&numbered(0))), (1, Some(&cached("new"))));
    cache.flushed(1, |_, _, _| {});
    let slot = cache.find(&numbered(0)).unwrap();
    assert_eq!((cache.durable(slot), cache.ticket(slot)), (&cached("new"), None));
}

#[test]
fn an_oversized_record_is_not_cached_and_evicts_no_other() {
    let mut cache = KeyCache::new(1000);
    cache.insert(numbered(1), cached("small"));
    let large = cache.insert(numbered(2), CachedRecord::found(Some(Bytes::from(vec![0; 2000]))));
    assert_eq!(cache.newest(large).record.as_ref().map(Bytes::len), Some(2000));
    cache.insert(numbered(3), cached("small"));
    assert!(cache.find(&numbered(1)).is_some() && cache.find(&numbered(2)).is_none());
    cache.push(1, numbered(1), Some(Bytes::from(vec![0; 2000])), || unreachable!("it is remembered"));
    cache.flushed(1, |_, _, _| {});
    assert!(cache.find(&numbered(1)).is_none() && cache.bytes < 1000);
}

#[test]
fn a_slot_matches_only_its_own_key_until_it_is_evicted() {
    let (mut cache, key) = (KeyCache::new(1 << 20), Key::new("ab", "c"));
    let slot = cache.insert_found(&key.stored(Partition(1)), None);
    assert!(cache.is_slot_of(slot, Partition(1), &key));
    for (partition, bucket, name) in [(256, "ab", "c"), (1, "a", "bc"), (1, "ax", "c"), (1, "ab", "cd")] {
        assert!(!cache.is_slot_of(slot, Partition(partition), &Key::new(bucket, name)));
    }
    cache.evict_all();
    assert!(!cache.is_slot_of(slot, Partition(1), &key));
}
