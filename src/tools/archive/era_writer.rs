//! Runs a follower for each shard, and updates the catalog and the head, until the cluster's clock is set back.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_backup::codec::Codec;
use kv_backup::place::Place;
use kv_backup::records::update_place;
use kv_cli_runtime::CliError;
use kv_coordination::registry::{ArchiveWindow, BackupPlace, ClusterRecord};
use kv_transactions::state::SKEW_MS_MAX;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::catalog_writer::CatalogWriter;
use crate::clock::{ClockWatch, Reading, SetBackAt, Step};
use crate::era;
use crate::follower::follow;
use crate::format::{Confirmation, DIRECTORY, Directory, HEAD_REQUEST, Head, SetBack, ShardName};
use crate::head_writer::HeadWriter;
use crate::index::{BadFiles, Index};
use crate::session::{FailureLog, Session, Settings};
use crate::source::Source;
use crate::time::format_ms;

/// For finding out that files of the archive are gone.
const LISTING_INTERVAL: Duration = Duration::from_secs(3600);

/// What all eras of a run share.
#[derive(Clone)]
pub struct Parts {
    pub settings: Rc<Settings>,
    pub source: Rc<Source>,
    pub place: Place,
    pub codec: Codec,
    pub cluster: ClusterRecord,
}

pub struct EraWriter {
    parts: Parts,
    number: u32,
    session: Session,
    catalogs: CatalogWriter,
    heads: Mutex<HeadWriter>,
    shards_changed: Notify,
    listing_due: Notify,
    stored_window: watch::Sender<Option<ArchiveWindow>>,
    /// It also has the idle time since the last head, which a reader gets on request.
    window: Cell<Option<ArchiveWindow>>,
}

/// Also asks the nodes to keep their logs.
pub async fn read_clock(parts: &Parts, patience: Option<Duration>) -> Result<Reading, CliError> {
    let sent = Instant::now();
    let ms = parts.source.keep_logs(parts.settings.log_bytes, patience).await?;
    Ok(Reading { ms, sent, received: Instant::now() })
}

impl EraWriter {
    fn new(parts: &Parts, number: u32, index: Index, set_back: Option<SetBack>, reading: Reading) -> EraWriter {
        let root = Directory::of_era(&parts.place, &parts.codec, number);
        EraWriter {
            parts: parts.clone(),
            number,
            heads: HeadWriter::new(Vec::from_iter(index.heads.keys().cloned())).into(),
            session: Session::new(parts.settings.clone(), root, parts.source.clone(), index, ClockWatch::new(reading)),
            catalogs: CatalogWriter::new(parts.cluster.clone(), set_back),
            shards_changed: Notify::new(),
            listing_due: Notify::new(),
            stored_window: watch::Sender::new(None),
            window: Cell::new(None),
        }
    }

    pub async fn resume(parts: &Parts, number: u32, index: Index, reading: Reading) -> Result<EraWriter, CliError> {
        // The earlier heads can be deleted once their confirmations are stored elsewhere.
        for confirmation in index.heads.values().flat_map(|head| &head.chains) {
            Directory::of_era(&parts.place, &parts.codec, number).write_end(confirmation).await?;
        }
        for damage in &index.damage {
            (parts.settings.log)(format!("warning: the archive is damaged: {damage}"));
        }
        let set_back = index.set_back();
        Ok(EraWriter::new(parts, number, index, set_back, reading))
    }

    pub fn after_set_back(parts: &Parts, number: u32, set_back: SetBack, reading: Reading) -> EraWriter {
        (parts.settings.log)(format!(
            "warning: the cluster's clock was set back, and shows {}; beginning era {number} with new bases",
            format_ms(reading.ms)
        ));
        EraWriter::new(parts, number, Index::default(), Some(set_back), reading)
    }

    /// Writes the first catalog and head, which each round does too.
    pub async fn begin(&self) -> Result<(), CliError> {
        self.catalogs.update(&self.session).await?;
        self.write_head().await
    }

    /// Returns the writer of the next era.
    pub async fn run(&self) -> Result<EraWriter, CliError> {
        let set_back = tokio::select! {
            biased;
            result = self.run_rounds() => result?,
            never = self.run_followers() => never,
            never = self.run_listings() => never,
        };
        Ok(EraWriter::after_set_back(&self.parts, self.number + 1, set_back, self.session.clock.last()))
    }

    pub fn now_ms(&self) -> u64 {
        let reading = self.session.clock.last();
        reading.ms + reading.received.elapsed().as_millis() as u64
    }

    pub fn stored_window(&self) -> Option<ArchiveWindow> {
        *self.stored_window.borrow()
    }

    /// Waits until the stored files have every write that was acknowledged before the call.
    pub async fn await_current(&self) -> bool {
        let session = &self.session;
        let Ok(reading) = read_clock(&self.parts, None).await else { return false };
        // The times of a chain stand still while the clock is slightly behind them.
        let wanted_ms = self.open_chains().iter().map(|chain| chain.end_ms).fold(reading.ms, u64::max);
        self.heads.lock().await.request(session);
        let has_reached = |window: &Option<ArchiveWindow>| window.is_some_and(|window| window.until_ms >= wanted_ms);
        self.stored_window.subscribe().wait_for(has_reached).await.is_ok()
    }

    async fn run_rounds(&self) -> Result<SetBack, CliError> {
        let session = &self.session;
        let mut catalog_failures = FailureLog::new("archive the buckets and the metadata".into());
        let mut head_failures = FailureLog::new("extend the window".into());
        let mut record_failures = FailureLog::new("report the window to the cluster".into());
        let mut ending = None;
        loop {
            let update = async {
                match ending {
                    None => self.update_cluster().await,
                    Some(_) => self.catalogs.update(session).await.map(|()| None),
                }
            };
            // The followers write their segments meanwhile.
            let (updated, ()) = tokio::join!(update, sleep(session.settings.interval / 3));
            if session.source.has_other_cluster.get() {
                let reason = "the servers now belong to another cluster; give that one another place";
                return Err(self.parts.place.error(reason));
            }
            ending = ending.or(catalog_failures.record(session, updated).flatten());
            // Only this era's catalogs record where the previous era ended. Without a catalog, a reader would not
            // know which times the clock has shown twice.
            let has_catalog = self.catalogs.period().is_some();
            if let Some(set_back) = ending.filter(|_| has_catalog) {
                // The stored head may lack the idle time before the step.
                self.heads.lock().await.request(session);
                head_failures.record(session, self.write_head().await);
                return Ok(set_back);
            }
            head_failures.record(session, self.write_head().await);
            record_failures.record(session, self.report_window().await);
            if let Some(error) = session.fatal_error.take() {
                return Err(error);
            }
            session.next_round().await;
        }
    }

    /// Returns what ends the era.
    async fn update_cluster(&self) -> Result<Option<SetBack>, CliError> {
        let source = &self.session.source;
        match self.session.clock.observe(read_clock(&self.parts, None).await?) {
            Step::None => {}
            Step::Forward(skipped) => self.catalogs.note_skipped(skipped),
            Step::Back(set_back) => return Ok(Some(set_back)),
        }
        // The shards go on while the coordination service is unavailable.
        let updated = self.catalogs.update(&self.session).await;
        source.update_routes().await?;
        let buckets = self.catalogs.transactional_buckets();
        let shards = Vec::from_iter(buckets.iter().flat_map(|name| source.shards_of(name)));
        if self.session.shards.replace(shards.clone()) != shards {
            self.shards_changed.notify_one();
        }
        updated.map(|()| None)
    }

    async fn run_followers<T>(&self) -> T {
        let mut followers = FuturesUnordered::new();
        let mut followed: Vec<ShardName> = vec![];
        loop {
            for shard in self.session.shards.borrow().iter() {
                if !followed.contains(shard) {
                    let shard = followed.push_mut(shard.clone()).clone();
                    followers.push(async move {
                        follow(&self.session, &shard).await;
                        shard
                    });
                }
            }
            tokio::select! {
                biased;
                () = self.shards_changed.notified() => {}
                Some(ended) = followers.next() => followed.retain(|shard| *shard != ended),
            }
        }
    }

    fn open_chains(&self) -> Vec<Confirmation> {
        let index = self.session.index.borrow();
        let open = self.session.open_chains.borrow();
        index.chains.iter().filter(|chain| open.contains(&chain.name)).map(|chain| chain.confirmation()).collect()
    }

    async fn write_head(&self) -> Result<(), CliError> {
        let session = &self.session;
        let Some(catalog) = self.catalogs.period() else { return Ok(()) };
        let mut heads = self.heads.lock().await;
        if heads.is_lost(session).await? {
            self.listing_due.notify_one();
        }
        let archive = self.parts.place.child(DIRECTORY);
        // The file may belong to another user, and be unreadable.
        if !matches!(archive.read(HEAD_REQUEST, None).await, Ok(None)) {
            heads.request(session);
            // After a failure, the next round finds it again.
            _ = archive.delete(HEAD_REQUEST).await;
        }

        let head = Head { catalog, chains: self.open_chains() };
        session.index.borrow_mut().heads = [(String::new(), head.clone())].into();
        let period = session.index.borrow().window().periods().last().cloned();
        let window = period.map(|period| ArchiveWindow { from_ms: Some(period.start), until_ms: period.end - 1 });
        let is_stored = heads.update(session, head, window.map(|window| window.until_ms)).await?;
        let Some(window @ ArchiveWindow { from_ms: Some(from_ms), .. }) = window else { return Ok(()) };
        if is_stored {
            self.stored_window.send_replace(Some(window));
        }
        if self.window.replace(Some(window)).is_none_or(|earlier| earlier.from_ms < window.from_ms) {
            session.log(format!("the archive has every moment since {}", format_ms(from_ms)));
        }
        Ok(())
    }

    async fn report_window(&self) -> Result<(), CliError> {
        let now_ms = self.session.clock.last().ms;
        let change = |record: &mut BackupPlace| {
            let earlier = record.archive.filter(|earlier| earlier.until_ms <= now_ms + SKEW_MS_MAX);
            // The age of an archive must grow even if it never gets a window.
            let attempt = ArchiveWindow { from_ms: None, until_ms: now_ms };
            record.archive = self.window.get().or(earlier).or(Some(attempt));
        };
        update_place(&self.session.source.client, &self.parts.place, now_ms, change).await
    }

    async fn run_listings<T>(&self) -> T {
        let mut failures = FailureLog::new("list the archive".into());
        loop {
            _ = timeout(LISTING_INTERVAL, self.listing_due.notified()).await;
            failures.record(&self.session, self.compare_listing().await);
        }
    }

    /// Forgets what the place no longer has. A shard whose chain is affected gets a new base.
    pub async fn compare_listing(&self) -> Result<(), CliError> {
        let session = &self.session;
        // What this run adds during the listing may be missing from it.
        let confirmed = Vec::from_iter(session.index.borrow().chains.iter().map(|chain| chain.confirmation()));
        let newest_catalog_ms = session.index.borrow().last_period().map_or(0, |period| period.taken_ms);
        let listed = Index::list(&session.root, &BadFiles::new()).await?;

        // Readers take the last era for the current one, and another archiver may have begun it.
        if era::numbers(&self.parts.place, &self.parts.codec).await?.last() > Some(&self.number) {
            session.clock.report(SetBackAt::After(Instant::now()));
        }

        let index = &mut *session.index.borrow_mut();
        index.catalogs.retain(|taken_ms, _| *taken_ms > newest_catalog_ms || listed.catalogs.contains_key(taken_ms));
        for confirmed in confirmed {
            let stored = listed.chains.iter().find(|chain| chain.name == confirmed.chain);
            if stored.is_none_or(|stored| stored.batch < confirmed.batch) {
                session.open_chains.borrow_mut().remove(&confirmed.chain);
                index.chains.retain(|chain| chain.name != confirmed.chain);
                index.chains.splice(..0, stored.cloned());
            }
        }
        for damage in listed.damage.iter().filter(|damage| !index.damage.contains(damage)) {
            session.log(format!("warning: the archive is damaged: {damage}"));
        }
        index.damage = listed.damage;
        Ok(())
    }
}
