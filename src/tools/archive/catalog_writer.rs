//! Writes a catalog whenever the buckets or the metadata have changed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use kv_admin::Tree;
use kv_admin::buckets::{self, complete};
use kv_backup::losses;
use kv_backup::manifest::{Manifest, checksum, to_json};
use kv_backup::metadata::Metadata;
use kv_cli_runtime::CliError;
use kv_coordination::registry::ClusterRecord;
use kv_core::bucket::BucketMap;
use kv_wire::history::{ORDINARY_FLUSH, OrdinaryFlush};
use kv_wire::report::{Inspect, Inspection};
use kv_wire::tree::FUNCTIONS;
use tokio::time::{Instant, sleep, timeout};

use crate::format::{CATALOG, Catalog, METADATA, OrdinaryKeys, Period, SetBack};
use crate::session::Session;

/// For the users and the znodes. Each round checks the buckets and the functions.
const METADATA_INTERVAL: Duration = Duration::from_secs(60);
/// A node needs a moment to count its keys after a start, and repeats a result for a second.
const COUNT_ATTEMPTS: u32 = 3;
/// Bounds the size of a catalog.
const ORDINARY_BUCKETS_MAX: usize = 256;

pub struct CatalogWriter {
    cluster: ClusterRecord,
    /// The newest catalog of this run.
    current: RefCell<Option<Current>>,
    set_back: Option<SetBack>,
    /// For the next catalog.
    skipped: RefCell<Vec<Range<u64>>>,
}

#[derive(Clone)]
struct Current {
    period: Period,
    buckets: BucketMap,
    functions_version: Option<u64>,
    /// Of the metadata and the losses.
    checksum: String,
    ordinary: OrdinaryKeys,
    ordinary_flush: Option<OrdinaryFlush>,
    read_at: Instant,
}

impl CatalogWriter {
    pub fn new(cluster: ClusterRecord, set_back: Option<SetBack>) -> CatalogWriter {
        CatalogWriter { cluster, current: RefCell::default(), set_back, skipped: RefCell::default() }
    }

    pub fn note_skipped(&self, times: Range<u64>) {
        if !times.is_empty() {
            self.skipped.borrow_mut().push(times);
        }
    }

    /// That of the newest catalog.
    pub fn period(&self) -> Option<Period> {
        self.current.borrow().as_ref().map(|current| current.period)
    }

    pub fn transactional_buckets(&self) -> Vec<String> {
        let current = self.current.borrow();
        let buckets = current.iter().flat_map(|current| &current.buckets).filter(|(_, bucket)| bucket.transactions);
        buckets.map(|(name, _)| name.clone()).collect()
    }

    /// Confirms that the catalog was still current at the last reading of the clock, or writes a new one.
    pub async fn update(&self, session: &Session) -> Result<(), CliError> {
        let now_ms = session.clock.last().ms;
        let client = &session.source.client;
        let tree = Tree { client, sync: true };
        let report = buckets::report(client).await?;
        let was_counted = self.current.borrow().as_ref().is_none_or(|current| current.ordinary.is_complete);
        let (ordinary, read) = tokio::join!(find_ordinary_keys(session, was_counted), async {
            tokio::try_join!(complete(tree, &report.buckets), tree.get(FUNCTIONS), tree.get(ORDINARY_FLUSH))
        });
        let (buckets, functions, flush) = read?;
        let ordinary_flush = flush.and_then(|znode| serde_json::from_slice(&znode.data).ok());
        let functions_version = functions.map(|znode| znode.stat.version);
        let known = self.current.borrow().clone();
        let known = known.filter(|known| session.index.borrow().catalogs.contains_key(&known.period.taken_ms));
        // A bucket that is empty now and then stays listed, or each round could write a catalog.
        let same_buckets = known.clone().filter(|known| {
            known.buckets == buckets
                && known.ordinary.is_complete == ordinary.is_complete
                && known.ordinary.buckets.is_superset(&ordinary.buckets)
                && known.ordinary_flush == ordinary_flush
                && self.skipped.borrow().is_empty()
        });
        let confirm = |mut current: Current| {
            current.period.end_ms = current.period.end_ms.max(now_ms);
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
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: self.cluster.name.clone(),
            cluster_id: self.cluster.id,
            partitions: self.cluster.partitions,
            buckets: buckets.clone(),
            losses,
            ..Manifest::default()
        };
        let previous = known.map(|known| known.period).or_else(|| session.index.borrow().last_period());
        let taken_ms = now_ms.max(previous.map_or(0, |previous| previous.end_ms + 1));
        let metadata = session.root.write_encoded(METADATA, &[taken_ms], metadata).await?;
        let catalog = Catalog {
            taken_ms,
            previous,
            manifest,
            metadata,
            set_back: self.set_back,
            skipped: self.skipped.borrow().clone(),
            ordinary: Some(ordinary.clone()),
            ordinary_flush: ordinary_flush.clone(),
        };
        let period = self.write(session, catalog).await?;
        let read_at = Instant::now();
        confirm(Current { period, buckets, functions_version, checksum, ordinary, ordinary_flush, read_at })
    }

    async fn write(&self, session: &Session, catalog: Catalog) -> Result<Period, CliError> {
        let Catalog { taken_ms, previous, .. } = catalog;
        session.root.write_json(CATALOG, &[taken_ms], &catalog).await?;
        self.skipped.take();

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
            session.log(catalog.describe_coverage());
        }
        index.catalogs.insert(taken_ms, catalog);
        Ok(Period { taken_ms, end_ms: taken_ms })
    }
}

/// A restore needs this to tell an ordinary bucket that it lacks from one that was empty.
async fn find_ordinary_keys(session: &Session, is_patient: bool) -> OrdinaryKeys {
    let interval = session.settings.interval;
    let mut found = OrdinaryKeys::default();
    for attempt in 0..if is_patient { COUNT_ATTEMPTS } else { 1 } {
        if attempt > 0 {
            sleep(interval / 5).await;
        }
        let report = timeout(interval / 2, session.source.client.inspect_any(Inspect::Stats)).await;
        let Ok(Ok(Inspection::Stats(report))) = report else { continue };
        found.buckets = report.bucket_sizes.into_iter().take(ORDINARY_BUCKETS_MAX).map(|(name, _)| name).collect();
        if report.uncounted_partitions == 0 {
            found.is_complete = found.buckets.len() < ORDINARY_BUCKETS_MAX;
            break;
        }
    }
    found
}
