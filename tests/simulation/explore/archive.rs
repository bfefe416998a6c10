//! Runs the real archiver during the faults, kills it now and then, and gives it a place that has outages.
//!
//! Afterwards its window must reach the present. It must have only batches that some replica has applied, and a replay
//! to any time in a window must give the state that the shard had then. A replay verifies the keys and values against
//! the digest that names that state.

use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kv::client::Client;
use kv_archive::archiver::{Archiver, Settings};
use kv_archive::era::Era;
use kv_archive::format::{Directory, Segment};
use kv_archive::index::{BadFiles, Chain, ChainListing, Index};
use kv_archive::replay::{ChainReplay, Damaged, Target};
use kv_backup::codec::Codec;
use kv_backup::memory::MemoryStore;
use kv_backup::place::Place;
use kv_backup::store::{Listing, Store, StoreFuture};
use kv_cli_runtime::Progress;
use kv_node::groups::BackupSource;
use kv_storage::memory::MemoryDisk;
use kv_test_support::lock::lock;
use kv_wire::history::Position;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::recorder::{AppliedBatch, Recorder};
use crate::run::EPOCH;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const REPLAYS_PER_BUCKET: usize = 4;
/// A follower can apply a batch before its leader does.
const APPLY_DELAY_MS_MAX: u64 = 200;

const GAPS: &str = "archive: gaps";
const BASES: &str = "archive: bases";
const REPLAYS: &str = "archive: replayed shards";
const REFUSALS: &str = "archive: refused times";

pub fn labels() -> impl Iterator<Item = String> {
    [GAPS, BASES, REPLAYS, REFUSALS].into_iter().map(String::from)
}

/// During an outage, a write fails before or after it has taken effect.
struct UnreliableStore {
    files: MemoryStore,
    outage: Mutex<(Option<Instant>, StdRng)>,
}

impl Store for UnreliableStore {
    fn read(&self, path: PathBuf, range: Option<Range<u64>>) -> StoreFuture<'_, Bytes> {
        self.files.read(path, range)
    }

    fn write(&self, path: PathBuf, content: Bytes) -> StoreFuture<'_, ()> {
        let (until, rng) = &mut *lock(&self.outage);
        let has_failed = until.is_some_and(|until| Instant::now() < until);
        let is_stored = !has_failed || rng.random();
        let latency = Duration::from_millis(rng.random_range(0..80));
        Box::pin(async move {
            sleep(latency).await;
            match self.files.read(path.clone(), None).await {
                Ok(stored) => assert_eq!(stored, content, "{} was changed", path.display()),
                Err(_) if is_stored => self.files.write(path, content).await?,
                Err(_) => {}
            }
            if has_failed { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
        })
    }

    fn list(&self, path: PathBuf) -> StoreFuture<'_, Listing> {
        self.files.list(path)
    }

    fn delete(&self, path: PathBuf) -> StoreFuture<'_, ()> {
        self.files.delete(path)
    }
}

pub struct Archive {
    seed: u64,
    /// Whether a shard may lose batches that it has applied.
    is_destructive: bool,
    recorder: Arc<Recorder>,
    store: Arc<UnreliableStore>,
    faults_end: Notify,
    last_line: std::rc::Rc<RefCell<String>>,
}

impl Archive {
    pub fn new(seed: u64, is_destructive: bool, recorder: Arc<Recorder>) -> Archive {
        let outage = Mutex::new((None, StdRng::seed_from_u64(seed)));
        let store = Arc::new(UnreliableStore { files: MemoryStore::default(), outage });
        Archive { seed, is_destructive, recorder, store, faults_end: Notify::new(), last_line: Default::default() }
    }

    pub fn place(&self) -> Place {
        Place { store: self.store.clone(), path: "memory".into() }
    }

    /// Never returns.
    pub async fn run(&self, client: Client) {
        let rng = &mut StdRng::seed_from_u64(self.seed ^ 0x6172_6368);
        let log_bytes = *[1, 2 << 10, 1 << 20].choose(rng).unwrap();
        let with_faults = async {
            loop {
                let lifetime = Duration::from_millis(rng.random_range(1000..6000));
                let outage = Duration::from_millis(rng.random_range(0..2000));
                let begin_outage = async {
                    sleep(lifetime / 2).await;
                    lock(&self.store.outage).0 = Some(Instant::now() + outage);
                };
                _ = tokio::join!(timeout(lifetime, self.archive(&client, log_bytes, rng.random())), begin_outage);
                sleep(Duration::from_millis(*[0, 500, 4000].choose(rng).unwrap())).await;
            }
        };
        tokio::select! {
            biased;
            () = self.faults_end.notified() => lock(&self.store.outage).0 = None,
            () = with_faults => {}
        }
        self.archive(&client, log_bytes, 0).await;
    }

    /// Never returns.
    pub async fn archive(&self, client: &Client, log_bytes: u64, mut run: u32) {
        loop {
            let recorder = self.recorder.clone();
            let last_line = self.last_line.clone();
            let log = move |line: String| {
                log::info!("archiver: {line}");
                if line.contains("has a gap") {
                    recorder.count(GAPS);
                }
                last_line.replace(line);
            };
            let interval = Duration::from_millis(450);
            let settings =
                Settings { interval, log_bytes, base_bytes_min: 400 << 10, is_full: false, run, log: Box::new(log) };
            let result = match Archiver::start(client.clone(), self.place(), Codec::inline(), settings).await {
                Ok(archiver) => archiver.run(std::future::pending()).await.map(drop),
                Err(error) => Err(error),
            };
            self.last_line.replace(format!("{result:?}"));
            sleep(interval).await;
            run = run.wrapping_add(1);
        }
    }

    /// Call it when the cluster is healthy.
    pub async fn finish(&self) -> Result<(), String> {
        self.faults_end.notify_one();
        let now_ms = EPOCH.as_millis() as u64 + self.recorder.now() / 1000;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT + Duration::from_millis(self.recorder.clock_skew_ms_max());
        let eras = loop {
            let eras = Era::list(&self.place(), &Codec::inline(), &BadFiles::new()).await;
            let eras = eras.map_err(|error| error.to_string())?;
            if eras.last().is_some_and(|era| era.index.window().latest() >= Some(now_ms)) {
                break eras;
            } else if Instant::now() > deadline {
                // The only replica of a shard stays damaged until an operator rescues it, and cannot give a base.
                if self.is_destructive && self.last_line.borrow().contains("has no healthy replica") {
                    break eras;
                }
                return Err(format!("the archive does not reach the present: {}", self.last_line.borrow()));
            }
            sleep(Duration::from_millis(500)).await;
        };
        for Era { root, index, .. } in &eras {
            self.check_era(root, index).await?;
        }
        Ok(())
    }

    async fn check_era(&self, root: &Directory, index: &Index) -> Result<(), String> {
        if let Some(damage) = index.damage.first() {
            return Err(format!("the archive is damaged: {damage}"));
        }
        for chain in &index.chains {
            self.recorder.count(BASES);
            self.check_committed(root, index, chain).await?;
        }
        let rng = &mut StdRng::seed_from_u64(self.seed);
        for bucket in index.buckets() {
            let window = index.window_of(bucket);
            // Most of a window can be the quiet time after the workloads.
            let busy_until_ms = self.recorder.last_batch_ms();
            let random = window.periods().iter().cycle().take(REPLAYS_PER_BUCKET.max(window.periods().len()));
            let random = random
                .map(|period| rng.random_range(period.start..period.end.min(busy_until_ms).max(period.start + 1)));
            for time_ms in Vec::from_iter(random.chain(window.periods().iter().map(|period| period.end - 1))) {
                for chain in index.chains_at(bucket, time_ms).ok_or("a time in the window has no chains")? {
                    let checked = self.check_replay(root, index, chain, time_ms).await;
                    checked
                        .map_err(|reason| format!("the archive of {} at {time_ms} {reason}", chain.manifest.shard))?;
                }
            }
        }
        Ok(())
    }

    /// `Ok(None)` before the first batch.
    fn applied(&self, group: u64, at: Position) -> Result<Option<AppliedBatch>, String> {
        let found = self.recorder.applied_batches(group, at.batch);
        match found.into_iter().find(|batch| (batch.term, batch.digest) == (at.term, at.digest)) {
            None if at.batch > 0 => {
                Err(format!("has batch {} of term {}, which no replica has applied", at.batch, at.term))
            }
            found => Ok(found),
        }
    }

    async fn check_committed(&self, root: &Directory, index: &Index, chain: &Chain) -> Result<(), String> {
        let listing = ChainListing::read(root, &chain.name, &index.heads, &BadFiles::new()).await.unwrap();
        for file in listing.segments {
            let Segment { end, .. } = root.child(&chain.name).read_packed(&file.name).await.unwrap().unwrap();
            self.applied(end.group, end)
                .map_err(|reason| format!("the archive of {} {reason}", chain.manifest.shard))?;
        }
        Ok(())
    }

    async fn check_replay(&self, root: &Directory, index: &Index, chain: &Chain, time_ms: u64) -> Result<(), String> {
        let replay = ChainReplay { root, index, bad: &BadFiles::new(), chain, target: Target::Time(time_ms) };
        let replayed = replay.run(Arc::new(MemoryDisk::new().open()), 0, &mut Progress::hidden()).await;
        if replayed.as_ref().is_err_and(|error| error.to_string().contains("shown that time twice")) {
            self.recorder.count(REFUSALS);
            return Ok(());
        }
        let shard = replayed.unwrap().map_err(|Damaged(name)| format!("cannot be replayed, because of {name}"))?;
        self.recorder.count(REPLAYS);
        let group = chain.manifest.start.group;
        let position = shard.position();
        // The last batch of a base may have the time of a clock that was ahead.
        let is_late = |last: &AppliedBatch| last.time_ms > time_ms && position.batch > chain.manifest.start.batch;
        if let Some(last) = self.applied(group, position)?.filter(is_late) {
            return Err(format!("has batch {}, whose time is {}", position.batch, last.time_ms));
        }
        let margin_ms = self.recorder.clock_skew_ms_max() + APPLY_DELAY_MS_MAX;
        let is_missed = |next: &AppliedBatch| next.time_ms <= time_ms && next.applied_ms + margin_ms <= time_ms;
        if !self.is_destructive && self.recorder.applied_batches(group, position.batch + 1).iter().any(is_missed) {
            return Err(format!("lacks batch {}, which was applied before", position.batch + 1));
        }
        // The digest covers the pages only through their hashes.
        let source = shard.into_source(chain.manifest.shard.bucket.clone().into(), group, 1);
        let mut next = source.read(None, false)?.next;
        while next.is_some() {
            next = source.read(next, false)?.next;
        }
        Ok(())
    }
}
