//! The leader's half of `CLIENT TRACKING`.
//!
//! Each tracking connection has a *feed* of the names that it must drop from its cache. Its node polls the feed with
//! requests, so names leave the leader only with the commit of their write. Feeds are not replicated. A feed that is
//! new, or that has lost names, has a new generation, and the client then drops its whole cache.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kv_core::id::StoreId;
use kv_core::shard::Shard;
use serde::{Deserialize, Serialize};

/// Beyond this, the oldest names of the feed that tracks the most are invalidated early.
const TABLE_BYTES_MAX: usize = 64 << 20;
/// How much of the table is freed at a time.
const EVICTION_BYTES: usize = 32 << 10;
/// The limits on undelivered names. Beyond them, a feed starts a new generation.
const FEED_BYTES_MAX: usize = 1 << 20;
const ALL_FEEDS_BYTES_MAX: usize = 64 << 20;
const NAME_OVERHEAD_BYTES: usize = 96;
/// A tracked name has an entry in two maps.
const READ_OVERHEAD_BYTES: usize = 192;
/// A feed ends when it has not been polled for this long.
const IDLE_MS_MAX: u64 = 20_000;

/// The origin, and its ID for the connection.
pub type FeedId = (StoreId, u64);

/// Marks the requests of a tracking connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tracker {
    pub id: u64,
    pub records_reads: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FeedPosition {
    pub generation: u64,
    pub count: u64,
}

/// The context of a request in [`super::Language::Poll`]. Its reply is a [`FeedPage`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct FeedPoll {
    pub id: u64,
    /// Confirms the names before it.
    pub position: FeedPosition,
    /// Names that start with one of these are sent even if the connection has not read them.
    pub prefixes: Vec<Bytes>,
    pub skips_own_writes: bool,
}

/// Names, and the position after them.
pub type FeedPage = (Vec<Bytes>, FeedPosition);

struct Feed<J> {
    /// Its position is that of the first name.
    poll: FeedPoll,
    names: VecDeque<Bytes>,
    bytes: usize,
    /// Its share of the table.
    read_bytes: usize,
    polled_ms: u64,
    waiting: Option<J>,
}

pub(super) struct Tracking<J> {
    feeds: BTreeMap<FeedId, Feed<J>>,
    with_prefixes: BTreeSet<FeedId>,
    /// The feeds whose poll can be answered.
    ready: BTreeSet<FeedId>,
    /// The table of tracked names, each with the number of its last read.
    readers: BTreeMap<(Bytes, FeedId), u64>,
    /// The same entries by feed, oldest first.
    reads: BTreeMap<(FeedId, u64), Bytes>,
    last_read: u64,
    /// The feeds that have ended and may still have names in the table.
    ended: BTreeSet<FeedId>,
    table_bytes: usize,
    last_generation: u64,
    swept_ms: u64,
    /// The limits are for all shards of the bucket.
    shard: Shard,
}

impl<J> Tracking<J> {
    /// `seed` keeps the generations of different leaders apart.
    pub fn new(seed: u64, shard: Shard) -> Tracking<J> {
        let (feeds, with_prefixes, ready, readers, reads, ended) = Default::default();
        Tracking {
            feeds,
            with_prefixes,
            ready,
            readers,
            reads,
            last_read: 0,
            ended,
            table_bytes: 0,
            last_generation: seed / 2,
            swept_ms: 0,
            shard,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.feeds.is_empty()
    }

    /// Holds `job` until [`Tracking::take_ready`] returns it, or the next poll replaces it.
    pub fn poll(&mut self, origin: StoreId, poll: FeedPoll, job: J, may_wait: bool, now_ms: u64) {
        let (id, seen) = ((origin, poll.id), poll.position);
        self.with_prefixes.extend((!poll.prefixes.is_empty()).then_some(id));
        let feed = self.feeds.entry(id).or_insert_with(|| {
            self.last_generation += 1;
            let position = FeedPosition { generation: self.last_generation, count: 0 };
            Feed {
                poll: FeedPoll { position, ..poll },
                names: VecDeque::new(),
                bytes: 0,
                read_bytes: 0,
                polled_ms: 0,
                waiting: None,
            }
        });
        let position = &mut feed.poll.position;
        while seen.generation == position.generation
            && position.count < seen.count
            && let Some(name) = feed.names.pop_front()
        {
            (position.count, feed.bytes) = (position.count + 1, feed.bytes - weight(&name));
        }
        (feed.waiting, feed.polled_ms) = (Some(job), now_ms);
        if !may_wait || *position != seen || !feed.names.is_empty() {
            self.ready.insert(id);
        }
    }

    /// A read without a feed is not tracked, because the next poll starts a generation.
    pub fn on_read(&mut self, reader: FeedId, name: &[u8]) {
        let Some(feed) = self.feeds.get_mut(&reader) else { return };
        feed.read_bytes += read_weight(name);
        self.table_bytes += read_weight(name);
        self.last_read += 1;
        let name = Bytes::copy_from_slice(name);
        if let Some(earlier) = self.readers.get(&(name.clone(), reader)) {
            self.untrack(reader, *earlier);
        }
        self.readers.insert((name.clone(), reader), self.last_read);
        self.reads.insert((reader, self.last_read), name);
        while self.table_bytes > self.shard.share_of(TABLE_BYTES_MAX) {
            let largest = || self.feeds.iter().max_by_key(|(_, feed)| feed.read_bytes).map(|(id, _)| id);
            self.evict(*self.ended.first().or_else(largest).unwrap_or(&reader));
        }
    }

    pub fn on_write(&mut self, writer: Option<FeedId>, name: &Bytes) {
        let all_readers = (name.clone(), (StoreId(0), 0))..=(name.clone(), (StoreId(u128::MAX), u64::MAX));
        let reads = Vec::from_iter(self.readers.range(all_readers).map(|((_, id), read)| (*id, *read)));
        let mut receivers =
            Vec::from_iter(reads.into_iter().filter_map(|(id, read)| Some((self.untrack(id, read)?, id))));
        let matches = |id: &&FeedId| self.feeds[*id].poll.prefixes.iter().any(|prefix| name.starts_with(prefix));
        receivers.extend(self.with_prefixes.iter().filter(matches).map(|id| (Bytes::copy_from_slice(name), *id)));
        receivers.into_iter().for_each(|(name, id)| self.send(id, name, writer));
    }

    pub fn on_flush(&mut self) {
        Vec::from_iter(self.feeds.keys().copied()).into_iter().for_each(|id| self.restart(id));
        self.feeds.values_mut().for_each(|feed| feed.read_bytes = 0);
        (self.readers, self.reads, self.ended, self.table_bytes) = Default::default();
    }

    pub fn take_ready(&mut self) -> impl Iterator<Item = (J, FeedPage)> {
        std::mem::take(&mut self.ready).into_iter().filter_map(|id| {
            let Feed { poll: FeedPoll { position, .. }, names, waiting, .. } = self.feeds.get_mut(&id)?;
            let end = FeedPosition { count: position.count + names.len() as u64, ..*position };
            Some((waiting.take()?, (names.iter().cloned().collect(), end)))
        })
    }

    pub fn drain(&mut self) -> impl Iterator<Item = J> {
        self.feeds.values_mut().filter_map(|feed| feed.waiting.take())
    }

    /// Ends the feeds of connections that are gone, and removes some of their names.
    pub fn sweep(&mut self, now_ms: u64) {
        if now_ms.abs_diff(self.swept_ms) > IDLE_MS_MAX / 2 {
            self.swept_ms = now_ms;
            let idle = self.feeds.extract_if(.., |_, feed| now_ms.abs_diff(feed.polled_ms) >= IDLE_MS_MAX);
            self.ended.extend(idle.filter(|(_, feed)| feed.read_bytes > 0).map(|(id, _)| id));
            self.with_prefixes.retain(|id| self.feeds.contains_key(id));
        }
        if let Some(id) = self.ended.first() {
            self.evict(*id);
        }
    }

    /// Invalidates the oldest names of a feed.
    fn evict(&mut self, id: FeedId) {
        let bytes_before = self.table_bytes;
        while bytes_before - self.table_bytes < EVICTION_BYTES {
            let oldest = self.reads.range((id, 0)..=(id, u64::MAX)).next().map(|((_, read), _)| *read);
            let Some(name) = oldest.and_then(|read| self.untrack(id, read)) else {
                self.ended.remove(&id);
                return;
            };
            self.send(id, name, None);
        }
    }

    fn untrack(&mut self, id: FeedId, read: u64) -> Option<Bytes> {
        let name = self.reads.remove(&(id, read))?;
        self.readers.remove(&(name.clone(), id));
        self.table_bytes -= read_weight(&name);
        if let Some(feed) = self.feeds.get_mut(&id) {
            // The name may be from before the feed ended and was polled again.
            feed.read_bytes = feed.read_bytes.saturating_sub(read_weight(&name));
        }
        Some(name)
    }

    fn send(&mut self, id: FeedId, name: Bytes, writer: Option<FeedId>) {
        let bytes_max = FEED_BYTES_MAX.min(self.shard.share_of(ALL_FEEDS_BYTES_MAX) / self.feeds.len().max(1));
        let Some(feed) = self.feeds.get_mut(&id).filter(|feed| !feed.poll.skips_own_writes || writer != Some(id))
        else {
            return;
        };
        feed.bytes += weight(&name);
        feed.names.push_back(name);
        self.ready.insert(id);
        if feed.bytes > bytes_max {
            self.restart(id);
        }
    }

    fn restart(&mut self, id: FeedId) {
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        self.last_generation += 1;
        (feed.poll.position.generation, feed.names, feed.bytes) = (self.last_generation, VecDeque::new(), 0);
        self.ready.insert(id);
    }
}

fn weight(name: &[u8]) -> usize {
    NAME_OVERHEAD_BYTES + name.len()
}

fn read_weight(name: &[u8]) -> usize {
    READ_OVERHEAD_BYTES + name.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: FeedId = (StoreId(1), 0);

    proptest! {
        /// Responses get lost, feeds overflow or time out, and leaders change.
        #[test]
        fn a_cache_has_no_stale_name_after_a_poll(steps in prop::collection::vec((0..16, 0..4_u8), 0..200)) {
            let names = [1, 2, 3, FEED_BYTES_MAX - NAME_OVERHEAD_BYTES].map(|length| Bytes::from(vec![0; length]));
            let mut tracking = Tracking::new(0, Shard::ONLY);
            let mut poll = FeedPoll::default();
            let mut now_ms = 0;
            let mut is_stale = BTreeMap::new();
            for (number, (action, name)) in (1..).zip(steps) {
                let name = &names[usize::from(name)];
                match action {
                    0..5 => {
                        tracking.on_read(ID, name);
                        is_stale.insert(name.len(), false);
                    }
                    5..9 => {
                        tracking.on_write(None, name);
                        is_stale.entry(name.len()).and_modify(|is_stale| *is_stale = true);
                    }
                    9 => tracking = Tracking::new(number << 32, Shard::ONLY),
                    10 => {
                        now_ms += IDLE_MS_MAX;
                        tracking.sweep(now_ms);
                    }
                    _ => {
                        tracking.poll(ID.0, poll.clone(), (), true, now_ms);
                        match tracking.take_ready().next() {
                            Some(_) if action == 11 => continue,
                            Some(((), (names, end))) => {
                                let is_continued = end.generation == poll.position.generation;
                                is_stale.retain(|length, _| is_continued && names.iter().all(|n| n.len() != *length));
                                poll.position = end;
                            }
                            None => {}
                        }
                        prop_assert!(!is_stale.values().any(|is_stale| *is_stale));
                    }
                }
            }
        }
    }
}
