//! The asynchronous client library. Its manual is in `src/facade/client.rs`.

#![warn(missing_docs)]

mod answer;
mod backup;
mod batch;
pub mod blocking;
mod budget;
mod builder;
mod collection;
mod compat;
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
use std::time::Duration;

pub use answer::{Read, Written};
pub use backup::{Backup, Copied};
#[doc(hidden)]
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
pub use list::{Entry, Items, Listing, Page};
pub use operation::{Add, Answering, Delete, Get, Put};
use tokio::time::Instant;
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
        const REFRESH_PAUSE: Duration = Duration::from_millis(50);
        let timeout = self.topology.settings().timeout;
        let deadline = Instant::now() + timeout;
        loop {
            let link = self.topology.node(node, deadline).await?;
            let report = dispatch::inspect(&link, what.clone(), timeout).await;
            let Some(other) = link.node().filter(|answers| *answers != node) else { return report };
            // Another node has taken this address, so the cached ring is stale.
            if Instant::now() >= deadline {
                let reason = format!("this address belongs to node {other}, not node {node}");
                return Err(ClientError::Connect { tried: vec![(link.address().into(), reason)] });
            }
            tokio::time::sleep(REFRESH_PAUSE).await;
            self.topology.refresh(None, None, deadline).await?;
        }
    }

    /// Requests a diagnostic report from any reachable node.
    pub async fn inspect_any(&self, what: Inspect) -> Result<Inspection, ClientError> {
        dispatch::inspect_any(&self.topology, what).await
    }
}

/// Compiles the examples in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/getting-started/client.md")]
struct Manual;
