//! Forced recovery of the embedded coordination service, on a stopped node.
//!
//! When a majority of the voters is permanently lost, the operator picks a survivor. It becomes the only voter of a new
//! *generation*, and committed entries that it never received are lost (`nookeeper::store::recover`). Handshakes carry
//! the generation, so older voters are rejected. Ring epochs carry it too, so an older ring never looks newer
//! ([`registry::recovered`]).
//!
//! The other nodes need no manual step. When rejected, they discard their Raft state and rejoin with their data
//! (`api::process`), and the former voters among them are promoted again.
//!
//! [`registry::recovered`]: kv_coordination::registry::recovered

use std::path::PathBuf;

use kv_config::{Config, CoordinationKind, EngineKind};
use kv_coordination::nookeeper::store::{PathError, RecoverError, Recovered, Survey, recover_path, survey_path};
use kv_coordination::nookeeper::types::{Endpoint, RaftId};
use kv_storage::StorageError;
use kv_storage::home::disk::DiskHome;
use kv_storage::home::{Home, Joined};

use crate::process::open_disk;

/// Why recovery failed. The node's data is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("this cluster uses an external ZooKeeper; recover ZooKeeper instead")]
    External,
    /// The node has no Raft state on disk.
    #[error("{} holds no copy of the coordination service: run this on a cluster member", .0.display())]
    Nothing(PathBuf),
    /// The data directory is unusable, or a running node has locked it.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The Raft state cannot be read or written.
    #[error(transparent)]
    Copy(#[from] PathError<RecoverError>),
}

/// A stopped node that is ready for recovery. Holds the lock on its data directory.
pub struct Recovery {
    home: DiskHome,
    pub joined: Joined,
    /// Its Raft id after the recovery.
    pub own: RaftId,
    pub endpoint: Endpoint,
    /// A summary of its Raft state.
    pub survey: Survey,
}

impl Recovery {
    /// Opens and inspects the node without changing its Raft state.
    pub fn prepare(config: &Config) -> Result<Recovery, RecoveryError> {
        if config.cluster.coordination.kind != CoordinationKind::Embedded {
            return Err(RecoveryError::External);
        }
        let nothing = || RecoveryError::Nothing(config.node.data_dir.clone());
        // Opening a missing directory would create it.
        if config.node.storage.engine == EngineKind::Memory || !config.node.data_dir.is_dir() {
            return Err(nothing());
        }
        let home = open_disk(config)?;
        let identity = home.identity();
        let joined = identity.joined.clone().filter(|_| identity.coordination_made).ok_or_else(nothing)?;
        let survey = survey_path(&home.coordination_file())?;
        // An interrupted recovery may have updated the Raft state but not the identity.
        let generation = identity.generation.max(survey.generation) + 1;
        let own = RaftId { generation, store: identity.store };
        let endpoint = Endpoint { node: joined.node.0, address: config.node.advertise.clone() };
        Ok(Recovery { home, joined, own, endpoint, survey })
    }

    /// Makes the node the only voter of the next generation. Safe to repeat after an interruption.
    pub fn carry_out(mut self) -> Result<Recovered, RecoveryError> {
        let recovered = recover_path(&self.home.coordination_file(), self.own, self.endpoint.clone())?;
        self.home.set_generation(self.own.generation)?;
        self.release()?;
        Ok(recovered)
    }

    /// Closes the data directory. If that fails, the next start recovers as after a crash.
    pub fn release(self) -> Result<(), RecoveryError> {
        // The engine was never opened, so an unclean directory must stay marked as unclean.
        if self.home.was_clean() {
            Box::new(self.home).close()?;
        }
        Ok(())
    }
}
