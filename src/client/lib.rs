//! The asynchronous client library. Its manual is in `src/facade/client.rs`.

#![warn(missing_docs)]

mod admin;
mod answer;
mod backup;
mod batch;
pub mod blocking;
mod budget;
mod builder;
mod collection;
mod conditional;
mod context;
mod data_types;
mod dispatch;
mod error;
mod link;
mod list;
mod operation;
mod retry;
pub mod servers;
mod topology;
mod tree;
mod typed;

use std::sync::Arc;

pub use admin::Admin;
pub use answer::{Read, Written};
pub use backup::{Backup, BackupAdmin, Copied};
pub use backup::{IncompleteBucket, ReplicaFault};
pub use builder::Builder;
pub use collection::{AnyEntry, AnyRead, AnyValue, PutCollection};
pub use conditional::Conditional;
pub use context::{BadContext, Context};
pub use data_types::{Counter, Map, Set};
pub use error::ClientError;
pub use kv_core::bucket::{BlindWrite, Locality, QuorumSize};
pub use kv_core::collection::stream::{StreamEntry, StreamHeader, StreamId};
pub use kv_core::collection::{AnyContents, ConsumerContents, Contents, GroupContents, StreamContents};
use kv_core::id::NodeId;
pub use kv_core::request::{Failure, Value};
use kv_wire::report::{Inspect, Inspection, RingReport};
use link::{LinkRequest, LinkResponse};
pub use list::{Entry, Items, Listing, Page};
pub use operation::{Add, Answering, Delete, Get, Put};
pub use typed::{TypedEntry, TypedRead, TypedValue};

/// A handle to a cluster. Clones are cheap and share the connections, which close when the last clone is dropped.
///
/// A client must be created inside a tokio runtime, and its connections run on that runtime.
#[derive(Clone)]
pub struct Client {
    topology: Arc<topology::Topology>,
}

impl Client {
    /// Connects with default settings. `servers` are the `host:port` addresses of one or more nodes.
    ///
    /// # Errors
    /// As [`Builder::connect`].
    pub async fn connect<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> Result<Client, ClientError> {
        Client::builder().servers(servers).connect().await
    }

    /// Returns a [`Builder`] for timeouts, TLS and authentication.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The client's cached copy of the ring and the bucket properties.
    pub fn ring(&self) -> Arc<RingReport> {
        self.topology.view().report.clone()
    }

    /// Requests a diagnostic report from one node. Meant for administration tools.
    ///
    /// # Errors
    /// [`ClientError::UnknownNode`] if the node is not in the ring even after a refresh, and [`ClientError::Connect`]
    /// if it cannot be reached.
    pub async fn inspect(&self, node: NodeId, what: Inspect) -> Result<Inspection, ClientError> {
        self.report(Some(node), what).await
    }

    /// Requests a diagnostic report from any reachable node.
    pub async fn inspect_any(&self, what: Inspect) -> Result<Inspection, ClientError> {
        self.report(None, what).await
    }

    async fn report(&self, node: Option<NodeId>, what: Inspect) -> Result<Inspection, ClientError> {
        match dispatch::ask(&self.topology, node, LinkRequest::Inspect(what)).await? {
            (LinkResponse::Report(result), _) => Ok(*result?),
            (_, link) => Err(unexpected_response(link.address(), "a report")),
        }
    }
}

fn unexpected_response(address: &str, kind: &str) -> ClientError {
    ClientError::Protocol { address: address.into(), reason: format!("unexpected response to {kind} request") }
}

/// Compiles the examples in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/getting-started/client.md")]
struct Manual;
