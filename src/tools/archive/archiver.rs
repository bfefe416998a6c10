//! Runs a follower for each shard, and writes the catalogs and the head.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_admin::Tree;
use kv_admin::compat::read_extensions;
use kv_backup::codec::Codec;
use kv_backup::losses;
use kv_backup::manifest::{FORMAT_WITHOUT_COLLECTIONS, Manifest, checksum, to_json};
use kv_backup::metadata::Metadata;
use kv_backup::place::Place;
use kv_backup::records::update_place;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_coordination::registry::{ArchiveWindow, BackupPlace, CLUSTER, ClusterRecord};
use kv_core::bucket::BucketMap;
use kv_wire::tree::{FUNCTIONS, TreeAnswer, TreeRequest};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::follower::follow;
use crate::format::{CATALOG, Catalog, DIRECTORY, Directory, HEAD, Head, METADATA, Period, ShardName};
use crate::index::{BadFiles, Index};
use crate::pruning;
pub use crate::session::Settings;
use crate::session::{FailureLog, Session};
use crate::source::Source;
use crate::time::format_ms;

/// For the users and the znodes. Each round checks the buckets and the functions.
const METADATA_INTERVAL: Duration = Duration::from_secs(60);
/// For finding out that files of the archive are gone.
const LISTING_INTERVAL: Duration = Duration::from_secs(3600);
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// A process has ten seconds to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

pub struct Archiver {
    session: Session,
    place: Place,
    cluster: ClusterRecord,
    /// The newest catalog of this run.
    current: RefCell<Option<Current>>,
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

#[derive(Clone)]
struct Current {
    period: Period,
    buckets: BucketMap,
    functions_version: Option<u64>,
    /// Of the metadata and the losses.
    checksum: String,
    read_at: Instant,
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
            cluster,
            current: RefCell::default(),
            now_ms: now_ms.into(),
            shards_changed: Notify::new(),
            listing_due: Notify::new(),
            window: watch::Sender::new(None),
        };
        archiver.update_catalog().await?;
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
        let updated = self.update_catalog().await;
        source.update_routes().await?;
        let current = self.current.borrow();
        let buckets = current.iter().flat_map(|current| &current.buckets).filter(|(_, bucket)| bucket.transactions);
        let shards = Vec::from_iter(buckets.flat_map(|(name, _)| source.shards_of(name)));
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

    /// Confirms that the catalog was still current at `now_ms`, or writes a new one.
    async fn update_catalog(&self) -> Result<(), CliError> {
        let client = &self.session.source.client;
        let tree = Tree { client, sync: true };
        let TreeAnswer::Buckets(report) = client.tree(TreeRequest::Buckets).await? else {
            return Err(CliError::unexpected_response());
        };
        let (extensions, functions) = tokio::try_join!(read_extensions(tree), tree.get(FUNCTIONS))?;
        let buckets = extensions.join_report(&report.buckets);
        let functions_version = functions.map(|znode| znode.stat.version);
        let known = self.current.borrow().clone();
        let known = known.filter(|known| self.session.index.borrow().catalogs.contains_key(&known.period.taken_ms));
        let same_buckets = known.clone().filter(|known| known.buckets == buckets);
        let confirm = |mut current: Current| {
            current.period.end_ms = current.period.end_ms.max(self.now_ms.get());
            self.current.replace(Some(current));
            Ok(())
        };
        if let Some(known) = &same_buckets
            && known.functions_version == functions_version
            && known.read_at.elapsed() < METADATA_INTERVAL
        {
            return confirm(known.clone());
        }

        let (metadata, losses) = tokio::try_join!(Metadata::read(tree), losses::read(tree))?;
        let metadata = to_json(&metadata);
        let checksum = checksum(&metadata) + &checksum(&to_json(&losses));
        if let Some(known) = same_buckets.filter(|known| known.checksum == checksum) {
            return confirm(Current { functions_version, read_at: Instant::now(), ..known });
        }
        let manifest = Manifest {
            format: FORMAT_WITHOUT_COLLECTIONS,
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: self.cluster.name.clone(),
            cluster_id: self.cluster.id,
            partitions: self.cluster.partitions,
            buckets: buckets.clone(),
            losses,
            ..Manifest::default()
        };
        let previous = known.map(|known| known.period).or_else(|| self.session.index.borrow().last_period());
        let period = self.write_catalog(previous, manifest, metadata).await?;
        confirm(Current { period, buckets, functions_version, checksum, read_at: Instant::now() })
    }

    async fn write_catalog(
        &self,
        previous: Option<Period>,
        manifest: Manifest,
        metadata: Vec<u8>,
    ) -> Result<Period, CliError> {
        let session = &self.session;
        let taken_ms = self.now_ms.get().max(previous.map_or(0, |previous| previous.end_ms + 1));
        let metadata = session.root.write_encoded(METADATA, &[taken_ms], metadata).await?;
        let catalog = Catalog { taken_ms, previous, manifest, metadata };
        session.root.write_json(CATALOG, &[taken_ms], &catalog).await?;

        let mut index = session.index.borrow_mut();
        let earlier = previous.and_then(|previous| Some((previous.end_ms, index.catalogs.get(&previous.taken_ms)?)));
        let mut created = session.created_after_ms.borrow_mut();
        // A bucket that has changed since may have new shards, which did not exist from its creation.
        created.clear();
        if let Some((end_ms, earlier)) = earlier {
            let known = BTreeSet::from_iter(earlier.transactional_buckets());
            let new = catalog.transactional_buckets().filter(|bucket| !known.contains(bucket));
            created.extend(new.map(|bucket| (bucket.clone(), end_ms)));
        }
        let has_changed =
            earlier.is_none_or(|(_, earlier)| !earlier.transactional_buckets().eq(catalog.transactional_buckets()));
        if has_changed || self.current.borrow().is_none() {
            session.log(describe_coverage(&catalog));
        }
        index.catalogs.insert(taken_ms, catalog);
        Ok(Period { taken_ms, end_ms: taken_ms })
    }

    async fn write_head(&self) -> Result<(), CliError> {
        let session = &self.session;
        let Some(catalog) = self.current.borrow().as_ref().map(|current| current.period) else { return Ok(()) };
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

/// Says which buckets the archive has.
pub fn describe_coverage(catalog: &Catalog) -> String {
    let list = |is_transactional: bool| {
        let buckets = catalog.manifest.buckets.iter().filter(|(_, bucket)| bucket.transactions == is_transactional);
        Vec::from_iter(buckets.map(|(name, _)| name.as_str())).join(", ")
    };
    let archived = match list(true) {
        names if names.is_empty() => "no bucket, because none is transactional".into(),
        names => names,
    };
    let ordinary = match list(false) {
        names if names.is_empty() => "any bucket that is not transactional".into(),
        names => format!("{names}, and any other bucket that is not transactional"),
    };
    format!("archived continuously: {archived}; only in the backups: {ordinary}")
}
