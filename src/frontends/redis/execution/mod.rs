//! From a parsed command to its reply.
//!
//! The `dispatcher` authorizes a command and either queues it in a `transaction` or turns it into a `plan`. Most plans
//! consist of `step`s. The `runner` picks the cheapest request that carries a key's steps, and the `interpreter`
//! evaluates them, on this node or on the key's primary. In a transactional bucket, `forward` sends whole commands to
//! the `leader` instead, of the shard that `sharding` picks. `scatter` runs those that need several shards.

mod acl;
mod blocking;
#[cfg(test)]
mod cost_tests;
mod dispatcher;
pub mod forward;
mod forwarded;
mod full_bucket;
mod interpreter;
mod join;
mod key_script;
mod leader;
mod many_keys;
mod one_key;
mod plan;
mod prefetch;
pub mod replay;
mod runner;
mod scatter;
mod schedule;
mod script_inputs;
mod scripts;
mod sharding;
mod slots;
mod step;
mod subscriptions;
mod transaction;
mod watch;

pub use blocking::run_blocking;
pub use dispatcher::{Dispatch, Dispatcher, is_http};
pub use forwarded::Forwarded;
pub use full_bucket::{adds_data, check_operation};
pub use interpreter::interpret;
pub use join::Joiner;
pub use leader::STEPS;
pub use plan::Plan;
pub use runner::run;
pub use scatter::{Gatherer, Parts};
pub use step::{Split, Step};
pub use subscriptions::push_reply;
pub use transaction::POISONED;
