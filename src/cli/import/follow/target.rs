//! The cluster, as the follower's thread uses it, and the follower's claim on its buckets.
//!
//! The claim is the bucket property `importer`. Redis clients can write only without it, and the follower only with it.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_client::{Client, ClientError};
use kv_core::bucket::BucketMap;
use kv_core::key::Key;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use tokio::runtime::Handle;
use xxhash_rust::xxh3::xxh3_64;

use crate::bucket::{await_applied, read};
use crate::databases::{bucket_of, database_of, is_empty};
use crate::exit::{CliError, Exit};
use crate::import::entry::{Entry, Value};
use crate::import::scheduler::Scheduler;
use crate::import::writer::Outcome;
use crate::output::note;

/// No write starts later than this after the claim was confirmed.
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub type WriteResult = (Key, Result<Outcome, ClientError>);

pub struct Target {
    pub scheduler: Scheduler,
    /// The claimed ones.
    pub databases: BTreeSet<u32>,
    pub may_overwrite: bool,
    runtime: Handle,
    /// The start of the ID of every follower of this source.
    prefix: String,
    id: String,
    confirmed: Instant,
    results: Vec<WriteResult>,
}

pub fn is_temporary(exit: Exit) -> bool {
    matches!(exit, Exit::QuorumNotMet | Exit::OutcomeUnknown | Exit::CannotConnect)
}

impl Target {
    pub fn new(mut scheduler: Scheduler, source: &str, may_overwrite: bool) -> Target {
        scheduler.options.is_single_attempt = true;
        let prefix = format!("{:08x}-", xxh3_64(source.as_bytes()) as u32);
        let id = format!("{prefix}{:08x}", RandomState::new().hash_one(0) as u32);
        let (runtime, confirmed, (databases, results)) = (Handle::current(), Instant::now(), Default::default());
        Target { scheduler, databases, may_overwrite, runtime, prefix, id, confirmed, results }
    }

    /// Repeats a request for as long as the cluster is unavailable.
    pub fn request<T, E: Into<CliError>>(
        &self,
        mut send: impl AsyncFnMut(&Client) -> Result<T, E>,
    ) -> Result<T, CliError> {
        let mut is_first = true;
        loop {
            match self.runtime.block_on(send(&self.scheduler.client)).map_err(E::into) {
                Err(error) if is_temporary(error.exit()) => {
                    if std::mem::take(&mut is_first) {
                        note(format_args!("warning: waiting for the cluster: {error}"));
                    }
                    sleep(RETRY_DELAY);
                }
                result => return result,
            }
        }
    }

    /// The databases whose importer has an ID with this prefix.
    fn claimed_by(&self, prefix: &str) -> Result<BTreeSet<u32>, CliError> {
        let mut buckets: BucketMap = self.request(read)?.1.configured().clone();
        buckets.retain(|_, bucket| bucket.importer.as_ref().is_some_and(|id| id.0.starts_with(prefix)));
        Ok(buckets.keys().filter_map(|name| database_of(name.as_bytes())).collect())
    }

    /// The databases of an earlier follower of this source that did not cut over.
    pub fn unfinished(&self) -> Result<BTreeSet<u32>, CliError> {
        self.claimed_by(&self.prefix)
    }

    pub fn is_empty(&self, database: u32) -> Result<bool, CliError> {
        self.request(async |client| is_empty(client, bucket_of(database)).await)
    }

    pub fn claim(&mut self, databases: &BTreeSet<u32>) -> Result<(), CliError> {
        let new = databases - &self.databases;
        for database in &new - &self.unfinished()? {
            if !self.may_overwrite && (self.claimed_by("")?.contains(&database) || !self.is_empty(database)?) {
                return Err(CliError::Usage(format!(
                    "bucket {} already has keys or another import, and was not changed. --follow deletes every key \
                     that the source lacks; to allow that, add --overwrite",
                    bucket_of(database)
                )));
            }
        }
        self.set_importer(&new, &self.id)?;
        self.databases.extend(new);
        Ok(())
    }

    pub fn confirm_claim(&mut self) -> Result<(), CliError> {
        let began = Instant::now();
        if let Some(lost) = (&self.databases - &self.claimed_by(&self.id)?).first() {
            let bucket = bucket_of(*lost);
            return Err(CliError::Usage(format!("stopped, because the importer of bucket {bucket} was changed")));
        }
        self.confirmed = began.max(Instant::now() - CLAIM_CHECK_INTERVAL / 2);
        Ok(())
    }

    /// Lets Redis clients write, unless a bucket has evicted keys.
    pub fn release(&mut self) -> Result<(), CliError> {
        self.confirm_claim()?;
        if self.runtime.block_on(self.scheduler.evictions.finish()).is_some() {
            return Err(CliError::Usage("the cluster lacks the keys that it has evicted".into()));
        }
        self.set_importer(&self.databases, "none")
    }

    fn set_importer(&self, databases: &BTreeSet<u32>, id: &str) -> Result<(), CliError> {
        let mut last = None;
        for database in databases {
            let properties = vec![("importer".into(), id.into())];
            let set = TreeRequest::SetBucket { bucket: bucket_of(*database), properties };
            last = Some(self.request(async |client| client.tree(set.clone()).await)?);
        }
        if let Some(TreeAnswer::BucketSet { epoch, .. }) = last {
            self.runtime.block_on(await_applied(&self.scheduler.client, epoch));
        }
        Ok(())
    }

    /// Starts to replace or delete a key.
    pub fn write(&mut self, key: Key, value: Option<Value>) -> Result<(), CliError> {
        self.wait_until(Scheduler::has_room)?;
        if self.confirmed.elapsed() >= CLAIM_CHECK_INTERVAL {
            self.confirm_claim()?;
        }
        let (bytes, _context) = (value.as_ref().map_or(0, |value| value.data.memory()), self.runtime.enter());
        self.scheduler.begin(Entry { line: 0, key, values: Vec::from_iter(value) }, bytes);
        Ok(())
    }

    /// Waits for all writes.
    pub fn flush(&mut self) -> Result<Vec<WriteResult>, CliError> {
        self.wait_until(Scheduler::is_done).map(|()| std::mem::take(&mut self.results))
    }

    fn wait_until(&mut self, condition: fn(&Scheduler) -> bool) -> Result<(), CliError> {
        while !condition(&self.scheduler)
            && let Some((entry, result)) = self.runtime.block_on(self.scheduler.next()).transpose()?
        {
            self.results.push((entry.key, result));
        }
        Ok(())
    }
}
