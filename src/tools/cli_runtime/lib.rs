//! What the commands of `kv-cli` share with the libraries below them, `kv-backup` and `kv-import`: errors and exit
//! codes, signals, progress, and access to a cluster's metadata. The server uses none of it.

pub mod acl;
pub mod buckets;
pub mod bulk_delete;
pub mod compat;
pub mod duration;
mod evictions;
mod exit;
mod in_flight;
pub mod indexes;
pub mod interrupt;
pub mod members;
mod name;
pub mod page_file;
mod progress;
mod runtime;
pub mod text;
pub mod tree;

pub use evictions::EvictionCheck;
pub use exit::{CliError, Exit, is_transient};
pub use in_flight::{InFlight, MAX_IN_FLIGHT};
pub use interrupt::Interrupt;
pub use name::Name;
pub use progress::Progress;
pub use runtime::{CliFuture, block_on, now_ms, run_blocking};
pub use text::{count, note, quoted};
pub use tree::Tree;
