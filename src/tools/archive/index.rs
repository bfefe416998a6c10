//! Lists an archive, and finds the times that it covers. That needs neither the key nor the contents of a segment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use kv_backup::store::Listing;
use kv_cli_runtime::CliError;

use crate::format::{
    CATALOG, CHAIN, Catalog, ChainManifest, Confirmation, Directory, END, FileName, HEAD, Head, Period, SEGMENT,
    SetBack, chain_number,
};
use crate::window::Window;

const CONCURRENT_READS: usize = 16;
/// The listing of a long chain takes much memory.
const CONCURRENT_LISTINGS: usize = 4;
/// Reading a segment takes at least as long as reading this much of a base.
const SEGMENT_WEIGHT_MIN: u64 = 64 << 10;

/// After a smaller step of the clock, release 0.1.7 began no new chain.
const SET_BACK_MS_MIN: u64 = 30_000;

/// The files whose contents have proved damaged.
pub type BadFiles = BTreeSet<String>;

#[derive(Default)]
pub struct Index {
    /// By the time at which they were taken.
    pub catalogs: BTreeMap<u64, Catalog>,
    pub heads: BTreeMap<String, Head>,
    /// The chains that have a whole base, oldest first.
    pub chains: Vec<Chain>,
    /// The other directories, with the time of their newest file. Most are being written, or were abandoned.
    pub unusable: Vec<(String, u64)>,
    pub damage: Vec<String>,
    /// The times that two chains have in another order than their batches. Release 0.1.7 began no new era.
    pub repeated: Vec<Range<u64>>,
}

#[derive(Clone)]
pub struct Chain {
    pub name: String,
    pub manifest: ChainManifest,
    /// The last batch before any missing one.
    pub batch: u64,
    pub end_ms: u64,
    /// That of the first segment.
    first_end_ms: Option<u64>,
    pub segments: u64,
    /// The stored size of the segments, each counted as at least `SEGMENT_WEIGHT_MIN`.
    pub weight: u64,
    pub last_segment: Option<String>,
    pub with_flushes: Vec<SegmentFile>,
}

#[derive(Clone)]
pub struct SegmentFile {
    pub name: String,
    /// The batch before its first.
    pub after: u64,
    pub last: u64,
    pub end_ms: u64,
    flushes: u64,
    bytes: u64,
}

/// What a chain's directory has.
pub struct ChainListing {
    /// `None` without a whole base.
    pub chain: Option<Chain>,
    /// Those that follow the base without a gap, in order.
    pub segments: Vec<SegmentFile>,
    modified_ms: u64,
    damage: Option<String>,
}

/// The files of one kind, each with its numbers and with whether it is intact as far as known.
fn files_of<'a>(listing: &'a Listing, kind: &'a str, bad: &'a BadFiles) -> Vec<(&'a String, FileName<'a>, bool)> {
    let parsed = listing.files.iter().filter_map(|(name, file)| {
        let parsed = FileName::parse(name).filter(|parsed| parsed.kind == kind)?;
        let is_intact = parsed.bytes == file.bytes && !bad.contains(name);
        Some((name, parsed, is_intact))
    });
    parsed.collect()
}

fn has_file(listing: &Listing, name: &str, bad: &BadFiles) -> bool {
    let sizes = FileName::parse(name).zip(listing.files.get(name));
    sizes.is_some_and(|(expected, file)| expected.bytes == file.bytes) && !bad.contains(name)
}

impl Index {
    pub async fn list(root: &Directory, bad: &BadFiles) -> Result<Index, CliError> {
        // A listing is not atomic, so a file that an archiver writes or deletes meanwhile can look like damage.
        let mut index = Index::list_once(root, bad).await?;
        for _ in 0..3 {
            if index.damage.is_empty() {
                break;
            }
            let earlier = std::mem::replace(&mut index, Index::list_once(root, bad).await?);
            if index.damage == earlier.damage {
                break;
            }
        }
        Ok(index)
    }

    async fn list_once(root: &Directory, bad: &BadFiles) -> Result<Index, CliError> {
        let mut index = Index::default();
        let listing = root.place.list().await?;
        // The heads come first, so that each chain has at least the segments that they confirm.
        for (name, ..) in files_of(&listing, HEAD, bad) {
            match root.read_json(name).await? {
                Some(head) => drop(index.heads.insert(name.clone(), head)),
                None => index.damage.push(format!("{name} is damaged")),
            }
        }
        index.read_catalogs(root, &listing, bad).await?;

        let confirmed = index.heads.values().flat_map(|head| &head.chains).map(|confirmed| &confirmed.chain);
        let names = BTreeSet::from_iter(listing.directories.iter().chain(confirmed).cloned());
        let names = BTreeSet::from_iter(names.into_iter().filter_map(|name| Some((chain_number(&name)?, name))));
        let heads = &index.heads;
        let list = |(_, name): (u64, String)| async move {
            let listed = ChainListing::read(root, &name, heads, bad).await?;
            Ok::<_, CliError>((name, ChainListing { segments: vec![], ..listed }))
        };
        let listed: Vec<_> = stream::iter(names).map(list).buffered(CONCURRENT_LISTINGS).try_collect().await?;
        for (name, ChainListing { chain, modified_ms, damage, .. }) in listed {
            index.damage.extend(damage.map(|damage| format!("{name}: {damage}")));
            match chain {
                Some(chain) => index.chains.push(chain),
                None => index.unusable.push((name, modified_ms)),
            }
        }
        if index.heads.is_empty() && !index.chains.is_empty() {
            index.damage.push("the head file is missing, so the end of the archive cannot be verified".into());
        }
        index.end_chains_at_set_back();
        Ok(index)
    }

    fn end_chains_at_set_back(&mut self) {
        let mut previous = BTreeMap::<u64, &mut Chain>::new();
        for chain in &mut self.chains {
            let start = chain.manifest.start;
            let first_end_ms = chain.first_end_ms;
            let Some(earlier) = previous.insert(start.group, chain) else { continue };
            // This bounds the time of the batch that follows the earlier chain.
            let next_ms = if start.batch > earlier.batch { Some(start.next_ms) } else { first_end_ms };
            if start.batch >= earlier.batch && next_ms.is_some_and(|next_ms| next_ms + SET_BACK_MS_MIN < earlier.end_ms)
            {
                self.repeated.push(start.next_ms..earlier.end_ms);
                earlier.end_ms = start.next_ms;
            }
        }
    }

    async fn read_catalogs(&mut self, root: &Directory, listing: &Listing, bad: &BadFiles) -> Result<(), CliError> {
        let read = async |name: &String| Ok::<_, CliError>((name.clone(), root.read_json::<Catalog>(name).await?));
        let names = Vec::from_iter(files_of(listing, CATALOG, bad).into_iter().map(|(name, ..)| name));
        let mut catalogs = stream::iter(names).map(read).buffered(CONCURRENT_READS);
        while let Some((name, catalog)) = catalogs.try_next().await? {
            let Some(catalog) = catalog else {
                self.damage.push(format!("{name} is damaged"));
                continue;
            };
            if !has_file(listing, &catalog.metadata, bad) {
                self.damage.push(format!("{} is missing or damaged", catalog.metadata));
            }
            self.catalogs.insert(catalog.taken_ms, catalog);
        }
        // Pruning deletes the oldest ones.
        let oldest_ms = self.catalogs.keys().next().copied().unwrap_or(0);
        let previous = self.catalogs.values().filter_map(|catalog| catalog.previous);
        let named =
            previous.filter(|period| period.taken_ms > oldest_ms).chain(self.heads.values().map(|it| it.catalog));
        let missing = named.filter(|period| !self.catalogs.contains_key(&period.taken_ms));
        let missing = BTreeSet::from_iter(missing.map(|period| format!("catalog-{} is missing", period.taken_ms)));
        self.damage.extend(missing);
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.catalogs.is_empty() && self.chains.is_empty() && self.damage.is_empty()
    }

    pub fn buckets(&self) -> BTreeSet<&String> {
        self.chains.iter().map(|chain| &chain.manifest.shard.bucket).collect()
    }

    /// Whether any catalog has the bucket as a transactional one.
    pub fn lists(&self, bucket: &str) -> bool {
        self.catalogs.values().flat_map(Catalog::transactional_buckets).any(|name| name == bucket)
    }

    /// What began this era.
    pub fn set_back(&self) -> Option<SetBack> {
        self.catalogs.values().find_map(|catalog| catalog.set_back)
    }

    fn chains_of<'a>(&'a self, bucket: &str) -> impl Iterator<Item = &'a Chain> {
        self.chains.iter().filter(move |chain| chain.manifest.shard.bucket == bucket)
    }

    /// The times at which all shards of the bucket are covered.
    pub fn window_of(&self, bucket: &str) -> Window {
        let mut by_count = BTreeMap::<usize, BTreeMap<u16, Vec<Range<u64>>>>::new();
        for chain in self.chains_of(bucket) {
            let shard = &chain.manifest.shard;
            by_count.entry(shard.shards).or_default().entry(shard.slots.first).or_default().push(chain.period());
        }
        by_count.retain(|count, shards| shards.len() == *count);
        let windows = by_count.into_values().filter_map(|shards| {
            shards.into_values().map(Window::from_iter).reduce(|common, next| common.intersection(&next))
        });
        windows.flat_map(|window| window.periods().to_vec()).collect()
    }

    /// The newest chain of each shard that covers the time. `None` unless each shard has one.
    pub fn chains_at(&self, bucket: &str, time_ms: u64) -> Option<Vec<&Chain>> {
        let covering = Vec::from_iter(self.chains_of(bucket).filter(|chain| chain.period().contains(&time_ms)));
        let mut by_count = BTreeMap::<usize, BTreeMap<u16, &Chain>>::new();
        for chain in covering.into_iter().rev() {
            let shard = &chain.manifest.shard;
            let shards = by_count.entry(shard.shards).or_default();
            shards.entry(shard.slots.first).or_insert(chain);
            if shards.len() == shard.shards {
                return Some(shards.values().copied().collect());
            }
        }
        None
    }

    /// The periods in which the transactional buckets are known, each with a catalog that has them. While a change
    /// may or may not have happened, the buckets of the next catalog count too.
    fn known_periods(&self) -> impl Iterator<Item = (Range<u64>, &Catalog, Option<&Catalog>)> {
        let steady =
            |period: Period| Some((period.taken_ms..period.end_ms, self.catalogs.get(&period.taken_ms)?, None));
        let past = self.catalogs.values().filter_map(move |next| {
            let (period, catalog, _) = steady(next.previous?)?;
            Some([(period.end..next.taken_ms, catalog, Some(next)), (period, catalog, None)])
        });
        past.flatten().chain(self.heads.values().filter_map(move |head| steady(head.catalog)))
    }

    /// The times at which all transactional buckets are covered.
    pub fn window(&self) -> Window {
        let mut by_buckets = BTreeMap::<BTreeSet<&String>, Vec<Range<u64>>>::new();
        for (period, catalog, next) in self.known_periods() {
            let buckets = [catalog].into_iter().chain(next).flat_map(Catalog::transactional_buckets).collect();
            by_buckets.entry(buckets).or_default().push(period);
        }
        let windows = by_buckets.into_iter().map(|(buckets, periods)| {
            buckets
                .iter()
                .fold(Window::from_iter(periods), |common, bucket| common.intersection(&self.window_of(bucket)))
        });
        windows.flat_map(|window| window.periods().to_vec()).collect()
    }

    /// The last one that was taken until then, or else the first.
    pub fn catalog_at(&self, time_ms: u64) -> Option<&Catalog> {
        self.catalogs.range(..=time_ms).next_back().or(self.catalogs.first_key_value()).map(|(_, catalog)| catalog)
    }

    /// Until when the newest catalog is known to have been current.
    pub fn last_period(&self) -> Option<Period> {
        let taken_ms = *self.catalogs.last_key_value()?.0;
        let confirmed = self.heads.values().map(|head| head.catalog).filter(|period| period.taken_ms == taken_ms);
        Some(Period { taken_ms, end_ms: confirmed.map(|period| period.end_ms).fold(taken_ms, u64::max) })
    }
}

impl Chain {
    pub fn new(name: String, manifest: ChainManifest) -> Chain {
        let batch = manifest.start.batch;
        let end_ms = manifest.start.next_ms;
        Chain {
            name,
            manifest,
            batch,
            end_ms,
            first_end_ms: None,
            segments: 0,
            weight: 0,
            last_segment: None,
            with_flushes: vec![],
        }
    }

    pub fn period(&self) -> Range<u64> {
        self.manifest.start.next_ms..self.end_ms
    }

    pub fn confirmation(&self) -> Confirmation {
        Confirmation { chain: self.name.clone(), batch: self.batch, end_ms: self.end_ms }
    }

    pub fn base_bytes(&self) -> u64 {
        self.manifest.base.iter().filter_map(|name| FileName::parse(name)).map(|name| name.bytes).sum()
    }

    pub fn add(&mut self, segment: &SegmentFile) {
        self.batch = segment.last;
        self.end_ms = self.end_ms.max(segment.end_ms);
        self.first_end_ms.get_or_insert(segment.end_ms);
        self.segments += 1;
        self.weight += segment.bytes.max(SEGMENT_WEIGHT_MIN);
        self.last_segment = Some(segment.name.clone());
        if segment.flushes > 0 {
            self.with_flushes.push(segment.clone());
        }
    }
}

impl SegmentFile {
    pub fn parse(name: &str) -> Option<SegmentFile> {
        let FileName { numbers, bytes, .. } = FileName::parse(name)?;
        let [after, last, end_ms, flushes] = numbers[..] else { return None };
        Some(SegmentFile { name: name.into(), after, last, end_ms, flushes, bytes })
    }
}

impl ChainListing {
    pub async fn read(
        root: &Directory,
        name: &str,
        heads: &BTreeMap<String, Head>,
        bad: &BadFiles,
    ) -> Result<ChainListing, CliError> {
        let directory = root.child(name);
        let listing = directory.place.list().await?;
        let modified_ms = listing.files.values().map(|file| file.modified_ms).max().unwrap_or(0);
        let unusable = |damage: Option<String>| Ok(ChainListing { chain: None, segments: vec![], modified_ms, damage });
        let in_heads = heads.values().flat_map(|head| &head.chains).filter(|confirmed| confirmed.chain == name);
        let mut confirmations = Vec::from_iter(in_heads.map(|confirmed| (confirmed.batch, confirmed.end_ms)));
        confirmations.extend(files_of(&listing, END, bad).iter().map(|(_, end, _)| (end.numbers[0], end.numbers[1])));

        let Some((file, _, is_intact)) = files_of(&listing, CHAIN, bad).pop() else {
            // Only a chain with a whole base is ever confirmed.
            return unusable((!confirmations.is_empty()).then(|| "its chain file is missing".into()));
        };
        let manifest: Option<ChainManifest> = directory.read_json(file).await?;
        let Some(manifest) = manifest.filter(|_| is_intact) else {
            return unusable(Some(format!("{file} is damaged")));
        };
        if bad.contains(name) {
            return unusable(Some(format!(
                "the files of {} do not give the state that its leader had",
                manifest.shard
            )));
        }
        if let Some(part) = manifest.base.iter().find(|part| !has_file(&listing, part, bad)) {
            return unusable(Some(format!("{part} is missing or damaged, so {} lacks this base", manifest.shard)));
        }

        let files = files_of(&listing, SEGMENT, bad).into_iter();
        let mut files =
            Vec::from_iter(files.filter_map(|(name, _, is_intact)| Some((SegmentFile::parse(name)?, is_intact))));
        files.sort_by_key(|(segment, _)| (segment.after, segment.last));
        let mut chain = Chain::new(name.into(), manifest);
        let mut segments = vec![];
        // Segments overlap after a write whose outcome was unknown.
        for (segment, is_intact) in &files {
            if *is_intact && (segment.after..segment.last).contains(&chain.batch) {
                chain.add(segment);
                segments.push(segment.clone());
            }
        }
        for (_, end_ms) in confirmations.iter().filter(|(batch, _)| *batch <= chain.batch) {
            chain.end_ms = chain.end_ms.max(*end_ms);
        }
        let blocked = files.iter().find(|(segment, _)| segment.last > chain.batch);
        let damage = match blocked {
            Some((segment, false)) if segment.after <= chain.batch => Some(format!("{} is damaged", segment.name)),
            None if confirmations.iter().all(|(batch, _)| *batch <= chain.batch) => None,
            _ => Some(format!("the segment after batch {} is missing", chain.batch)),
        };
        let damage = damage.map(|damage| format!("{damage}, so {} lacks later writes", chain.manifest.shard));
        Ok(ChainListing { chain: Some(chain), segments, modified_ms, damage })
    }
}

#[cfg(test)]
mod tests {
    use kv_core::shard::SlotRange;
    use kv_wire::history::Position;

    use super::*;
    use crate::format::ShardName;

    fn chain(batches: Range<u64>, times_s: Range<u64>) -> Chain {
        let shard = ShardName { bucket: "jobs".into(), slots: SlotRange::ALL, shards: 1 };
        let start = Position { group: 1, batch: batches.start, next_ms: times_s.start * 1000, ..Position::default() };
        let manifest = ChainManifest { shard, start, base: vec![], is_encrypted: false };
        Chain { batch: batches.end, end_ms: times_s.end * 1000, ..Chain::new(String::new(), manifest) }
    }

    #[test]
    fn a_chain_of_a_clock_that_was_ahead_ends_where_the_next_begins() {
        // The second overlaps the first while its base is copied.
        let chains = vec![chain(0..5, 0..300), chain(3..7, 100..90_000), chain(8..8, 400..500)];
        let mut index = Index { chains, ..Index::default() };
        index.end_chains_at_set_back();
        assert_eq!(index.window_of("jobs").latest(), Some(499_999));
        assert_eq!(index.repeated, vec![400_000..90_000_000; 1]);
    }
}
