//! Reads and conditional writes of znodes.

use bytes::Bytes;
use kv_cli_runtime::CliError;
use kv_client::{Client, ClientError};
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeNode, TreeRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Concurrent requests. They run in a node's session, which allows 64 writes in flight including the node's own.
pub const BATCH: usize = 16;

#[derive(Clone, Copy)]
pub struct Tree<'a> {
    pub client: &'a Client,
    /// Whether reads reflect every acknowledged write. Such reads need a leader.
    pub sync: bool,
}

/// A decoded JSON record.
#[derive(Default)]
pub struct Record<T> {
    pub value: T,
    /// The znode's version; `None` if it does not exist.
    pub version: Option<u64>,
}

impl Tree<'_> {
    pub async fn get(self, path: &str) -> Result<Option<TreeNode>, CliError> {
        match self.client.tree(TreeRequest::Get { path: path.into(), sync: self.sync }).await {
            Ok(TreeAnswer::Node(node)) => Ok(Some(node)),
            Ok(_) => Err(CliError::unexpected_response()),
            Err(ClientError::Tree(TreeFailure::NoNode { .. })) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the children's names, and whether the node truncated the list.
    pub async fn children(self, path: &str) -> Result<(Vec<String>, bool), CliError> {
        match self.client.tree(TreeRequest::List { path: path.into(), recursive: false, sync: self.sync }).await {
            Ok(TreeAnswer::Listing { names, left_off, .. }) => Ok((names, left_off)),
            Ok(_) => Err(CliError::unexpected_response()),
            Err(ClientError::Tree(TreeFailure::NoNode { .. })) => Ok((vec![], false)),
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces the znode if it has `version`, or creates it if `version` is `None`. Returns the new version, or `None`
    /// if the condition failed or the parent does not exist.
    pub async fn put(self, path: &str, data: Bytes, version: Option<u64>) -> Result<Option<u64>, CliError> {
        let request = match version {
            Some(_) => TreeRequest::Set { path: path.into(), data, expected: version },
            None => TreeRequest::Create { path: path.into(), data, sequential: false, held: false },
        };
        match self.client.tree(request).await {
            Ok(TreeAnswer::Written { stat, .. }) => Ok(Some(stat.version)),
            Ok(_) => Err(CliError::unexpected_response()),
            Err(ClientError::Tree(
                TreeFailure::BadVersion { .. } | TreeFailure::NodeExists { .. } | TreeFailure::NoNode { .. },
            )) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub async fn read<T: DeserializeOwned>(self, path: &str) -> Result<Option<Record<T>>, CliError> {
        let Some(node) = self.get(path).await? else { return Ok(None) };
        let value = serde_json::from_slice(&node.data).map_err(|error| CliError::file(path.as_ref(), error))?;
        Ok(Some(Record { value, version: Some(node.stat.version) }))
    }

    /// Stores the record unless it has changed since it was read. Returns whether it was stored.
    pub async fn write<T: Serialize>(self, path: &str, record: &mut Record<T>) -> Result<bool, CliError> {
        let data = serde_json::to_vec(&record.value).map_err(|error| CliError::file(path.as_ref(), error))?;
        let version = self.put(path, data.into(), record.version).await?;
        record.version = version.or(record.version);
        Ok(version.is_some())
    }

    /// Changes a record atomically, and repeats `change` if another client has written meanwhile.
    pub async fn update<T, R>(self, path: &str, change: impl Fn(&mut T) -> R) -> Result<R, CliError>
    where
        T: Serialize + DeserializeOwned + Default + Clone + PartialEq,
    {
        loop {
            let mut record = self.read::<T>(path).await?.unwrap_or_default();
            let before = record.value.clone();
            let result = change(&mut record.value);
            if record.value == before || self.write(path, &mut record).await? {
                return Ok(result);
            }
        }
    }
}

pub fn child(parent: &str, name: &str) -> String {
    format!("{}/{name}", parent.trim_end_matches('/'))
}
