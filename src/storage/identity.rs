//! `store.toml`: the identity of the store in a data directory.
//!
//! The file is readable text and ends in a checksum, because mistaking one store for another is worse than refusing to
//! start. The format number is read first, so that another format is not reported as corruption.

use std::path::Path;

use kv_core::id::{ClusterId, NodeId, StoreId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::StorageError;

pub(super) const FILE: &str = "store.toml";

/// The format of a new or [migrated](crate::fjall::migration) data directory. The previous release can open it.
pub(super) const FORMAT_NEW: u64 = 5;
/// The first format with a keyspace for each pattern of writes.
pub(super) const FORMAT_OF_KEYSPACES: u64 = 4;
/// The newest format of a data directory. Each release that enables new stored records raises it.
pub const FORMAT_MAX: u64 = 6;
/// The oldest format that this program migrates. Format 1 derived the store ID from the node ID, so a wiped
/// store was indistinguishable from its predecessor.
const FORMAT_MIN: u64 = 3;

const HEADER: &str = "# What this data directory of KV holds. Written by the node; a changed file is refused.\n";
const CHECKSUM: &str = "checksum = ";

/// The contents of `store.toml`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub engine: String,
    /// Chosen at random when the directory was created, or assigned when the store joined.
    pub store: StoreId,
    /// How often the directory has been opened, including this time.
    pub start: u64,
    /// Whether the engine's files were completely created. If so, their absence is corruption.
    pub engine_made: bool,
    /// The same for the coordination file. A store that has lost its Raft log and vote must not vote under its old ID.
    pub coordination_made: bool,
    /// The highest generation of the coordination service that the store has taken part in.
    pub generation: u32,
    /// `None` until the store founds or joins a cluster.
    pub joined: Option<Joined>,
    /// The store that replaces this one; set only during a quarantine.
    pub(super) successor: Option<StoreId>,
    pub(super) format: u64,
}

/// The cluster and node that a store belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joined {
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    pub node: NodeId,
}

/// The file's schema.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    format: u64,
    engine: String,
    store: StoreId,
    start: u64,
    engine_made: bool,
    coordination_made: bool,
    generation: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<ClusterId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    successor: Option<StoreId>,
}

#[derive(Deserialize)]
struct AnyFormat {
    format: u64,
}

impl Identity {
    /// A new store at its first start.
    pub(super) fn fresh(engine: &str, store: StoreId) -> Identity {
        Identity {
            engine: engine.into(),
            store,
            start: 1,
            engine_made: false,
            coordination_made: false,
            generation: 0,
            joined: None,
            successor: None,
            format: FORMAT_NEW,
        }
    }

    /// Describes the store for error messages.
    pub(super) fn describe(&self) -> String {
        match &self.joined {
            Some(Joined { name, node, .. }) => format!("store {} of node {node} in cluster {name:?}", self.store),
            None => format!("store {}, which belongs to no cluster yet", self.store),
        }
    }

    pub(super) fn encode(&self) -> Result<String, toml::ser::Error> {
        let Identity { engine, store, start, engine_made, coordination_made, generation, joined, successor, format } =
            self.clone();
        let (cluster, cluster_id, node) =
            joined.map_or((None, None, None), |joined| (Some(joined.name), Some(joined.cluster), Some(joined.node)));
        let stored = Stored {
            format,
            engine,
            store,
            start,
            engine_made,
            coordination_made,
            generation,
            cluster,
            cluster_id,
            node,
            successor,
        };
        let body = format!("{HEADER}{}", toml::to_string(&stored)?);
        Ok(format!("{body}{CHECKSUM}\"{:016x}\"\n", xxh3_64(body.as_bytes())))
    }

    /// `path` is used only in errors.
    pub(super) fn decode(path: &Path, content: &[u8]) -> Result<Identity, StorageError> {
        let corrupt = |detail: &str| StorageError::corrupt(path, detail);
        let content = str::from_utf8(content).map_err(|_| corrupt("it is not text"))?;
        match toml::from_str(content) {
            Ok(AnyFormat { format: found }) if found > FORMAT_MAX => {
                return Err(StorageError::NewerFormat { path: path.into(), found, known: FORMAT_MAX });
            }
            Ok(AnyFormat { format: found }) if found < FORMAT_MIN => {
                return Err(StorageError::OlderFormat { path: path.into(), found, known: FORMAT_NEW });
            }
            _ => {}
        }
        let body_bytes = content.rfind(CHECKSUM).ok_or_else(|| corrupt("it is truncated"))?;
        let (body, checksum) = content.split_at(body_bytes);
        if checksum != format!("{CHECKSUM}\"{:016x}\"\n", xxh3_64(body.as_bytes())) {
            return Err(corrupt("its checksum does not match; it is corrupt or was edited"));
        }
        let stored: Stored = toml::from_str(body).map_err(|error| corrupt(error.message()))?;
        let joined = match (stored.cluster, stored.cluster_id, stored.node) {
            (Some(name), Some(cluster), Some(node)) => Some(Joined { cluster, name, node }),
            (None, None, None) => None,
            _ => return Err(corrupt("it must have all or none of cluster, cluster_id and node")),
        };
        let Stored { engine, store, start, engine_made, coordination_made, generation, successor, format, .. } = stored;
        Ok(Identity { engine, store, start, engine_made, coordination_made, generation, joined, successor, format })
    }

    /// See [`Home::adopt`](super::home::Home::adopt). `path` is used only in errors.
    pub(super) fn adopt(&mut self, path: &Path, joined: Joined, store: StoreId) -> Result<(), StorageError> {
        match &self.joined {
            Some(before) if *before == joined && self.store == store => Ok(()),
            Some(Joined { cluster, name, node }) => Err(StorageError::Belongs {
                path: path.into(),
                store: self.store,
                cluster: *cluster,
                name: name.clone(),
                node: *node,
            }),
            None => {
                (self.joined, self.store) = (Some(joined), store);
                Ok(())
            }
        }
    }

    pub(super) fn withdraw_start(&mut self) {
        self.start = self.start.saturating_sub(1);
    }

    /// Raises the generation; fails if it is already higher. `path` is used only in errors.
    pub(super) fn raise(&mut self, path: &Path, generation: u32) -> Result<(), StorageError> {
        if generation < self.generation {
            let known = self.generation;
            return Err(StorageError::OlderGeneration { path: path.into(), given: generation, known });
        }
        self.generation = generation;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        let joined = Joined { cluster: ClusterId(7), name: "a \"cluster\"".into(), node: NodeId(3) };
        Identity {
            start: 7,
            engine_made: true,
            generation: 2,
            joined: Some(joined),
            successor: Some(StoreId(5)),
            ..Identity::fresh("fjall", StoreId(u128::MAX))
        }
    }

    #[test]
    fn reads_what_it_wrote() {
        for identity in [identity(), Identity::fresh("memory", StoreId(0))] {
            let content = identity.encode().unwrap();
            assert_eq!(Identity::decode(Path::new(FILE), content.as_bytes()).unwrap(), identity);
        }
    }

    /// Every bit flipped and every length cut, one at a time: never believed, never a panic.
    #[test]
    fn damage_never_passes() {
        let content = identity().encode().unwrap().into_bytes();
        for bit in 0..content.len() * 8 {
            let mut flipped = content.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            Identity::decode(Path::new(FILE), &flipped).unwrap_err();
        }
        for cut in 0..content.len() {
            Identity::decode(Path::new(FILE), &content[..cut]).unwrap_err();
        }
    }

    #[test]
    fn another_format_is_called_newer_or_older() {
        let read = |text: &str| Identity::decode(Path::new(FILE), text.as_bytes()).unwrap_err();
        let error = read("format = 99\nshape = \"unknown to this version\"\n");
        assert!(matches!(error, StorageError::NewerFormat { found: 99, known: FORMAT_MAX, .. }), "{error}");
        let error = read("format = 1\nnode = 1\n");
        assert!(matches!(error, StorageError::OlderFormat { found: 1, known: FORMAT_NEW, .. }), "{error}");
    }
}
