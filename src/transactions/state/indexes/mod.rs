//! Keeps the search indexes of a shard in its map, so that they commit, roll back and replicate with the keys.
//! `kv_search` decides what their entries are.
//!
//! The `catalog` lists the indexes. A write updates their entries (`maintenance`), and background `tasks` build and
//! delete them, and split the partitions of vectors. Some keys are not reflected in the entries, so a search reads them
//! itself (`reader`):
//!
//! - those that a build has not reached,
//! - those whose update a large transaction or a slow cleanup has left to a task,
//! - those whose entries would not fit in a transaction, and
//! - those with a TTL that has ended, until cleanup gets to them.

mod catalog;
mod maintenance;
mod reader;
mod stored;
mod tasks;

pub use catalog::{Definitions, Index, SearchCache, UNKNOWN_INDEX, stored_definitions};
pub use reader::Description;
pub use stored::checksum_of;
pub use tasks::{Pause, TaskMonitor};
