//! Replays an archive into an ordinary backup in a temporary directory, which `restore` and `export` then read.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::{env, fs};

use kv_backup::codec::Codec;
use kv_backup::gap::Gap;
use kv_backup::manifest::Manifest;
use kv_backup::metadata::Metadata;
use kv_backup::place::Place;
use kv_backup::rescue::{Contents, Destination, ReadPage};
use kv_backup::staging::Staging;
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Interrupt, Progress, note, now_ms};
use kv_node::groups::BackupSource;
use kv_storage::Engine;
use kv_storage::fjall::{FjallEngine, Settings};

use crate::era::Era;
use crate::index::{BadFiles, Chain};
use crate::plan::{Plan, Planner};
use crate::present::{LAG, Listed};
use crate::replay::{ChainReplay, Damaged, ReplayedShard};
pub use crate::time::Moment;
use crate::time::format_ms;

pub struct Recovery<'a> {
    pub place: Place,
    pub codec: Codec,
    pub at: Option<Moment>,
    /// Selects one of the occurrences of a time that the clock has repeated.
    pub era: Option<u32>,
    /// Selects the last flush until `at`, and only the buckets that it has emptied.
    pub before_flush: bool,
    /// `None` for all.
    pub bucket: Option<&'a str>,
}

pub struct Recovered {
    /// It has a gap for each bucket that may differ from the state that was asked for.
    pub backup: StoredBackup,
    /// With `before_flush`, the time of the flush.
    pub time_ms: u64,
    /// `None` if the time alone selects the state.
    pub era: Option<u32>,
    /// The backup does not depend on these files.
    pub damage: Vec<String>,
    /// The only buckets that the backup describes. `None` if it describes the whole cluster.
    pub buckets: Option<BTreeSet<String>>,
    _directory: Staging,
}

struct Replayed {
    contents: Contents,
    time_ms: u64,
    era: Option<u32>,
    damage: Vec<String>,
    buckets: Option<BTreeSet<String>>,
}

impl Recovery<'_> {
    pub async fn run(&self) -> Result<Recovered, CliError> {
        let directory =
            Staging::begin(&env::temp_dir().join("backup"), ".kv-replay-").map_err(CliError::temporary_file)?;
        fs::create_dir(directory.content()).map_err(CliError::temporary_file)?;
        let scratch = directory.content().join("scratch");
        let path = directory.content().join("backup");

        let Replayed { contents, time_ms, era, damage, buckets } =
            Interrupt::listen()?.cancels(self.replay(&scratch)).await?;
        Destination::begin(Place::open(&path)?, Codec::default())?.write(contents).await?;
        fs::remove_dir_all(scratch).map_err(CliError::temporary_file)?;
        let mut backup = StoredBackup::open(&path, &Codec::default()).await?;
        // The temporary path means nothing to the user.
        backup.path = self.place.path.clone();
        Ok(Recovered { backup, time_ms, era, damage, buckets, _directory: directory })
    }

    /// A file that proves damaged is left out in the next attempt, in which another chain may cover the time.
    async fn replay(&self, scratch: &Path) -> Result<Replayed, CliError> {
        let mut bad = BadFiles::new();
        let listed = self.await_archiver().await?;
        let (mut era, mut at_ms) = self.resolve(&listed)?;
        let Listed { mut eras, present_ms } = listed;
        let engine = FjallEngine::open(scratch, &Settings::default());
        let engine: Arc<dyn Engine> = Arc::new(engine.map_err(|error| CliError::file(scratch, error))?);
        let mut replays = 0..;
        let mut reported = BTreeSet::new();
        loop {
            let damage = Vec::from_iter(eras.iter().flat_map(|era| era.index.damage.clone()));
            for damage in damage.iter().filter(|damage| reported.insert(String::clone(damage))) {
                note(format_args!("warning: the archive is damaged: {damage}"));
            }
            let planner = Planner { place: &self.place, eras: &eras, era, bucket: self.bucket, at_ms, present_ms };
            let Damaged(name) = 'attempt: {
                let planned = if self.before_flush { planner.before_flush().await? } else { Ok(planner.at_time()?) };
                let mut plan = match planned {
                    Ok(plan) => plan,
                    Err(damaged) => break 'attempt damaged,
                };
                for line in &plan.notes {
                    note(format_args!("note: {line}"));
                }
                // Damage must not silently make the latest time an earlier one.
                if !self.before_flush {
                    era = Some(plan.era.number);
                    at_ms = Some(plan.time_ms);
                }
                let Era { root, index, number, .. } = plan.era;
                let mut progress = Progress::of_bytes(None);
                let mut shards = vec![];
                for (&(chain, target), replay_number) in plan.shards.iter().zip(&mut replays) {
                    let replay = ChainReplay { root, index, bad: &bad, chain, target };
                    let replayed = replay.run(engine.clone(), replay_number, &mut progress).await;
                    match replayed.inspect_err(|_| progress.end())? {
                        Ok(shard) => shards.push((chain, shard)),
                        Err(damaged) => {
                            progress.end();
                            break 'attempt damaged;
                        }
                    }
                }
                progress.end();
                let contents = self.contents(&mut plan, shards, engine).await?;
                let era = planner.needs_era(plan.era, plan.time_ms).then_some(*number);
                return Ok(Replayed { contents, time_ms: plan.time_ms, era, damage, buckets: plan.buckets });
            };
            if !bad.insert(name.clone()) {
                return Err(self.place.error(format!("{name} of the archive is damaged")));
            }
            eras = self.list(&bad).await?.eras;
        }
    }

    /// The era and the time that the options fix.
    fn resolve(&self, listed: &Listed) -> Result<(Option<u32>, Option<u64>), CliError> {
        let last = listed.last();
        let end_ms = last.index.last_period().map_or(0, |period| period.end_ms);
        match (self.at, listed.present_ms) {
            (None | Some(Moment::Latest), _) => Ok((self.era, None)),
            (Some(Moment::Now), _) if self.before_flush => Ok((self.era, None)),
            (Some(Moment::Now), Some(present_ms)) => Ok((Some(last.number), Some(present_ms))),
            (Some(Moment::Now), None) => Err(self.place.error(format!(
                "now is outside the recovery window, because its archiver has stopped or cannot advance. {}; pass \
                 --at latest for that",
                last.window(self.bucket).describe_nearest(u64::MAX)
            ))),
            (Some(Moment::At(time_ms)), _) => Ok((self.era, Some(time_ms))),
            (Some(Moment::Ago(time_ms)), present_ms) => {
                let is_wrong = now_ms().abs_diff(end_ms) > LAG.as_millis() as u64;
                // Without an archiver, only a clock that is behind the archive is known to be wrong.
                if is_wrong && (present_ms.is_some() || now_ms() < end_ms) {
                    return Err(self.place.error(format!(
                        "this machine's clock shows {}, but the cluster's has reached {}; pass --at with a time by \
                         the cluster's clock",
                        format_ms(now_ms()),
                        format_ms(end_ms)
                    )));
                }
                Ok((self.era, Some(time_ms)))
            }
        }
    }

    async fn contents(
        &self,
        plan: &mut Plan<'_>,
        shards: Vec<(&Chain, ReplayedShard)>,
        engine: Arc<dyn Engine>,
    ) -> Result<Contents, CliError> {
        let Era { root, index, .. } = plan.era;
        let time_ms = plan.time_ms;
        let catalog = index.catalog_at(time_ms).ok_or_else(|| self.place.error("the archive has no catalog"))?;
        let mut manifest = Manifest { taken_ms: time_ms, ..catalog.manifest.clone() };
        let metadata = root.read_encoded(&catalog.metadata).await?;
        let metadata = metadata.and_then(|text| serde_json::from_slice::<Metadata>(&text).ok());
        let mut metadata = metadata.unwrap_or_else(|| {
            manifest.gaps.push(Gap::in_metadata(format!("{} is missing or damaged", catalog.metadata)));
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
            let directory = root.place.child(&chain.name);
            let engine = engine.clone();
            sources.push(Box::new(move |after| {
                let _open = &engine;
                source.read(after, false).map_err(|reason| directory.error(reason))
            }));
        }
        let is_whole = self.bucket.is_none() && !self.before_flush;
        let other_keys = if is_whole { self.add_ordinary(plan, &manifest).await? } else { None };
        if plan.may_be_flushall {
            self.add_flushed_databases(plan, &manifest).await?;
        }
        manifest.gaps.append(&mut plan.gaps);
        Ok(Contents { manifest, metadata, sources, other_keys })
    }
}
