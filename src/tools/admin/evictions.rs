//! Detects that a bucket evicted keys while an import or a restore wrote to it, although every write succeeded.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kv_cli_runtime::{CliError, Exit, Name, count, note};
use kv_client::{Client, ClientError};
use kv_core::bucket::{Buckets, EvictionOrder, SizeLimit};
use kv_wire::group::GroupReport;
use tokio::time::sleep;

use crate::buckets;
use crate::members::{from_leaders, ring_report};

/// How long a bucket may need to elect a leader, or to start an eviction that is due.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);
/// No bucket has an empty name.
const DATABASES: &str = "";

pub struct EvictionCheck {
    client: Client,
    properties: Buckets,
    /// The databases that share `maxmemory` count as one bucket, named [`DATABASES`].
    buckets: BTreeMap<String, EvictingBucket>,
}

struct EvictingBucket {
    limit: SizeLimit,
    /// Its count of evicted keys before the first write.
    before: Option<u64>,
    is_written: bool,
}

impl EvictionCheck {
    pub async fn start(client: &Client) -> EvictionCheck {
        let properties = read_properties(client).await.unwrap_or_else(|error| {
            note(format_args!("warning: cannot check whether the target buckets evict keys: {error}"));
            Buckets::default()
        });
        let evicting = properties.configured().keys().filter_map(|name| {
            let limit = properties.size_limit(name.as_bytes()).filter(|limit| limit.order != EvictionOrder::None)?;
            let name = if limit.is_shared { DATABASES } else { name };
            Some((name.into(), EvictingBucket { limit, before: None, is_written: false }))
        });
        let mut check = EvictionCheck { client: client.clone(), buckets: evicting.collect(), properties };
        let reports = check.reports(|_, _| true).await;
        for (name, bucket) in &mut check.buckets {
            bucket.before = reports.get(name).map(|report| report.evicted);
        }
        check
    }

    pub fn on_write(&mut self, bucket: &[u8]) {
        let bucket = if self.properties.shares_limit(bucket) { DATABASES.as_bytes() } else { bucket };
        if let Some(bucket) = str::from_utf8(bucket).ok().and_then(|name| self.buckets.get_mut(name)) {
            bucket.is_written = true;
        }
    }

    /// Whether a written bucket is known to have evicted keys so far.
    pub async fn has_evicted(&self) -> bool {
        if !self.buckets.values().any(|bucket| bucket.is_written) {
            return false;
        }
        let reports = self.ask_leaders().await.unwrap_or_default();
        reports.iter().any(|(name, report)| {
            self.buckets.get(name).is_some_and(|bucket| bucket.is_written && bucket.evicted(report) > Some(0))
        })
    }

    /// Reports each written bucket that has evicted keys. Returns the exit code if there is one.
    pub async fn finish(&mut self) -> Option<Exit> {
        self.buckets.retain(|_, bucket| bucket.is_written);
        let reports = self.reports(|bucket, report| bucket.evicted(report).is_some()).await;
        let mut exit = None;
        for (name, bucket) in &self.buckets {
            let evicted = reports.get(name).and_then(|report| bucket.evicted(report));
            let name = Name::new(if bucket.limit.is_shared { "default" } else { name.as_str() }).argument();
            match evicted {
                Some(0) => {}
                Some(keys) if bucket.limit.is_shared => {
                    exit = exit.max(Some(Exit::Usage));
                    note(format_args!(
                        "error: the databases evicted {} meanwhile, so the copy may be incomplete.\nRaise their limit \
                         with `kv-cli bucket set default maxmemory=SIZE`, and run the same command again.",
                        count(keys, "key")
                    ));
                }
                Some(keys) => {
                    exit = exit.max(Some(Exit::Usage));
                    note(format_args!(
                        "error: bucket {name} evicted {} meanwhile, so the copy may be incomplete.\nRaise its limit \
                         with `kv-cli bucket set {name} max_bytes=SIZE`, and run the same command again.",
                        count(keys, "key")
                    ));
                }
                None if bucket.before.is_some() => {
                    exit = exit.max(Some(Exit::QuorumNotMet));
                    note(format_args!(
                        "error: the leader of bucket {name} did not confirm that it has kept all keys. Check the \
                         bucket with `kv-cli status`, and run the same command again."
                    ));
                }
                None => note(format_args!(
                    "warning: bucket {name} may have evicted some of the keys; checking that needs the watch \
                     permission and an answer from the bucket's leader"
                )),
            }
        }
        exit
    }

    async fn ask_leaders(&self) -> Result<BTreeMap<String, GroupReport>, ClientError> {
        let mut reports = from_leaders(&self.client).await?;
        let is_shared = |name: &String| self.properties.shares_limit(name.as_bytes());
        // A sum without one of the leaders would be too low.
        if self.properties.configured().keys().all(|name| !is_shared(name) || reports.contains_key(name)) {
            let mut total = GroupReport::default();
            for (_, report) in reports.iter().filter(|(name, _)| is_shared(name)) {
                total.bytes += report.bytes;
                total.expiring += report.expiring;
                total.evicted += report.evicted;
            }
            reports.insert(DATABASES.into(), total);
        }
        Ok(reports)
    }

    /// Polls the leaders until the report of each bucket `is_final`, or until the timeout.
    async fn reports(&self, is_final: fn(&EvictingBucket, &GroupReport) -> bool) -> BTreeMap<String, GroupReport> {
        let began = Instant::now();
        while !self.buckets.is_empty()
            && let Ok(reports) = self.ask_leaders().await
        {
            let is_done = |(name, bucket)| reports.get::<String>(name).is_some_and(|report| is_final(bucket, report));
            if self.buckets.iter().all(is_done) || began.elapsed() >= TIMEOUT {
                return reports;
            }
            sleep(POLL).await;
        }
        BTreeMap::new()
    }
}

impl EvictingBucket {
    /// The keys evicted since the start. `None` if that is unknown, or if the first eviction is still due.
    fn evicted(&self, report: &GroupReport) -> Option<u64> {
        let is_due = report.bytes > self.limit.max_bytes && self.limit.order.can_evict(report.expiring);
        report.evicted.checked_sub(self.before?).filter(|evicted| *evicted > 0 || !is_due)
    }
}

async fn read_properties(client: &Client) -> Result<Buckets, CliError> {
    // The client's own ring may lack the buckets that a restore has just created.
    if !ring_report(client).await?.buckets.values().any(|bucket| bucket.transactions) {
        return Ok(Buckets::default());
    }
    // That node may not have applied a limit that was just set.
    Ok(buckets::read(client).await?.1)
}
