//! Fills an empty database that has one replica, before it has clients, without a log entry for each key.
//!
//! 1. A [`StateBuilder`](crate::state::StateBuilder) turns the keys into entries, which the caller sorts.
//! 2. The engine ingests them into a namespace that the shard has not reached.
//! 3. One step switches to that namespace.
//! 4. [`finish`] truncates the log beyond that step. A replica that joins later must get a snapshot, because the log
//!    lacks the keys.
//!
//! After a crash before the end, the caller must discard the store or load it again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::request::{Kind, Options};
use kv_core::{blob, mutant};
use kv_storage::{SortedEntries, Space, StorageError};
use tokio::time::sleep;

use crate::group::Group;
use crate::raft::RaftReplica;
use crate::raft::snapshot::Snapshot;
use crate::state::Loaded;
use crate::state::native::NativeStep;

const POLL: Duration = Duration::from_millis(2);

#[derive(Clone)]
pub struct Load {
    group: Arc<Group>,
    replica: Arc<RaftReplica>,
    namespace: u64,
    /// Of the namespace, in the engine.
    prefix: Bytes,
}

impl Load {
    pub async fn begin(group: Arc<Group>) -> Result<Load, String> {
        let host = &group.host;
        let replica = caught_up_replica(&group).await?;
        if host.shard.count > 1 || host.targets().len() > 1 || replica.membership().nodes().count() > 1 {
            return Err(format!("bucket {} has several replicas or shards; use `kv-cli import`", host.name()));
        }
        // An earlier start may have left entries in the next namespace.
        let namespace = replica.machine.header().namespace + host.node().start.number.max(1);
        let prefix = replica.storage.area(replica.machine.area()).key(&namespace.to_be_bytes()).into();
        Ok(Load { group, replica, namespace, prefix })
    }

    /// Takes a key of a builder with any namespace.
    pub fn engine_key(&self, key: &[u8]) -> Bytes {
        blob::concat([&self.prefix, &key[size_of_val(&self.namespace)..]])
    }

    /// Blocks. The engine has less to compact if all databases are stored before the first is installed.
    pub fn store(&self, entries: SortedEntries) -> Result<(), StorageError> {
        self.replica.storage.engine().ingest(Space::Records, &self.prefix, entries)
    }

    pub async fn install(self, mut loaded: Loaded) -> Result<(), String> {
        loaded.namespace = self.namespace;
        let step = NativeStep::Install(loaded);
        let installed = self.group.run_with::<()>(&step, Kind::Write, &Options::default(), None).await;
        installed.map(drop).map_err(|failure| failure.to_string())
    }
}

/// Makes the database durable, whatever the sync policy, and empties its log. That also removes the entries of a
/// [replay](crate::state::ReplayMode), which may fit in no message.
pub async fn finish(group: &Arc<Group>) -> Result<(), String> {
    let replica = caught_up_replica(group).await?;
    let last = Snapshot::take(&replica.machine).await?.checkpoint.applied.map(|entry| entry.index);
    while replica.log.purged() < last && !mutant!(KeepLogAfterLoad) {
        if replica.storage.is_closed() || replica.storage.is_blocked() {
            return Err("the disk is full or has failed".into());
        }
        replica.purge(last).await;
        sleep(POLL).await;
    }
    let engine = replica.storage.engine().clone();
    group.host.blocking(move || engine.sync()).await.map_err(|error| error.to_string())
}

async fn caught_up_replica(group: &Arc<Group>) -> Result<Arc<RaftReplica>, String> {
    let replica = if group.catch_up().await { group.replica() } else { None };
    replica.ok_or_else(|| format!("bucket {} has no leader", group.host.name()))
}
