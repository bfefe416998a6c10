//! Reads and changes a cluster's buckets, indexes, members and users through the client, for the other tools.

pub mod acl;
pub mod buckets;
pub mod bulk_delete;
mod evictions;
pub mod indexes;
pub mod members;
pub mod tree;

pub use evictions::EvictionCheck;
pub use tree::Tree;
