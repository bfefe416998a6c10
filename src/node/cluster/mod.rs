//! The node's membership.
//!
//! [`bootstrap`] joins the cluster, `cluster_connection` follows it, and `driver` advances rebalances. [`view`] has the
//! snapshots that actors read without a message, and [`lease`] guards strict requests.

pub mod bootstrap;
pub(crate) mod cluster_connection;
pub(crate) mod divergence;
pub(crate) mod driver;
mod full_disk;
pub mod lease;
pub mod view;
