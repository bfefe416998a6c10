//! An in-process cluster for tests.
//!
//! [`Cluster::start`] runs complete nodes, with the same actors, sockets and files as `kv-server`, on free loopback
//! ports and in a temporary directory. Each node has its own thread and event loop, independent of the test's runtime.
//! Dropping the cluster stops the nodes and deletes their data.
//!
//! ```
//! use kv::NodeId;
//! use kv::testing::Cluster;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = Cluster::start(3).await?;
//! let client = cluster.client().await?;
//! client.put("foo", "bar").w(3).await?;
//!
//! cluster.stop(NodeId(3)).await?;
//! assert!(client.put("foo", "baz").w(3).strict().await.is_err());
//! let read = client.get("foo").r(2).await?;
//! assert_eq!(read.value().map(|value| &value[..]), Some(&b"bar"[..]));
//!
//! cluster.restart(NodeId(3)).await?;
//! client.put("foo", "baz").w(3).strict().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A thread cannot be killed, so these nodes always shut down cleanly. Testing a crash needs real processes.

pub use kv_testing::{Builder, Cluster, ClusterError};
