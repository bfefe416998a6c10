//! Runs a follower for each shard, updates the catalog, and writes the head.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_admin::Tree;
use kv_backup::codec::Codec;
use kv_backup::place::Place;
use kv_backup::records::update_place;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_coordination::registry::{ArchiveWindow, BackupPlace, CLUSTER, ClusterRecord};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::catalog_writer::CatalogWriter;
use crate::follower::follow;
use crate::format::{DIRECTORY, Directory, HEAD, Head, ShardName};
use crate::index::{BadFiles, Index};
use crate::pruning;
pub use crate::session::Settings;
use crate::session::{FailureLog, Session};
use crate::source::Source;
use crate::time::format_ms;

/// For finding out that files of the archive are gone.
const LISTING_INTERVAL: Duration = Duration::from_secs(3600);
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// A process has ten seconds to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

pub struct Archiver {
    session: Session,
    place: Place,
    catalogs: CatalogWriter,
    /// The head of this run, and those that it replaces.
    heads: RefCell<Vec<String>>,
    /// The latest reading of the nodes' clocks.
    now_ms: Cell<u64>,
    shards_changed: Notify,
    /// The place has lost the head, and so perhaps other files.
    listing_due: Notify,
    /// The window as the stored files have it.
    window: watch::Sender<Option<ArchiveWindow>>,
}

impl Archiver {
    /// Fails unless the cluster and the place work, and belong together.
    pub async fn start(client: Client, place: Place, codec: Codec, settings: Settings) -> Result<Archiver, CliError> {
        let cluster = Tree { client: &client, sync: true }.read::<ClusterRecord>(CLUSTER).await?;
        let cluster = cluster.ok_or_else(CliError::unexpected_response)?.value;
        let root = Directory { place: place.child(DIRECTORY), codec };
        let index = Index::list(&root, &BadFiles::new()).await?;
        if let Some((_, newest)) = index.catalogs.last_key_value() {
            // The archive of a new, empty cluster would otherwise hide that of the lost one.
            if newest.manifest.cluster_id != cluster.id {
                return Err(place.error("it has the archive of another cluster; choose another place"));
            }
            if !settings.is_full {
                root.read_encoded(&newest.metadata).await?;
            }
        }
        let source = Source::new(client, cluster.id);
        let now_ms = source.keep_logs(settings.log_bytes, Some(START_TIMEOUT)).await?;
        // The earlier heads can be deleted once their confirmations are stored elsewhere.
        for confirmation in index.heads.values().flat_map(|head| &head.chains) {
            root.write_end(confirmation).await?;
        }
        for damage in &index.damage {
            (settings.log)(format!("warning: the archive is damaged: {damage}"));
        }
        let archiver = Archiver {
            heads: RefCell::new(Vec::from_iter(index.heads.keys().cloned())),
            session: Session::new(settings, root, source, index),
            place,
            catalogs: CatalogWriter::new(cluster),
            now_ms: now_ms.into(),
            shards_changed: Notify::new(),
            listing_due: Notify::new(),
            window: watch::Sender::new(None),
        };
        archiver.catalogs.update(&archiver.session, now_ms).await?;
        archiver.write_head().await?;
        Ok(archiver)
    }

    /// When `stop` resolves, it archives the writes until then. Returns whether that has succeeded.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<bool, CliError> {
        let finish = async {
            stop.await;
            timeout(STOP_TIMEOUT, self.await_current()).await.unwrap_or(false)
        };
        tokio::select! {
            biased;
            is_complete = finish => Ok(is_complete),
            error = self.run_rounds() => Err(error),
            never = self.run_followers() => never,
            never = self.run_listings() => never,
        }
    }

    pub fn window(&self) -> Option<ArchiveWindow> {
        *self.window.borrow()
    }

    /// Waits until the archive has every write that was acknowledged before the call.
    async fn await_current(&self) -> bool {
        let session = &self.session;
        let Ok(now_ms) = session.source.keep_logs(session.settings.log_bytes, None).await else { return false };
        let has_reached = |window: &Option<ArchiveWindow>| window.is_some_and(|window| window.until_ms >= now_ms);
        self.window.subscribe().wait_for(has_reached).await.is_ok()
    }

    async fn run_rounds(&self) -> CliError {
        let session = &self.session;
        let mut catalog_failures = FailureLog::new("archive the buckets and the metadata".into());
        let mut head_failures = FailureLog::new("extend the window".into());
        let mut record_failures = FailureLog::new("report the window to the cluster".into());
        loop {
            // The followers write their segments meanwhile.
            let (updated, ()) = tokio::join!(self.update_cluster(), sleep(session.settings.interval / 3));
            if session.source.has_other_cluster.get() {
                return self.place.error("the servers now belong to another cluster; give that one another place");
            }
            catalog_failures.record(session, updated);
            head_failures.record(session, self.write_head().await);
            record_failures.record(session, self.report_window().await);
            session.next_round().await;
        }
    }

    async fn update_cluster(&self) -> Result<(), CliError> {
        let source = &self.session.source;
        self.now_ms.set(source.keep_logs(self.session.settings.log_bytes, None).await?);
        // The shards go on while the coordination service is unavailable.
        let updated = self.catalogs.update(&self.session, self.now_ms.get()).await;
        source.update_routes().await?;
        let buckets = self.catalogs.transactional_buckets();
        let shards = Vec::from_iter(buckets.iter().flat_map(|name| source.shards_of(name)));
        if self.session.shards.replace(shards.clone()) != shards {
            self.shards_changed.notify_one();
        }
        updated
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

    async fn write_head(&self) -> Result<(), CliError> {
        let session = &self.session;
        let Some(catalog) = self.catalogs.period() else { return Ok(()) };
        let (head, window) = {
            let mut index = session.index.borrow_mut();
            let open = session.open_chains.borrow();
            let chains = index.chains.iter().filter(|chain| open.contains(&chain.name));
            let head = Head { catalog, chains: chains.map(|chain| chain.confirmation()).collect() };
            index.heads = [(String::new(), head.clone())].into();
            (head, index.window())
        };
        let previous = self.heads.borrow().last().cloned();
        if let Some(previous) = previous
            && session.root.place.read(&previous, None).await?.is_none()
        {
            self.listing_due.notify_one();
        }
        let name = session.root.write_json(HEAD, &[catalog.end_ms], head).await?;
        if let Some(period) = window.periods().last() {
            let new = ArchiveWindow { from_ms: Some(period.start), until_ms: period.end - 1 };
            if self.window.send_replace(Some(new)).is_none_or(|earlier| earlier.from_ms < new.from_ms) {
                session.log(format!("the archive has every moment since {}", format_ms(period.start)));
            }
        }

        self.heads.borrow_mut().retain(|earlier| *earlier != name);
        self.heads.borrow_mut().push(name.clone());
        loop {
            let oldest = self.heads.borrow()[0].clone();
            if oldest == name {
                return Ok(());
            }
            session.root.place.delete(&oldest).await?;
            self.heads.borrow_mut().remove(0);
        }
    }

    async fn report_window(&self) -> Result<(), CliError> {
        let now_ms = self.now_ms.get();
        let change = |record: &mut BackupPlace| {
            // The age of an archive must grow even if it never gets a window.
            let attempt = ArchiveWindow { from_ms: None, until_ms: now_ms };
            record.archive = self.window().or(record.archive).or(Some(attempt));
        };
        update_place(&self.session.source.client, &self.place, now_ms, change).await
    }

    async fn run_listings<T>(&self) -> T {
        let mut failures = FailureLog::new("list the archive".into());
        loop {
            _ = timeout(LISTING_INTERVAL, self.listing_due.notified()).await;
            failures.record(&self.session, self.compare_listing().await);
        }
    }

    /// Forgets what the place no longer has. A shard whose chain is affected gets a new base.
    async fn compare_listing(&self) -> Result<(), CliError> {
        let session = &self.session;
        // What this run adds during the listing may be missing from it.
        let confirmed = Vec::from_iter(session.index.borrow().chains.iter().map(|chain| chain.confirmation()));
        let newest_catalog_ms = session.index.borrow().last_period().map_or(0, |period| period.taken_ms);
        let listed = Index::list(&session.root, &BadFiles::new()).await?;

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

    /// Deletes the files that only the times before `horizon_ms` need. Returns the number of deleted chains.
    pub async fn prune(&self, horizon_ms: u64) -> Result<usize, CliError> {
        let pruned = pruning::prune(&self.session.root, horizon_ms).await;
        self.compare_listing().await?;
        pruned
    }
}
