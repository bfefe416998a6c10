//! Writes a catalog whenever the buckets or the metadata have changed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use kv_admin::Tree;
use kv_admin::compat::read_extensions;
use kv_backup::losses;
use kv_backup::manifest::{FORMAT_WITHOUT_COLLECTIONS, Manifest, checksum, to_json};
use kv_backup::metadata::Metadata;
use kv_cli_runtime::CliError;
use kv_coordination::registry::ClusterRecord;
use kv_core::bucket::BucketMap;
use kv_wire::tree::{FUNCTIONS, TreeAnswer, TreeRequest};
use tokio::time::Instant;

use crate::format::{CATALOG, Catalog, METADATA, Period};
use crate::session::Session;

/// For the users and the znodes. Each round checks the buckets and the functions.
const METADATA_INTERVAL: Duration = Duration::from_secs(60);

pub struct CatalogWriter {
    cluster: ClusterRecord,
    /// The newest catalog of this run.
    current: RefCell<Option<Current>>,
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

impl CatalogWriter {
    pub fn new(cluster: ClusterRecord) -> CatalogWriter {
        CatalogWriter { cluster, current: RefCell::default() }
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

    /// Confirms that the catalog was still current at `now_ms`, or writes a new one.
    pub async fn update(&self, session: &Session, now_ms: u64) -> Result<(), CliError> {
        let client = &session.source.client;
        let tree = Tree { client, sync: true };
        let TreeAnswer::Buckets(report) = client.tree(TreeRequest::Buckets).await? else {
            return Err(CliError::unexpected_response());
        };
        let (extensions, functions) = tokio::try_join!(read_extensions(tree), tree.get(FUNCTIONS))?;
        let buckets = extensions.join_report(&report.buckets);
        let functions_version = functions.map(|znode| znode.stat.version);
        let known = self.current.borrow().clone();
        let known = known.filter(|known| session.index.borrow().catalogs.contains_key(&known.period.taken_ms));
        let same_buckets = known.clone().filter(|known| known.buckets == buckets);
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
            format: FORMAT_WITHOUT_COLLECTIONS,
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: self.cluster.name.clone(),
            cluster_id: self.cluster.id,
            partitions: self.cluster.partitions,
            buckets: buckets.clone(),
            losses,
            ..Manifest::default()
        };
        let previous = known.map(|known| known.period).or_else(|| session.index.borrow().last_period());
        let period = self.write(session, now_ms, previous, manifest, metadata).await?;
        confirm(Current { period, buckets, functions_version, checksum, read_at: Instant::now() })
    }

    async fn write(
        &self,
        session: &Session,
        now_ms: u64,
        previous: Option<Period>,
        manifest: Manifest,
        metadata: Vec<u8>,
    ) -> Result<Period, CliError> {
        let taken_ms = now_ms.max(previous.map_or(0, |previous| previous.end_ms + 1));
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
            session.log(catalog.describe_coverage());
        }
        index.catalogs.insert(taken_ms, catalog);
        Ok(Period { taken_ms, end_ms: taken_ms })
    }
}
