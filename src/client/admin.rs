//! The requests that only KV's own tools send.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::request::{Condition, Failure, Operation, Request};
use kv_wire::capabilities::Capabilities;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::collection;
use kv_wire::group::ShardRoutes;

use super::link::{LinkRequest, LinkResponse};
use super::{Backup, Client, ClientError, dispatch, unexpected_response};

/// The crate `kv` does not export this type, so its methods are neither documented nor stable there.
#[derive(Clone, Copy)]
pub struct Admin<'c>(&'c Client);

impl Client {
    /// The requests of KV's own tools. They may change in any release.
    pub fn admin(&self) -> Admin<'_> {
        Admin(self)
    }
}

impl Admin<'_> {
    /// Sends a request to `node`, or an idempotent one to any reachable node.
    pub async fn request(self, node: Option<NodeId>, request: ClientRequest) -> Result<ClientResponse, ClientError> {
        let (response, link) = dispatch::ask(&self.0.topology, node, LinkRequest::Extension(Arc::new(request))).await?;
        match response {
            LinkResponse::Extension(result) => Ok(*result?),
            _ => Err(unexpected_response(link.address(), "a report")),
        }
    }

    /// The commands and limits of any reachable node.
    pub async fn capabilities(self) -> Result<Capabilities, ClientError> {
        match self.request(None, ClientRequest::Capabilities).await? {
            ClientResponse::Capabilities(capabilities) => Ok(capabilities),
            _ => Err(unexpected_response("the node", "a report")),
        }
    }

    /// Empty if the node does not answer.
    pub async fn shard_routes(self) -> ShardRoutes {
        match self.request(None, ClientRequest::ShardRoutes).await {
            Ok(ClientResponse::ShardRoutes(routes)) => routes,
            _ => ShardRoutes::new(),
        }
    }

    /// Like [`Client::backup`], but saves what is left while a loss awaits acceptance, or if a shard cannot be
    /// repaired. The caller must check [`Backup::is_complete`]. The `failed` nodes count as unreachable.
    pub async fn backup_despite_loss(self, nodes: &[NodeId], failed: &[NodeId]) -> Result<Backup, ClientError> {
        self.0.start_backup(nodes, failed, true, None).await
    }

    /// Like [`Admin::backup_despite_loss`], but leaves out the transactional buckets other than these.
    pub async fn backup_of(self, buckets: Option<&BTreeSet<Bytes>>) -> Result<Backup, ClientError> {
        self.0.start_backup(&[], &[], true, buckets).await
    }

    /// Performs an edit, such as one from [`collection`], under a condition. Returns whether it has written.
    pub async fn write_if(self, mut operation: Operation, condition: Condition) -> Result<bool, ClientError> {
        let Operation::Edit { edit, .. } = &mut operation else {
            return Err(Failure::Invalid("only an edit can have a condition".into()).into());
        };
        edit.condition = condition;
        self.0.write_whole(Request { operation, options: Default::default() }, None).await
    }

    /// See [`collection::write_string`].
    pub async fn write_string(
        self,
        key: Key,
        value: Option<Bytes>,
        expires_ms: Option<u64>,
    ) -> Result<(), ClientError> {
        let operation = collection::write_string(key, value, expires_ms);
        self.0.write_whole(Request { operation, options: Default::default() }, None).await.map(drop)
    }

    /// See [`collection::create_string`]. Returns whether the key was absent.
    pub async fn create_string(self, key: Key, value: Bytes, expires_ms: u64) -> Result<bool, ClientError> {
        let operation = collection::create_string(key, value, expires_ms);
        self.0.write_whole(Request { operation, options: Default::default() }, None).await
    }
}
