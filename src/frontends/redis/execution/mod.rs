//! From a parsed command to its reply.
//!
//! The `dispatcher` checks a command's `authorization`, and either queues it in a `transaction` or makes its `plan`.
//! For that it chooses one of two `data_path`s, by the kind of the selected bucket:
//!
//! | path | unit of order | who runs the command | replication |
//! |---|---|---|---|
//! | [`ordinary`] | one key | the client's node, or the key's primary | quorums |
//! | [`transactional`] | one shard | the shard's leader | Raft |
//!
//! Each of the two folders describes the life of a `SET`, and neither imports the other. Both evaluate `step`s with the
//! same `semantics`, and leave the commands without keys to `local`. `transaction`, `watch` and `blocking` have a
//! counterpart in each folder.

mod acl;
pub mod authorization;
mod blocked;
mod blocking;
#[cfg(test)]
mod cost_tests;
mod data_path;
mod dispatcher;
mod full_bucket;
mod join;
mod local;
mod one_key;
pub mod ordinary;
mod plan;
mod prefetch;
mod script_inputs;
mod scripts;
mod slots;
mod step;
mod subscriptions;
mod transaction;
pub mod transactional;
mod watch;
mod watch_size;

pub use blocked::CLOSING;
pub use blocking::run_blocking;
pub use data_path::DataPath;
pub use dispatcher::{Dispatch, Dispatcher, is_http};
pub use full_bucket::{adds_data, check_operation};
pub use join::Joiner;
pub use plan::Plan;
pub use prefetch::prefetch;
pub use scripts::declares_no_writes;
pub use step::{KeyStep, Split};
pub use subscriptions::push_reply;
pub use transaction::POISONED;
