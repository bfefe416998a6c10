//! The asynchronous client library. See [`blocking`] for programs without a tokio runtime.
//!
//! A [`Client`] fetches the ring from any node and then sends each request directly to a primary replica of its key. It
//! keeps one connection per node. All clones share those connections, and concurrent requests are pipelined and
//! batched.
//!
//! ```
//! # #[cfg(feature = "server")]
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use kv::client::Client;
//!
//! let servers = ["localhost:8000", "localhost:8001", "localhost:8002"];
//! # let cluster = kv::testing::Cluster::start(3).await?;
//! # let servers = cluster.servers();
//! let client = Client::connect(servers).await?;
//! client.put("foo", "bar").w(3).await?;
//! let read = client.get("foo").r(2).await?;
//! assert_eq!(read.value().map(|v| &v[..]), Some(&b"bar"[..]));
//! # Ok(())
//! # }
//! # #[cfg(not(feature = "server"))]
//! # fn main() {}
//! ```
//!
//! # Routing
//!
//! Awaiting a [`Get`], [`Put`] or [`Delete`] sends it to the key's preferred primary. If that node is down or slow, the
//! client tries the other primaries and then any node. Each connection has a bounded queue, and a request waits for
//! room in it until its timeout.
//!
//! # Retries
//!
//! Reads are retried freely. A write is retried only if it certainly was not applied: it was never sent, or the node
//! said so. If the connection breaks after a write was sent, the result is [`ClientError::OutcomeUnknown`]. Read the
//! key before writing it again.
//!
//! An overloaded node returns a retry delay, which the client follows with exponential backoff. These retries and
//! hedged reads share a budget of one per ten requests, with a burst of 100, so that clients cannot amplify an
//! overload. When the budget is used up, the caller gets [`Failure::Overloaded`] immediately.
//!
//! # Failure detection
//!
//! A refused or broken connection moves requests to other nodes immediately. A connection with requests in flight is
//! pinged, and closed after one second of silence ([`Builder::dead_after`]). A read that has waited 200 ms is also sent
//! to a second node (a hedged read).
//!
//! # Listing
//!
//! [`Client::keys`] and [`Client::entries`] page through a bucket and return each live key once, even while nodes join
//! and leave. The only state between pages is a cursor in the client.
//!
//! # Collections
//!
//! Redis clients can store a hash, set, sorted set or list under a key. Operations on values fail on such a key with
//! [`ClientError::is_wrong_type`], while writes and deletes replace it. [`Get::any_type`], [`Client::any_entries`] and
//! [`Client::put_collection`] read and write whole collections. [`Client::counter`], [`Client::set`] and
//! [`Client::map`] change single elements.
//!
//! # Limits
//!
//! The client does not cache values, does not resolve siblings and does not order concurrent requests.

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

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

pub use answer::{Read, Written};
pub use backup::{Backup, Copied};
pub use builder::Builder;
pub use collection::{AnyEntry, AnyRead, AnyValue, PutCollection};
pub use conditional::Conditional;
pub use context::{BadContext, Context};
pub use data_types::{Counter, Map, Set};
pub use error::ClientError;
pub use list::{Entry, Items, Listing, Page};
pub use operation::{Add, Answering, Delete, Get, Put};

pub use crate::core::bucket::{BlindWrite, QuorumSize};
pub use crate::core::collection::Contents;
pub use crate::core::request::{Failure, Value};

use crate::core::id::NodeId;
use crate::wire::report::{Inspect, Inspection, RingReport};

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
#[doc = include_str!("../../docs/client.md")]
struct Manual;
