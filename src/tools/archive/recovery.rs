//! Replays an archive into an ordinary backup in a temporary directory, which `restore` and `export` then read.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use kv_backup::codec::Codec;
use kv_backup::gap::{Gap, Scope};
use kv_backup::manifest::Manifest;
use kv_backup::metadata::Metadata;
use kv_backup::place::Place;
use kv_backup::rescue::{Contents, Destination, OtherKeys, ReadPage};
use kv_backup::series::Series;
use kv_backup::staging::Staging;
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::page_file::describe_temporary_error;
use kv_cli_runtime::{CliError, Interrupt, Progress, note, now_ms};
use kv_core::bucket::Buckets;
use kv_node::groups::BackupSource;
use kv_storage::Engine;
use kv_storage::fjall::{FjallEngine, Settings};
use tokio::time::{Instant, sleep};

use crate::flushes::Flushes;
use crate::format::{DIRECTORY, Directory};
use crate::index::{BadFiles, Chain, Index};
use crate::replay::{ChainReplay, Damaged, ReplayedShard, Target};
use crate::time::{PointInTime, format_ms};
use crate::window::Window;

/// A running archiver extends the window within this time.
const LAG_MS_MAX: u64 = 8_000;
const WAIT_MAX: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(500);

pub struct Recovery<'a> {
    pub place: Place,
    pub codec: Codec,
    pub at: Option<PointInTime>,
    /// Selects the last flush until `at`, and only the buckets that it has emptied.
    pub before_flush: bool,
    /// `None` for all.
    pub bucket: Option<&'a str>,
}

pub struct Recovered {
    pub backup: StoredBackup,
    /// With `before_flush`, the time of the flush.
    pub time_ms: u64,
    /// The backup does not depend on these files.
    pub damage: Vec<String>,
    /// The only buckets that the backup describes. `None` if it describes the whole cluster.
    pub buckets: Option<BTreeSet<String>>,
    _directory: Staging,
}

/// What to replay.
struct Plan<'a> {
    time_ms: u64,
    shards: Vec<(&'a Chain, Target)>,
    gaps: Vec<Gap>,
}

struct Replayed {
    contents: Contents,
    time_ms: u64,
    damage: Vec<String>,
    buckets: Option<BTreeSet<String>>,
}

impl Recovery<'_> {
    pub async fn run(&self) -> Result<Recovered, CliError> {
        let temporary = |error| CliError::Usage(describe_temporary_error(error));
        let directory = Staging::begin(&env::temp_dir().join("backup"), ".kv-replay-").map_err(temporary)?;
        fs::create_dir(directory.content()).map_err(temporary)?;
        let scratch = directory.content().join("scratch");
        let path = directory.content().join("backup");

        let Replayed { contents, time_ms, damage, buckets } =
            Interrupt::listen()?.cancels(self.replay(&scratch)).await?;
        Destination::begin(Place::open(&path)?, Codec::default())?.write(contents).await?;
        fs::remove_dir_all(scratch).map_err(temporary)?;
        let backup = StoredBackup::open(&path, &Codec::default()).await?.shown_as(self.place.path.clone());
        Ok(Recovered { backup, time_ms, damage, buckets, _directory: directory })
    }

    fn root(&self) -> Directory {
        Directory { place: self.place.child(DIRECTORY), codec: self.codec.clone() }
    }

    /// A file that proves damaged is left out in the next attempt, in which another chain may cover the time.
    async fn replay(&self, scratch: &Path) -> Result<Replayed, CliError> {
        let root = self.root();
        let mut bad = BadFiles::new();
        let mut index = self.await_window().await?;
        let engine = FjallEngine::open(scratch, &Settings::default());
        let engine: Arc<dyn Engine> = Arc::new(engine.map_err(|error| CliError::file(scratch, error))?);
        let mut at = self.at;
        let mut replays = 0..;
        let mut reported = BTreeSet::new();
        'attempts: loop {
            for damage in index.damage.iter().filter(|damage| reported.insert(String::clone(damage))) {
                note(format_args!("warning: the archive is damaged: {damage}"));
            }
            let Damaged(name) = 'attempt: {
                let plan = match self.plan(&index, at).await? {
                    Ok(plan) => plan,
                    Err(damaged) => break 'attempt damaged,
                };
                // Damage must not silently make the latest time an earlier one.
                if !self.before_flush {
                    at = Some(PointInTime::UnixMs(plan.time_ms));
                }
                let mut progress = Progress::of_bytes(None);
                let mut shards = vec![];
                for (&(chain, target), number) in plan.shards.iter().zip(&mut replays) {
                    let replay = ChainReplay { root: &root, index: &index, bad: &bad, chain, target };
                    match replay.run(engine.clone(), number, &mut progress).await.inspect_err(|_| progress.end())? {
                        Ok(shard) => shards.push((chain, shard)),
                        Err(damaged) => {
                            progress.end();
                            break 'attempt damaged;
                        }
                    }
                }
                progress.end();
                let contents = self.contents(&index, plan.time_ms, plan.gaps, shards, engine).await?;
                let flushed = plan.shards.iter().map(|(chain, _)| chain.manifest.shard.bucket.clone());
                let buckets = match self.bucket {
                    Some(bucket) => Some([bucket.to_owned()].into()),
                    None => self.before_flush.then(|| flushed.collect()),
                };
                let damage = index.damage.clone();
                break 'attempts Ok(Replayed { contents, time_ms: plan.time_ms, damage, buckets });
            };
            if !bad.insert(name.clone()) {
                return Err(root.place.error(format!("{name} is damaged")));
            }
            index = Index::list(&root, &bad).await?;
        }
    }

    fn window(&self, index: &Index) -> Window {
        self.bucket.map_or_else(|| index.window(), |bucket| index.window_of(bucket))
    }

    /// Lists the archive. If the wanted time is only seconds ago, a running archiver gets the time to reach it.
    async fn await_window(&self) -> Result<Index, CliError> {
        let wanted_ms = match self.at {
            Some(PointInTime::UnixMs(time_ms)) => time_ms,
            Some(PointInTime::Latest) if !self.before_flush => 0,
            _ => now_ms(),
        };
        let began_ms = now_ms();
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let index = Index::list(&self.root(), &BadFiles::new()).await?;
            if index.is_empty() {
                return Err(self.place.error("it has no archive; `kv-cli backup PLACE --follow` writes one"));
            }
            if self.bucket.is_some_and(|bucket| index.rules_out(bucket, began_ms.max(wanted_ms))) {
                return Ok(index);
            }
            // A new bucket has no window yet.
            let latest_ms = self.window(&index).latest().or(index.last_period().map(|period| period.end_ms));
            let has_reached = self.window(&index).latest() >= Some(wanted_ms);
            let may_grow = latest_ms.is_some_and(|latest_ms| now_ms().max(wanted_ms) < latest_ms + LAG_MS_MAX);
            if has_reached || !may_grow || Instant::now() > deadline {
                return Ok(index);
            }
            sleep(POLL).await;
        }
    }

    async fn plan<'i>(&self, index: &'i Index, at: Option<PointInTime>) -> Result<Result<Plan<'i>, Damaged>, CliError> {
        if let Some(bucket) = self.bucket
            && index.damage.is_empty()
            && !index.lists(bucket)
        {
            return Err(self.place.error(format!(
                "the archive does not have bucket {bucket}, which was absent or not transactional. Without --at and \
                 --before-flush, the newest backup is read; `kv-cli backups` lists the others"
            )));
        }
        if !self.before_flush {
            return self.plan_time(index, at).map(Ok);
        }
        let until_ms = if let Some(PointInTime::UnixMs(time_ms)) = at { time_ms } else { u64::MAX };
        match Flushes::find(&self.root(), index, self.bucket, until_ms).await? {
            Ok(Some(flushes)) => self.plan_flush(index, &flushes, until_ms).map(Ok),
            Ok(None) => {
                let until = self.window(index).latest().map(|latest_ms| format_ms(latest_ms.min(until_ms)));
                let until = until.map_or(String::new(), |time| format!(" until {time}"));
                let has_gap = self.window(index).periods().len() > 1;
                let gap = if has_gap { ", unless it is in a gap that `kv-cli backups` shows" } else { "" };
                Err(self.place.error(format!("the archive has no flush that deleted a key{until}{gap}; use --at")))
            }
            Err(damaged) => Ok(Err(damaged)),
        }
    }

    fn plan_time<'i>(&self, index: &'i Index, at: Option<PointInTime>) -> Result<Plan<'i>, CliError> {
        let window = self.window(index);
        let time_ms = match (at, window.latest()) {
            (Some(PointInTime::UnixMs(time_ms)), _) => time_ms,
            (_, None) => return Err(self.place.error("the recovery window is empty; see `kv-cli backups`")),
            (_, Some(latest_ms)) if index.damage.is_empty() => latest_ms,
            (_, Some(latest_ms)) => {
                return Err(self.place.error(format!(
                    "the archive is damaged, and may lack its latest writes. To use what it has, pass --at {}",
                    format_ms(latest_ms)
                )));
            }
        };
        if !window.contains(time_ms) {
            let nearest = window.describe_nearest(time_ms);
            return Err(self.place.error(format!("{} is outside the recovery window. {nearest}", format_ms(time_ms))));
        }
        note(format_args!("note: reading the state of {}", format_ms(time_ms)));
        let buckets = index.buckets().into_iter().filter(|name| self.bucket.is_none_or(|wanted| wanted == *name));
        let chains = buckets.filter_map(|bucket| index.chains_at(bucket, time_ms)).flatten();
        Ok(Plan { time_ms, shards: chains.map(|chain| (chain, Target::Time(time_ms))).collect(), gaps: vec![] })
    }

    fn plan_flush<'i>(&self, index: &'i Index, flushes: &Flushes<'i>, until_ms: u64) -> Result<Plan<'i>, CliError> {
        let time_ms = flushes.last.time_ms;
        self.check_no_hidden_flush(index, time_ms, until_ms)?;
        let mut plan = Plan { time_ms, shards: vec![], gaps: vec![] };
        let mut first_ms = time_ms;
        for (bucket, flush) in flushes.buckets() {
            let time = format_ms(flush.time_ms);
            // A chain can end with the flush. The moment before it is covered then.
            let chains = index.chains_at(bucket, flush.time_ms).or_else(|| index.chains_at(bucket, flush.time_ms - 1));
            let Some(chains) = chains else {
                let nearest = index.window_of(bucket).describe_nearest(flush.time_ms);
                let reason =
                    format!("the flush of bucket {bucket} at {time} is outside its recovery window. {nearest}");
                return Err(self.place.error(reason));
            };
            note(format_args!("note: reading bucket {bucket} as it was before the flush of {time}"));
            for chain in chains {
                if let Some(found) = flushes.in_shard(chain, flush) {
                    first_ms = first_ms.min(found.flush.time_ms);
                    plan.shards.push((found.chain, Target::BeforeFlush(found.flush)));
                } else {
                    plan.shards.push((chain, Target::Time(flush.time_ms.min(chain.end_ms - 1))));
                    let reason = format!("the archive lacks the flush of slots {}", chain.manifest.shard.slots);
                    plan.gaps.push(Gap { scope: Scope::Bucket { bucket: bucket.into() }, reason });
                }
            }
        }
        let configured = index.catalog_at(time_ms).map(|catalog| catalog.manifest.buckets.clone());
        let buckets = Buckets::resolve(configured.unwrap_or_default());
        let is_database = |name: &str| buckets.database_of(name.as_bytes()).is_some();
        let mut ordinary = buckets.configured().iter().filter(|(name, it)| !it.transactions && is_database(name));
        if let Some((name, _)) = ordinary.next().filter(|_| self.bucket.is_none()) {
            note(format_args!(
                "note: databases that are not transactional, such as {name}, are only in the backups; after a \
                 FLUSHALL, restore them with --bucket and without --before-flush"
            ));
        }
        if flushes.has_any_before(first_ms) {
            note(format_args!("note: to undo an earlier flush instead, add --at {}", format_ms(first_ms - 1)));
        }
        Ok(plan)
    }

    /// The flush that the operator means may be one that the archive lacks.
    fn check_no_hidden_flush(&self, index: &Index, flush_ms: u64, until_ms: u64) -> Result<(), CliError> {
        let refusal = |reason: String| {
            let time = format_ms(flush_ms);
            self.place
                .error(format!("{reason}, so it may lack a later flush. To undo the one that it has, add --at {time}"))
        };
        for bucket in index.buckets().into_iter().filter(|name| self.bucket.is_none_or(|wanted| wanted == *name)) {
            let window = index.window_of(bucket);
            for pair in window.periods().windows(2) {
                if pair[0].end.max(flush_ms + 1) < pair[1].start.min(until_ms.saturating_add(1)) {
                    let [from, until] = [pair[0].end, pair[1].start].map(format_ms);
                    return Err(refusal(format!("the archive of bucket {bucket} has a gap from {from} to {until}")));
                }
            }
        }
        let end_ms = self.window(index).latest().unwrap_or(0).max(flush_ms);
        if end_ms < until_ms && !index.damage.is_empty() {
            return Err(refusal("the archive is damaged".into()));
        }
        if end_ms + LAG_MS_MAX < until_ms.min(now_ms()) {
            let end = format_ms(end_ms);
            return Err(refusal(format!("the archive ends at {end}, until an archiver has caught up")));
        }
        Ok(())
    }

    async fn contents(
        &self,
        index: &Index,
        time_ms: u64,
        gaps: Vec<Gap>,
        shards: Vec<(&Chain, ReplayedShard)>,
        engine: Arc<dyn Engine>,
    ) -> Result<Contents, CliError> {
        let catalog = index.catalog_at(time_ms).ok_or_else(|| self.place.error("the archive has no catalog"))?;
        let mut manifest = Manifest { taken_ms: time_ms, ..catalog.manifest.clone() };
        for gap in gaps {
            manifest.add_gap(gap);
        }
        let metadata = self.root().read_encoded(&catalog.metadata).await?;
        let metadata = metadata.and_then(|text| serde_json::from_slice::<Metadata>(&text).ok());
        let mut metadata = metadata.unwrap_or_else(|| {
            manifest.add_gap(Gap::in_metadata(format!("{} is missing or damaged", catalog.metadata)));
            Metadata::default()
        });

        let count = shards.len();
        let mut sources: Vec<ReadPage> = vec![];
        for (chain, shard) in shards {
            let bucket = &chain.manifest.shard.bucket;
            // The archiver learns of a new bucket some seconds after its first write.
            let catalogs = [catalog].into_iter().chain(index.catalogs.range(time_ms..).map(|(_, later)| later));
            let mut settings = catalogs.filter_map(|catalog| catalog.manifest.buckets.get(bucket));
            manifest.buckets.extend(settings.find(|it| it.transactions).map(|it| (bucket.clone(), it.clone())));
            // The first shard decides, and the others copy its definitions.
            if chain.manifest.shard.slots.first == 0 && !shard.indexes.is_empty() {
                metadata.indexes.insert(bucket.clone(), shard.indexes.clone());
            }
            let source = shard.into_source(bucket.clone().into(), chain.manifest.start.group, count);
            let directory = self.root().place.child(&chain.name);
            let engine = engine.clone();
            sources.push(Box::new(move |after| {
                let _open = &engine;
                source.read(after, false).map_err(|reason| directory.error(reason))
            }));
        }
        let is_whole = self.bucket.is_none() && !self.before_flush;
        let other_keys = if is_whole { self.ordinary_keys(&mut manifest).await? } else { None };
        Ok(Contents { manifest, metadata, sources, other_keys })
    }

    /// The ordinary buckets come from the last backup before the time, or else from the first one after it.
    async fn ordinary_keys(&self, manifest: &mut Manifest) -> Result<Option<OtherKeys>, CliError> {
        let series = Series::list(&self.place).await?;
        let own = Vec::from_iter(series.complete().filter(|(_, backup)| backup.cluster_id == manifest.cluster_id));
        let Some((name, chosen)) = own.iter().rfind(|(_, backup)| backup.taken_ms <= manifest.taken_ms).or(own.first())
        else {
            let reason = "the place has no complete backup, which ordinary buckets need";
            let ordinary = manifest.buckets.iter().filter(|(_, bucket)| !bucket.transactions);
            let scopes = Vec::from_iter(ordinary.map(|(name, _)| Scope::Bucket { bucket: name.clone() }));
            for scope in scopes.into_iter().chain([Scope::OtherBuckets]) {
                manifest.add_gap(Gap { scope, reason: reason.into() });
            }
            return Ok(None);
        };
        let all = manifest.buckets.iter().chain(&chosen.buckets);
        let excluded = BTreeSet::from_iter(all.filter(|(_, it)| it.transactions).map(|(name, _)| name.clone().into()));
        let backup = StoredBackup::open(&self.place.path.join(name), &self.codec).await?;
        let time = format_ms(chosen.taken_ms);
        let found_note = format!("note: the buckets that are not transactional are as in the backup of {time}");
        Ok(Some(OtherKeys { objects: backup.objects().await?, backup, excluded, found_note }))
    }
}
