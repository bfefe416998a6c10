//! Suspends the `max_bytes` of a bucket while `restore --bucket` or `--replace` writes to it.
//!
//! The backup of a full bucket exceeds its limit, and the nodes cannot tell the copy from other writes. The limit is
//! saved in a znode first, so that the next run reinstates it if this one is killed.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_admin::Tree;
use kv_cli_runtime::{CliError, Interrupt, is_transient, note, quoted};
use kv_client::Client;
use kv_core::bucket::{BucketSettings, Eviction};
use kv_core::id::Epoch;
use kv_wire::tree::{TreeAnswer, TreeRequest};

use super::buckets::read_target;
use super::propagation;
use crate::retry::with_retries;

const PATH: &str = "/kv/suspended-limits";

/// The `max_bytes` of each bucket.
type SuspendedLimits = BTreeMap<String, u64>;

/// Runs `work` while the limits of these buckets are suspended.
pub async fn without_size_limits<T>(
    client: &Client,
    buckets: &[(Bytes, BucketSettings)],
    interrupt: &mut Interrupt,
    work: impl AsyncFnOnce(&mut Interrupt) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let mut limits = vec![];
    let suspend_and_work = async {
        // Only a bucket with a name in UTF-8 has properties.
        for (bucket, settings) in buckets {
            let Ok(bucket) = str::from_utf8(bucket) else { continue };
            if let Some(limit) = SizeLimit::save(client, bucket, settings).await? {
                limits.push_mut(limit).suspend(interrupt).await?;
            }
        }
        work(interrupt).await
    };
    let mut result = suspend_and_work.await;
    for limit in limits {
        let reinstated = limit.reinstate(interrupt).await;
        result = result.and_then(|value| reinstated.map(|()| value));
    }
    result
}

struct SizeLimit<'a> {
    tree: Tree<'a>,
    bucket: &'a str,
    max_bytes: u64,
}

impl<'a> SizeLimit<'a> {
    /// `None` if the bucket refuses no write for its size.
    async fn save(
        client: &'a Client,
        bucket: &'a str,
        settings: &BucketSettings,
    ) -> Result<Option<SizeLimit<'a>>, CliError> {
        if settings.eviction == Eviction::Lru {
            return Ok(None);
        }
        let tree = Tree { client, sync: true };
        let save = |limits: &mut SuspendedLimits| {
            limits.extend(settings.max_bytes.map(|max_bytes| (bucket.into(), max_bytes)));
            limits.get(bucket).copied()
        };
        Ok(tree.update(PATH, save).await?.map(|max_bytes| SizeLimit { tree, bucket, max_bytes }))
    }

    /// The caller must [`reinstate`](SizeLimit::reinstate) it, even after an error.
    async fn suspend(&self, interrupt: &mut Interrupt) -> Result<(), CliError> {
        note(format_args!("note: max_bytes={} of bucket {} is suspended during the copy", self.max_bytes, self.bucket));
        let epoch = self.set("none".into()).await?;
        propagation::wait_for(self.tree.client, epoch, false, interrupt).await
    }

    async fn reinstate(&self, interrupt: &mut Interrupt) -> Result<(), CliError> {
        let reinstate = async {
            let (_, buckets) = read_target(self.tree).await?;
            // An operator may have set another limit meanwhile.
            if buckets.get(self.bucket).max_bytes.is_none() {
                self.set(self.max_bytes.to_string()).await?;
            }
            self.tree.update(PATH, |limits: &mut SuspendedLimits| _ = limits.remove(self.bucket)).await
        };
        interrupt.cancels(reinstate).await.inspect_err(|_| {
            let command = format!("kv-cli bucket set {} max_bytes={}", quoted(self.bucket), self.max_bytes);
            note(format_args!("warning: the bucket may still have no size limit; restore again, or run `{command}`"));
        })
    }

    async fn set(&self, max_bytes: String) -> Result<Epoch, CliError> {
        let request =
            TreeRequest::SetBucket { bucket: self.bucket.into(), properties: [("max_bytes".into(), max_bytes)].into() };
        match with_retries(is_transient, || self.tree.client.tree(request.clone())).await? {
            TreeAnswer::BucketSet { epoch, .. } => Ok(epoch),
            _ => Err(CliError::unexpected_response()),
        }
    }
}
