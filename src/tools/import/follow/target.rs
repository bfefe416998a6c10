//! The cluster, as the follower's thread uses it, and the follower's claim on its buckets.
//!
//! The claim is the bucket property `importer`. Redis clients can write only without it, and the follower only with it.
//! A znode for each claimed bucket tells the next run which servers the copy came from.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::pin::{Pin, pin};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_admin::Tree;
use kv_admin::buckets::{await_applied, is_empty, read};
use kv_cli_runtime::{CliError, Exit, note};
use kv_client::{Client, ClientError, Listing};
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use xxhash_rust::xxh3::xxh3_64;

use super::history::Checkpoint;
use crate::dataset::Libraries;
use crate::entry::{Entry, Value};
use crate::indexes::{self, Indexes};
use crate::libraries;
use crate::mapping::Mapping;
use crate::scheduler::Scheduler;
use crate::writer::Outcome;

/// No write starts later than this after the claim was confirmed.
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const EVICTED: &str = "the cluster may lack keys because of eviction";
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub type WriteResult = (Key, Result<Outcome, ClientError>);

/// The keys whose last writes had unknown outcomes, and when to copy them again. They outlive a connection.
pub type Rechecks = HashMap<Key, Instant>;

/// What a later run needs to continue an import.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ImportState {
    pub source: Checkpoint,
    /// The names of the libraries that are deleted if the source lacks them.
    pub libraries: BTreeSet<String>,
    /// Whether any run has had `--overwrite`.
    pub overwrite: bool,
    /// The buckets and names of the indexes that are dropped if the source lacks them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub indexes: BTreeSet<(String, String)>,
}

pub struct Target {
    scheduler: Scheduler,
    /// The claimed ones.
    pub databases: BTreeSet<u32>,
    pub state: ImportState,
    pub rechecks: Rechecks,
    /// The content of the znodes.
    saved_state: Bytes,
    mapping: Mapping,
    /// `None` if the node does not report them.
    limits: Option<Limits>,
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

pub fn occupied_error(buckets: &[String]) -> CliError {
    CliError::Usage(format!(
        "these buckets already have keys or another import, and were not changed: {}. --follow deletes every key that \
         the source lacks; to allow that, add --overwrite. To follow only one database, add --database",
        buckets.join(", ")
    ))
}

impl Target {
    pub fn new(mut scheduler: Scheduler, source: &str, mapping: Mapping, limits: Option<Limits>) -> Target {
        scheduler.options.is_single_attempt = true;
        let prefix = format!("{:08x}-", xxh3_64(source.as_bytes()) as u32);
        let id = format!("{prefix}{:08x}", RandomState::new().hash_one(0) as u32);
        Target {
            scheduler,
            databases: BTreeSet::new(),
            state: ImportState::default(),
            rechecks: Rechecks::new(),
            saved_state: Bytes::new(),
            mapping,
            limits,
            runtime: Handle::current(),
            prefix,
            id,
            confirmed: Instant::now(),
            results: vec![],
        }
    }

    /// Repeats a request for as long as the cluster is unavailable.
    pub fn request<T, E: Into<CliError>>(
        &self,
        mut send: impl AsyncFnMut(&Client) -> Result<T, E>,
    ) -> Result<T, CliError> {
        let mut is_first = true;
        loop {
            match wait(&self.runtime, send(&self.scheduler.client)).map_err(E::into) {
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

    /// The ID of the follower that has claimed each database's bucket.
    pub fn importers(&self) -> Result<BTreeMap<u32, String>, CliError> {
        let (_, buckets) = self.request(read)?;
        let claims = buckets.configured().iter().filter_map(|(name, bucket)| {
            Some((self.mapping.database_of(name.as_bytes())?, bucket.importer.clone()?.0))
        });
        Ok(claims.collect())
    }

    pub fn has_same_url(&self, importer: &str) -> bool {
        importer.starts_with(&self.prefix)
    }

    pub fn accepts_name(&self, key: &Key) -> bool {
        self.limits.as_ref().is_none_or(|limits| limits.check_key(key).is_ok())
    }

    pub fn keys(&self, database: u32) -> Listing<Bytes> {
        self.scheduler.client.keys(self.mapping.bucket_of(database))
    }

    pub fn is_empty(&self, database: u32) -> Result<bool, CliError> {
        self.request(async |client| is_empty(client, self.mapping.bucket_of(database).as_bytes()).await)
    }

    /// Claims the buckets that are not claimed yet, unless one is in use.
    pub fn claim_unused(&mut self, databases: &BTreeSet<u32>) -> Result<(), CliError> {
        for database in databases - &self.databases {
            if self.importers()?.contains_key(&database) || !self.is_empty(database)? {
                return Err(occupied_error(&[self.mapping.bucket_of(database)]));
            }
            self.claim(&[database].into())?;
        }
        Ok(())
    }

    pub fn claim(&mut self, databases: &BTreeSet<u32>) -> Result<(), CliError> {
        // The state comes first, so that a claim never refers to that of an abandoned import.
        self.databases.extend(databases);
        self.saved_state.clear();
        self.save_state()?;
        self.set_importer(databases, &self.id)
    }

    fn state_path(&self, database: u32) -> String {
        format!("/kv/import-{database}-{:016x}", xxh3_64(self.mapping.bucket_of(database).as_bytes()))
    }

    /// A missing or unreadable state names no servers, so every key is compared. Its run may have had `--overwrite`, so
    /// that flag does not accept a loss.
    pub fn load_state(&self, database: u32) -> Result<ImportState, CliError> {
        let znode = self.request(async |client| Tree { client, sync: true }.get(&self.state_path(database)).await)?;
        let state = znode.and_then(|znode| serde_json::from_slice(&znode.data).ok());
        Ok(state.unwrap_or_else(|| ImportState { overwrite: true, ..ImportState::default() }))
    }

    pub fn save_state(&mut self) -> Result<(), CliError> {
        let state = Bytes::from(serde_json::to_vec(&self.state).expect("the state serializes into memory"));
        if state == self.saved_state {
            return Ok(());
        }
        for path in self.databases.iter().map(|database| self.state_path(*database)) {
            let written = self.request(async |client| {
                let tree = Tree { client, sync: true };
                let version = tree.get(&path).await?.map(|znode| znode.stat.version);
                tree.put(&path, state.clone(), version).await
            })?;
            written.ok_or_else(|| CliError::Usage("stopped, because another follower uses the same bucket".into()))?;
        }
        self.saved_state = state;
        Ok(())
    }

    /// Deletes an earlier copy only if the source has listed all its libraries.
    pub fn store_libraries(&mut self, found: &Libraries) -> Result<(), CliError> {
        let names = BTreeSet::from_iter(found.loaded.iter().map(|library| library.name.clone()));
        self.state.libraries.extend(names.iter().cloned());
        self.save_state()?;
        let replaced = if found.is_complete() { &self.state.libraries } else { &names };
        let (mut stored, _) = self.request(libraries::read)?;
        stored.retain(|library| replaced.contains(&library.name));
        if stored != found.loaded {
            self.request(async |client| libraries::store(client, &found.loaded, &stored).await)?;
        }
        if found.is_complete() {
            self.state.libraries = names;
        }
        self.save_state()
    }

    /// Drops an earlier copy only if the source has described all its indexes.
    pub fn store_indexes(&mut self, source: &mut Indexes) -> Result<(), CliError> {
        let names =
            BTreeSet::from_iter(source.found.iter().map(|(bucket, index)| (bucket.clone(), index.name.clone())));
        if source.errors.is_empty() && !source.is_unknown {
            for (bucket, name) in self.state.indexes.difference(&names) {
                self.request(async |client| indexes::drop_if_exists(client, bucket, name).await)?;
            }
            self.state.indexes.clear();
        }
        self.state.indexes.extend(names);
        self.save_state()?;
        for (bucket, index) in &source.found {
            if let Err(error) = self.request(async |client| indexes::store(client, bucket, index, false).await) {
                source.errors.push(indexes::failure(&index.name, &error));
            }
        }
        Ok(())
    }

    pub fn confirm_claim(&mut self) -> Result<(), CliError> {
        let began = Instant::now();
        let importers = self.importers()?;
        if let Some(lost) = self.databases.iter().find(|database| importers.get(database) != Some(&self.id)) {
            let bucket = self.mapping.bucket_of(*lost);
            return Err(CliError::Usage(format!("stopped, because the importer of bucket {bucket} was changed")));
        }
        self.confirmed = began.max(Instant::now() - CLAIM_CHECK_INTERVAL / 2);
        Ok(())
    }

    /// Fails as soon as eviction has made a cut-over impossible.
    pub fn check_evictions(&mut self) -> Result<(), CliError> {
        if !wait(&self.runtime, self.scheduler.evictions.has_evicted()) {
            return Ok(());
        }
        wait(&self.runtime, self.scheduler.evictions.finish());
        Err(CliError::Usage(EVICTED.into()))
    }

    /// Lets Redis clients write, unless a bucket has evicted keys.
    pub fn release(&mut self) -> Result<(), CliError> {
        self.confirm_claim()?;
        if wait(&self.runtime, self.scheduler.evictions.finish()).is_some() {
            return Err(CliError::Usage(EVICTED.into()));
        }
        self.set_importer(&self.databases, "none")?;
        for path in self.databases.iter().map(|database| self.state_path(*database)) {
            // A state without a claim is never read.
            _ = wait(&self.runtime, self.scheduler.client.tree(TreeRequest::Delete { path, expected: None }));
        }
        Ok(())
    }

    fn set_importer(&self, databases: &BTreeSet<u32>, id: &str) -> Result<(), CliError> {
        let mut last = None;
        for database in databases {
            let properties = vec![("importer".into(), id.into())];
            let set = TreeRequest::SetBucket { bucket: self.mapping.bucket_of(*database), properties };
            last = Some(self.request(async |client| client.tree(set.clone()).await)?);
        }
        if let Some(TreeAnswer::BucketSet { epoch, .. }) = last {
            wait(&self.runtime, await_applied(&self.scheduler.client, epoch));
        }
        Ok(())
    }

    /// Starts to replace or delete a key.
    pub fn write(&mut self, key: Key, value: Option<Value>) -> Result<(), CliError> {
        self.wait_until(Scheduler::has_room)?;
        if self.confirmed.elapsed() >= CLAIM_CHECK_INTERVAL {
            self.confirm_claim()?;
        }
        let bytes = value.as_ref().map_or(0, |value| value.data.memory());
        let _context = self.runtime.enter();
        self.scheduler.begin(Entry { line: 0, key, values: Vec::from_iter(value) }, bytes);
        Ok(())
    }

    /// Waits for all writes.
    pub fn flush(&mut self) -> Result<Vec<WriteResult>, CliError> {
        self.wait_until(Scheduler::is_done).map(|()| std::mem::take(&mut self.results))
    }

    fn wait_until(&mut self, condition: fn(&Scheduler) -> bool) -> Result<(), CliError> {
        while !condition(&self.scheduler)
            && let Some((entry, result)) = wait(&self.runtime, self.scheduler.next()).transpose()?
        {
            self.results.push((entry.key, result));
        }
        Ok(())
    }
}

/// Erases the future's type, because tokio compiles much code for each type that it blocks on.
fn wait<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    let mut output = None;
    runtime.block_on::<Pin<&mut dyn Future<Output = ()>>>(pin!(async { output = Some(future.await) }));
    output.expect("the future has finished")
}
