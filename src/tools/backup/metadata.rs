//! The metadata of a backup: users, the znodes of applications, and the definitions of search indexes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::future::try_join_all;
use kv_admin::Tree;
use kv_admin::tree::{BATCH, child};
use kv_cli_runtime::{CliError, note};
use kv_coordination::registry::offline::record;
use kv_coordination::registry::{ROOT, USERS};
use kv_coordination::tree::{Path, SEQUENCE_DIGITS, Tree as StoredTree};
use kv_core::access::Users;
use kv_core::id::ClusterId;
use kv_wire::index::IndexDefinition;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::history::{HISTORY, History};
use crate::manifest::{MetadataSummary, checksum};

pub const METADATA: &str = "metadata.json";

/// The contents of `metadata.json`.
#[derive(Default, Serialize, Deserialize)]
pub struct Metadata {
    /// The clusters whose metadata had been restored into this one.
    pub ancestors: BTreeSet<ClusterId>,
    pub users: Users,
    /// The persistent znodes outside `/kv`, in breadth-first order. Includes the root only if it has data.
    pub znodes: Vec<Znode>,
    /// Znodes with more children than the node would list.
    pub truncated: Vec<String>,
    /// By bucket.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub indexes: BTreeMap<String, Vec<IndexDefinition>>,
}

#[derive(Serialize, Deserialize)]
pub struct Znode {
    pub path: String,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub data: Bytes,
    /// One more than the highest sequence number of its children, if any has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_sequence: Option<u64>,
}

impl Metadata {
    /// Reads one znode at a time, so the result is not an atomic snapshot.
    pub async fn read(tree: Tree<'_>) -> Result<Metadata, CliError> {
        let users = tree.read::<Users>(USERS).await?.unwrap_or_default().value;
        let ancestors = tree.read::<History>(HISTORY).await?.unwrap_or_default().value.completed(&users);
        let mut metadata = Metadata { ancestors, users, znodes: vec![], truncated: vec![], indexes: BTreeMap::new() };
        let mut level = vec!["/".to_string()];
        while !level.is_empty() {
            for batch in std::mem::take(&mut level).chunks(BATCH) {
                let found = try_join_all(batch.iter().map(|path| visit(tree, path))).await?;
                for (znode, children, is_truncated) in found.into_iter().flatten() {
                    level.extend(children.iter().map(|name| child(&znode.path, name)).filter(|path| path != ROOT));
                    metadata.truncated.extend(is_truncated.then(|| znode.path.clone()));
                    if znode.path != "/" || !znode.data.is_empty() || znode.next_sequence.is_some() {
                        metadata.znodes.push(znode);
                    }
                }
            }
        }
        Ok(metadata)
    }

    /// The metadata in the znodes of a stopped node.
    pub fn of_stored(tree: &StoredTree) -> Option<Metadata> {
        let users = record::<Users>(tree, USERS).ok()?.unwrap_or_default();
        let ancestors = record::<History>(tree, HISTORY).ok()?.unwrap_or_default().completed(&users);
        let mut metadata = Metadata { ancestors, users, ..Metadata::default() };
        let mut paths = VecDeque::from([Path::root()]);
        while let Some(path) = paths.pop_front() {
            let node = tree.get(&path).ok()?;
            if node.stat.owner.is_some() || path.as_str() == ROOT {
                continue;
            }
            let children = tree.children(&path).ok()?.names;
            for name in &children {
                paths.push_back(path.child(name).ok()?);
            }
            let next_sequence = next_sequence(&children, node.stat.children_version);
            if !path.is_root() || !node.data.is_empty() || next_sequence.is_some() {
                metadata.znodes.push(Znode { path: path.as_str().into(), data: node.data, next_sequence });
            }
        }
        Some(metadata)
    }

    pub fn summary(&self, stored: &[u8]) -> MetadataSummary {
        MetadataSummary {
            users: self.users.by_name.len(),
            znodes: self.znodes.len(),
            indexes: self.indexes.values().map(Vec::len).reduce(|sum, count| sum + count),
            checksum: checksum(stored),
        }
    }

    pub fn warn_if_incomplete(&self) {
        for path in &self.truncated {
            note(format_args!("warning: the backup lacks some children of znode {path}, which has too many to list"));
        }
    }
}

/// Returns the znode, its children and whether that list is truncated, or `None` if it is ephemeral or was deleted.
async fn visit(tree: Tree<'_>, path: &str) -> Result<Option<(Znode, Vec<String>, bool)>, CliError> {
    let Some(node) = tree.get(path).await?.filter(|node| node.stat.owner.is_none()) else { return Ok(None) };
    let (children, is_truncated) = if node.stat.children > 0 { tree.children(path).await? } else { (vec![], false) };
    let next_sequence = next_sequence(&children, node.stat.children_version);
    Ok(Some((Znode { path: node.path, data: node.data, next_sequence }, children, is_truncated)))
}

fn next_sequence(children: &[String], children_version: u64) -> Option<u64> {
    // A name can end in other digits, such as a timestamp. A sequence number is below the count of changes to the
    // parent's children, to which the listing may have added.
    let limit = children_version + children.len() as u64;
    let highest = children.iter().filter_map(|name| sequence_number(name)).filter(|number| *number < limit).max();
    highest.map(|highest| highest + 1)
}

pub fn sequence_number(name: &str) -> Option<u64> {
    let digits = name.get(name.len().checked_sub(SEQUENCE_DIGITS)?..)?;
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

fn to_base64<S: Serializer>(data: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&BASE64_STANDARD.encode(data))
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(from)?).map(Bytes::from).map_err(de::Error::custom)
}
