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
mod full_bucket;
mod join;
mod one_key;
mod ordinary;
mod plan;
mod prefetch;
mod script_inputs;
mod scripts;
mod slots;
mod step;
mod subscriptions;
mod transaction;
mod transactional;
mod watch;

pub use blocking::run_blocking;
pub use dispatcher::{Dispatch, Dispatcher, is_http};
pub use full_bucket::{adds_data, check_operation};
pub use join::Joiner;
pub use ordinary::interpreter::interpret;
pub use ordinary::runner::run;
pub use plan::Plan;
pub use step::{Split, Step};
pub use subscriptions::push_reply;
pub use transaction::POISONED;
pub use transactional::forwarded::Forwarded;
pub use transactional::leader::STEPS;
pub use transactional::scatter::{Gatherer, Parts};
pub use transactional::{forward, replay};
