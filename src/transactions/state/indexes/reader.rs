//! Runs searches on a transaction's state.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::{Collection, PageResult};
use kv_search::{Entries, Error, Found, Page, Phase, Request, Scope, Source, Statistics};
use kv_wire::index::IndexUsage;
use serde::{Deserialize, Serialize};

use super::catalog::Index;
use super::stored::{Area, OVERSIZED, UPDATE, entry_key, task_key};
use super::tasks::Pause;
use crate::state::hash_slots::SlotUse;
use crate::state::{Abort, StoredRecord, Transaction, keys};

/// A search that needs more work units starts again on a pinned view, unless it is part of a transaction.
const SHORT_SEARCH_COST: usize = 32 << 10;
/// The same while reads wait for the disk: about 30 of them.
const SHORT_DISK_SEARCH_COST: usize = 4 << 10;
const NAMES_PER_PAGE: usize = 256;

#[derive(Default, Serialize, Deserialize)]
pub struct Description {
    pub usage: IndexUsage,
    /// A key that cannot be indexed, and the reason.
    pub failure: Option<(Bytes, Bytes)>,
    /// Why the build does not advance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<Pause>,
}

impl Transaction {
    /// See [`Scope`] for the arguments. The inner error is the search's own.
    pub fn search(
        &mut self,
        index: &Index,
        request: &Request,
        readable: Option<&[Bytes]>,
        phase: &Phase,
    ) -> Result<Result<Found, String>, Abort> {
        // A search reads the documents that the tasks have not reached, and would abort the node as they did.
        if self.is_paused(index.stored.id) {
            return Ok(Err(
                "the index is paused, because building it has repeatedly ended this node; see `kv-cli status`".into(),
            ));
        }
        let layers = self.layers.lock();
        let is_long = layers.is_pinned;
        let may_defer = matches!(self.slot_use, SlotUse::Unrestricted) && !layers.is_pinned;
        let short_cost = if layers.is_slow() { SHORT_DISK_SEARCH_COST } else { SHORT_SEARCH_COST };
        let cost_max = if may_defer { short_cost } else { usize::MAX };
        let cache = layers.search.clone();
        let longest = if layers.is_pinned { self.settings.time_max() } else { self.settings.script_time_max };
        drop(layers);
        let time_max = request.time_max(longest);
        let mut source = IndexSource::new(self, index, cost_max)?;
        let scope = Scope {
            index: index.stored.id,
            schema: &index.schema,
            readable,
            phase,
            bytes_max: self.settings.bytes_max / 2,
            vectors: &cache.vectors,
        };
        // The cost counts only what a search reads, so a short search also has to end within a turn.
        let limit = self.limit_part(if may_defer { self.turn_end() } else { self.elapsed() + time_max });
        let mut result = kv_search::search(request, scope, &mut source);
        if limit.is_exceeded() {
            result = Err(if may_defer { Error::Interrupted } else { Error::TimedOut(time_max.as_millis() as u64) });
        }
        if !matches!(result, Err(Error::Interrupted | Error::Page(_))) {
            let counters = &self.settings.counters;
            counters.searches.fetch_add(1, Ordering::Relaxed);
            counters.long_searches.fetch_add(is_long.into(), Ordering::Relaxed);
            let is_at_limit = matches!(result, Err(Error::TimedOut(_) | Error::TooLarge(_)));
            counters.searches_at_limit.fetch_add(is_at_limit.into(), Ordering::Relaxed);
        }
        match result {
            Err(Error::Interrupted) => Err(Abort::Deferred),
            Err(Error::Page(error)) => Err(error.into()),
            Err(Error::TimedOut(_)) if source.unbuilt_after.is_some() => {
                Ok(Err("Timeout limit was reached because the index is being built; FT.INFO shows the progress".into()))
            }
            result => Ok(result.map_err(|error| error.to_string())),
        }
    }

    /// Makes the catalog and the entries reflect the transaction's earlier commands.
    pub fn prepare_search(&mut self) -> Result<(), Abort> {
        self.use_all_slots()?;
        self.check_time()?;
        self.encode_all()
    }

    /// Why the build of an index does not advance.
    pub fn build_pause(&self, index: &Index) -> Result<Option<Pause>, Abort> {
        match self.built_until(index)? {
            None => Ok(None),
            Some(_) if self.is_on_leader => Ok(self.index_pause()),
            // The origin then asks the leader.
            Some(_) => Err(Abort::Deferred),
        }
    }

    pub fn describe_index(&self, index: &Index) -> PageResult<Description> {
        let mut entries = self.entries(index.stored.id);
        let statistics @ Statistics { documents, failures, bytes, .. } = Statistics::read(&mut entries)?;
        let partitions = self.settings.partitions;
        let partitions_left = match self.built_until(index)? {
            Some(start) if start.is_empty() => partitions,
            Some(position) => partitions.saturating_sub(keys::parse_record(&position).0.0.into()).max(1),
            None => 0,
        };
        let unbuilt = f64::from(partitions_left) / f64::from(partitions) / f64::from(self.settings.shard.count);
        let usage = IndexUsage { documents, failures, bytes, unbuilt };
        Ok(Description { usage, failure: statistics.first_failure(&mut entries)?, pause: None })
    }

    pub(super) fn live_content(&self, record: &StoredRecord) -> PageResult<Option<Collection>> {
        if record.is_expired(self.now_ms()) {
            return Ok(None);
        }
        let mut content = self.content_of(record)?;
        content.hide_expired_fields(self.now_ms())?;
        Ok(Some(content))
    }
}

struct IndexSource<'a> {
    transaction: &'a Transaction,
    index: &'a Index,
    entries: Area<'a>,
    /// The lists of names that are left to read, each with its position.
    outdated: Vec<(Area<'a>, Bytes)>,
    expired_after: Option<Bytes>,
    unbuilt_after: Option<Bytes>,
    cost_max: usize,
    spent: usize,
}

impl<'a> IndexSource<'a> {
    fn new(transaction: &'a Transaction, index: &'a Index, cost_max: usize) -> PageResult<Self> {
        let header = &transaction.header;
        let id = index.stored.id;
        let oversized = index.stored.has_oversized.then(|| entry_key(id, OVERSIZED));
        let postponed = (header.totals.indexes.tasks > 0).then(|| task_key(id, UPDATE, b""));
        let first_expiry = || keys::expiry(header.namespace, header.next_expiry_ms, b"").into();
        Ok(IndexSource {
            transaction,
            index,
            entries: transaction.entries(id),
            outdated: oversized.iter().chain(&postponed).map(|start| (transaction.area(start), Bytes::new())).collect(),
            expired_after: header.has_expired_entries().then(first_expiry),
            unbuilt_after: transaction.built_until(index)?,
            cost_max,
            spent: 0,
        })
    }

    fn next_expired(&mut self, after: &[u8]) -> PageResult<Vec<Bytes>> {
        let limit = keys::expiry(self.transaction.header.namespace, self.transaction.now_ms() + 1, b"");
        let common = limit.iter().zip(after).take_while(|(limit, after)| limit == after).count();
        self.transaction.depend_on_open_batch();
        let (pairs, end) = self.transaction.layers.lock().scan_range(&limit[..common], after, NAMES_PER_PAGE)?;
        self.expired_after = end.filter(|end| *end < limit);
        let names = pairs.iter().filter(|(key, _)| *key < limit).map(|(key, _)| keys::parse_expiry(key).1);
        Ok(names.filter(|name| self.index.schema.covers(name)).collect())
    }
}

impl Entries for IndexSource<'_> {
    fn get(&mut self, key: &[u8]) -> PageResult<Option<Bytes>> {
        self.entries.get(key)
    }

    fn scan(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        self.entries.scan(prefix, after, limit)
    }
}

impl Source for IndexSource<'_> {
    fn content(&mut self, name: &Bytes) -> PageResult<Option<Collection>> {
        let record = self.transaction.read_record(name)?.filter(|record| self.index.has_type_of(record));
        record.map_or(Ok(None), |record| self.transaction.live_content(&record))
    }

    fn next_outdated(&mut self) -> PageResult<Option<Vec<Bytes>>> {
        let Some((mut list, after)) = self.outdated.pop() else {
            return self.expired_after.take().map(|after| self.next_expired(&after)).transpose();
        };
        let (found, end) = list.scan(b"", &after, NAMES_PER_PAGE)?;
        self.outdated.extend(end.map(|end| (list, end)));
        Ok(Some(found.into_iter().map(|(name, _)| name).collect()))
    }

    fn next_unbuilt(&mut self) -> PageResult<Option<Vec<Bytes>>> {
        let Some(after) = &self.unbuilt_after else { return Ok(None) };
        let keys = self.transaction.keys_after(self.index, after)?;
        self.unbuilt_after = keys.next;
        Ok(Some(keys.records.into_iter().map(|(name, _)| name).collect()))
    }

    fn rewind(&mut self) -> PageResult<()> {
        *self = IndexSource { spent: self.spent, ..IndexSource::new(self.transaction, self.index, self.cost_max)? };
        Ok(())
    }

    fn spend(&mut self, units: usize) -> kv_search::Result<()> {
        self.spent += units;
        if self.spent > self.cost_max {
            return Err(Error::Interrupted);
        }
        Ok(allowance::spend(units)?)
    }
}
