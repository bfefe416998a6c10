//! Steps all clocks under an archiver, while one client writes to two databases and flushes them.
//!
//! The client waits for each reply, so the history is a sequence of known states. A restore to `latest`, to a time, or
//! before the last flush must give the right one or be refused. At the end, with a steady clock, none may be refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv::client::Client;
use kv_archive::era::Era;
use kv_archive::index::BadFiles;
use kv_archive::plan::{Plan, Planner};
use kv_archive::pruning::prune;
use kv_archive::recovery::{Moment, Recovery};
use kv_archive::replay::{ChainReplay, Damaged};
use kv_backup::codec::Codec;
use kv_cli_runtime::Progress;
use kv_core::id::NodeId;
use kv_node::groups::BackupSource;
use kv_storage::memory::MemoryDisk;
use kv_wire::tree::TreeRequest;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::archive::Archive;
use super::databases::send_until_answered;
use super::rewind;
use crate::machine::Machine;
use crate::recorder::Recorder;
use crate::run::EPOCH;

/// With their numbers of shards.
const DATABASES: [(u32, u32); 2] = [(13, 1), (14, 2)];
const STEPS: usize = 8;
/// Longer than a write takes, so that a time between two writes has only one state.
const PAUSE: Duration = Duration::from_millis(300);
/// Until all nodes have accepted a step of the clocks, and longer than two flushes must be apart.
const SETTLE: Duration = Duration::from_secs(3);
/// Voters that still distrust all their links after the faults defer an election by 6 seconds, but only once.
const SLOW_ELECTION: Duration = Duration::from_secs(7);
const SETUP_ATTEMPTS: usize = 100;

const RIGHT: &str = "undo: right results";
const REFUSED: &str = "undo: refusals";
const ERAS: &str = "undo: later eras";

pub fn labels() -> impl Iterator<Item = String> {
    [RIGHT, REFUSED, ERAS].into_iter().map(String::from).chain(rewind::labels())
}

/// The keys of each bucket.
type State = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    Plain,
    /// The clock is set back again before the archiver has stored anything of a new era.
    RapidSteps,
    /// The archiver misses some steps.
    Outages,
}

impl Variant {
    fn of(seed: u64) -> Variant {
        [Variant::Plain, Variant::RapidSteps, Variant::Outages][(seed % 3) as usize]
    }
}

struct History<'a> {
    nodes: &'a [NodeId],
    machines: &'a [Arc<Machine>],
    recorder: &'a Recorder,
    archive: &'a Archive,
    rng: StdRng,
    offset_ms: i64,
    stepped_at: Instant,
    writes: u32,
    state: State,
    /// Of the buckets that the last flush has emptied.
    before_flush: Option<State>,
    /// Times that the clock has shown, each with the state of that moment.
    moments: Vec<(u64, State)>,
}

pub async fn run(
    client: &Client,
    nodes: &[NodeId],
    machines: &[Arc<Machine>],
    recorder: &Arc<Recorder>,
    seed: u64,
) -> Result<(), String> {
    recorder.close();
    create_databases(client, nodes).await?;
    rewind::run(client, recorder, seed).await.map_err(|error| format!("a rewind has failed: {error}"))?;
    // This also empties the databases of the other workloads.
    send_until_answered(nodes, 0, "FLUSHALL").await?;
    let archive = &Archive::new(seed, false, recorder.clone());
    let mut history = History {
        nodes,
        machines,
        recorder,
        archive,
        rng: StdRng::seed_from_u64(seed ^ 0x756e_646f),
        offset_ms: 0,
        stepped_at: Instant::now(),
        writes: 0,
        state: DATABASES.iter().map(|(database, _)| (bucket(*database), BTreeSet::new())).collect(),
        before_flush: None,
        moments: vec![],
    };
    history.set_clocks(0);
    sleep(SETTLE).await;
    let is_running = watch::Sender::new(true);
    let archiver = async {
        let mut is_running = is_running.subscribe();
        for run in 0.. {
            tokio::select! {
                biased;
                _ = is_running.wait_for(|is_running| !is_running) => {}
                () = archive.archive(client, 1 << 20, run << 16) => {}
            }
            _ = is_running.wait_for(|is_running| *is_running).await;
        }
    };
    tokio::select! {
        biased;
        result = history.play(&is_running, Variant::of(seed)) => result,
        () = archiver => unreachable!("the archiver runs for ever"),
    }
}

fn bucket(database: u32) -> String {
    format!("db{database}")
}

async fn create_databases(client: &Client, nodes: &[NodeId]) -> Result<(), String> {
    for (database, shards) in DATABASES {
        let properties = vec![("transactions".into(), "true".into()), ("shards".into(), shards.to_string())];
        let request = TreeRequest::SetBucket { bucket: bucket(database), properties };
        let mut attempts = 0..SETUP_ATTEMPTS;
        while let Err(error) = client.tree(request.clone()).await {
            attempts.next().ok_or(format!("the healthy cluster does not create database {database}: {error}"))?;
            sleep(PAUSE).await;
        }
    }
    sleep(SETTLE).await;
    for (database, _) in DATABASES {
        let answer = timeout(SLOW_ELECTION, send_until_answered(nodes, database, "DBSIZE")).await;
        answer.map_err(|_| format!("the healthy cluster elects no leader for database {database}"))??;
    }
    Ok(())
}

impl History<'_> {
    async fn play(&mut self, is_running: &watch::Sender<bool>, variant: Variant) -> Result<(), String> {
        let has_outages = variant == Variant::Outages;
        // Each run begins with a time that the clock shows twice, and an end of the log that is not the highest time.
        self.write().await?;
        sleep(3 * SETTLE).await;
        self.set_clocks(-3 * SETTLE.as_millis() as i64);
        sleep(SETTLE).await;
        self.write().await?;
        self.check_end().await?;
        if variant == Variant::RapidSteps {
            self.step_back_rapidly().await;
        }
        for _ in 0..STEPS {
            let is_all = self.rng.random();
            match self.rng.random_range(0..6) {
                0 | 1 => self.write().await?,
                2 => self.flush(is_all).await?,
                3 if has_outages => {
                    is_running.send_replace(false);
                    self.step_clocks().await;
                    self.flush(is_all).await?;
                    is_running.send_replace(true);
                }
                3 | 4 => self.step_clocks().await,
                _ => drop(self.check_end().await?),
            }
        }
        sleep(2 * SETTLE).await;
        self.flush(true).await?;
        self.write().await?;
        if let Some(refusal) = self.check_end().await? {
            return Err(format!("with a steady clock, a restore is refused: {refusal}"));
        }
        // A step that no archiver sees, and that no write follows in time, leaves no trace.
        if !has_outages {
            self.check_moments().await?;
        }
        self.check_pruning().await
    }

    fn set_clocks(&mut self, offset_ms: i64) {
        self.offset_ms = offset_ms;
        self.stepped_at = Instant::now();
        self.machines.iter().for_each(|machine| machine.set_clock_unrecorded(offset_ms));
    }

    async fn step_clocks(&mut self) {
        let step_ms_max = *[8000, 30_000, 600_000].choose(&mut self.rng).unwrap();
        let step_ms = self.rng.random_range(4000..step_ms_max);
        let offsets_ms = [0, self.offset_ms + step_ms, self.offset_ms - step_ms];
        let offset_ms = *offsets_ms.choose(&mut self.rng).unwrap();
        self.set_clocks(offset_ms);
        sleep(*[PAUSE, SETTLE, SETTLE].choose(&mut self.rng).unwrap()).await;
    }

    async fn step_back_rapidly(&mut self) {
        for _ in 0..12 {
            self.set_clocks(self.offset_ms - 4000);
            sleep(PAUSE / 2).await;
        }
        sleep(SETTLE).await;
    }

    /// Adds keys to all shards.
    async fn write(&mut self) -> Result<(), String> {
        for (database, _) in DATABASES {
            let keys = Vec::from_iter((0..4).map(|index| format!("key-{}-{index}", self.writes)));
            let lines = Vec::from_iter(keys.iter().map(|key| format!("SET {key} 1")));
            send_until_answered(self.nodes, database, &lines.join(";")).await?;
            self.state.entry(bucket(database)).or_default().extend(keys);
        }
        self.writes += 1;
        sleep(PAUSE).await;
        if self.stepped_at.elapsed() > SETTLE {
            let now_ms = EPOCH.as_millis() as u64 + self.recorder.now() / 1000;
            self.moments.push((now_ms.saturating_add_signed(self.offset_ms), self.state.clone()));
        }
        sleep(PAUSE).await;
        Ok(())
    }

    async fn flush(&mut self, is_all: bool) -> Result<(), String> {
        self.write().await?;
        let (database, _) = *DATABASES.choose(&mut self.rng).unwrap();
        send_until_answered(self.nodes, database, if is_all { "FLUSHALL" } else { "FLUSHDB" }).await?;
        let flushed = self.state.iter_mut().filter(|(name, _)| is_all || **name == bucket(database));
        self.before_flush = Some(flushed.map(|(name, keys)| (name.clone(), std::mem::take(keys))).collect());
        Ok(())
    }

    fn recovery(&self) -> Recovery<'static> {
        let place = self.archive.place();
        Recovery { place, codec: Codec::inline(), at: Some(Moment::Now), era: None, before_flush: false, bucket: None }
    }

    /// Checks `latest` and the last flush, once the archiver has caught up. Returns a refusal.
    async fn check_end(&self) -> Result<Option<String>, String> {
        let recovery = self.recovery();
        let listed = recovery.await_archiver().await.map_err(|error| error.to_string())?;
        let present_ms = listed.present_ms;
        let planner =
            Planner { place: &recovery.place, eras: &listed.eras, era: None, bucket: None, at_ms: None, present_ms };
        let mut refusal = None;
        if present_ms.is_some() && listed.last().window(None).latest() >= present_ms {
            let latest = self.replay(planner.at_time().map_err(|error| error.to_string())).await?;
            refusal = self.judge("latest", latest, &self.state)?;
        }
        if let Some(expected) = &self.before_flush {
            let plan = match planner.before_flush().await {
                Ok(Ok(plan)) => Ok(plan),
                Ok(Err(Damaged(name))) => return Err(format!("{name} is damaged")),
                Err(refusal) => Err(refusal.to_string()),
            };
            refusal = refusal.or(self.judge("the state before the last flush", self.replay(plan).await?, expected)?);
        }
        Ok(refusal)
    }

    async fn check_moments(&self) -> Result<(), String> {
        let recovery = self.recovery();
        let listed = recovery.await_archiver().await.map_err(|error| error.to_string())?;
        listed.eras.iter().skip(1).for_each(|_| self.recorder.count(ERAS));
        for (time_ms, state) in &self.moments {
            let at_ms = Some(*time_ms);
            let planner = Planner {
                place: &recovery.place,
                eras: &listed.eras,
                era: None,
                bucket: None,
                at_ms,
                present_ms: None,
            };
            let result = self.replay(planner.at_time().map_err(|error| error.to_string())).await?;
            self.judge(&format!("the state of {time_ms}"), result, state)?;
        }
        Ok(())
    }

    /// Pruning must leave the earlier eras until the last one reaches back to the horizon, and never harm that one.
    async fn check_pruning(&self) -> Result<(), String> {
        let Recovery { place, codec, .. } = self.recovery();
        let list = async || Era::list(&place, &codec, &BadFiles::new()).await.map_err(|error| error.to_string());
        let eras = list().await?;
        let window = eras[eras.len() - 1].window(None);
        let start_ms = window.periods().first().ok_or("the last era has no window")?.start;
        let end_ms = window.latest().unwrap_or(start_ms);
        for (horizon_ms, wanted) in [(start_ms - 1, eras.len().min(2)..=eras.len()), (end_ms, 1..=1)] {
            prune(&place, &codec, horizon_ms).await.map_err(|error| error.to_string())?;
            let left = list().await?.len();
            if !wanted.contains(&left) {
                return Err(format!("pruning until {horizon_ms} has left {left} of {} eras", eras.len()));
            }
        }
        let recovery = self.recovery();
        let eras = &recovery.await_archiver().await.map_err(|error| error.to_string())?.eras;
        let planner = Planner { place: &place, eras, era: None, bucket: None, at_ms: None, present_ms: None };
        let latest = self.replay(planner.at_time().map_err(|error| error.to_string())).await?;
        self.judge("latest after pruning", latest, &self.state)?.map_or(Ok(()), Err)
    }

    /// Returns a refusal.
    fn judge(&self, what: &str, result: Result<State, String>, expected: &State) -> Result<Option<String>, String> {
        log::info!("undo: {what} is {result:?}");
        self.recorder.count(if result.is_ok() { RIGHT } else { REFUSED });
        match result {
            Ok(state) if state != *expected => Err(format!("{what} is {state:?}, and not {expected:?}")),
            result => Ok(result.err()),
        }
    }

    /// The inner error is a refusal.
    async fn replay(&self, plan: Result<Plan<'_>, String>) -> Result<Result<State, String>, String> {
        let plan = match plan {
            Ok(plan) if plan.gaps.is_empty() => plan,
            Ok(plan) => return Ok(Err(plan.gaps[0].to_string())),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let mut state = State::new();
        for &(chain, target) in &plan.shards {
            let bucket = &chain.manifest.shard.bucket;
            if !self.state.contains_key(bucket) {
                continue;
            }
            let bad = &BadFiles::new();
            let replay = ChainReplay { root: &plan.era.root, index: &plan.era.index, bad, chain, target };
            let shard = match replay.run(Arc::new(MemoryDisk::new().open()), 0, &mut Progress::hidden()).await {
                Ok(replayed) => replayed.map_err(|Damaged(name)| format!("{name} is damaged"))?,
                Err(refusal) => return Ok(Err(refusal.to_string())),
            };
            let source = shard.into_source(bucket.clone().into(), chain.manifest.start.group, 1);
            let keys = state.entry(bucket.clone()).or_default();
            let mut next = Some(None);
            while let Some(after) = next {
                let page = source.read(after, false)?;
                keys.extend(page.objects.iter().map(|(key, _)| String::from_utf8_lossy(&key.name).into_owned()));
                next = page.next.map(Some);
            }
        }
        Ok(Ok(state))
    }
}

#[test]
fn a_clock_that_is_set_back_rapidly_gives_no_wrong_state() {
    let seed = 1;
    assert!(Variant::of(seed) == Variant::RapidSteps);
    let report = crate::run::run(crate::plan::Plan::undo(seed));
    assert!(report.passes(), "{:?}", report.trouble);
}
