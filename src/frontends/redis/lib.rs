//! The Redis protocol front end. `docs/reference/redis.md` describes what it promises to clients.
//!
//! The wire format is in `kv_resp`, and the script sandbox in `kv_lua`.
//! Each module imports only modules below it in this table, which `tests/architecture.rs` enforces.
//!
//! | module | job |
//! |---|---|
//! | [`listener`] | accepts connections |
//! | `connection` | socket I/O, per-key ordering of pipelined commands, backpressure |
//! | [`browse`] | single-key commands for the web console |
//! | `execution` | authorizes commands and turns them into requests; transactions; the program interpreter |
//! | `table` | every command's name, arity, keys, access class and handler |
//! | `commands` | handlers that need the session or several requests |
//! | `session` | a connection's user, database and protocol |
//! | [`collections`] | reads of whole collections for the native and HTTP APIs |
//! | `store` | asynchronous requests to the cluster, with admission control |
//! | `semantics` | single-key commands as pure functions over a typed value |
//! | `arguments`, `error` | argument parsing and error replies |
//! | `pacer` | tells long loops when to yield |
//!
//! # The path of a command
//!
//! Most commands become *steps*: calls of a `semantics` function, or of a script, on one key. `GET` is one step, and
//! `MSET` is one per key. A connection queues steps by key and keeps one request in flight for each key, which carries
//! the steps that were waiting. Steps that only read share one `Get` and run on this node. Plain writes also run here,
//! and their result is one `Put`. A lone `DEL` or `INCR` is an operation of the store. Other steps travel as a
//! *program* to the key's primary, which runs them atomically with [`interpret`]. `EXEC` groups its steps by key and
//! takes the same routes.
//!
//! The `Get` of a collection returns only its root. If this node lacks the other pages, the steps run on a replica that
//! has them. `commands::multi` composes the collection commands over several keys from single-key commands.
//!
//! In a transactional bucket, a connection has one queue for all keys. `execution::forward` sends its commands to the
//! bucket's leader, where [`STEPS`] call the same `semantics` functions.
//!
//! `docs/development.md` describes how to add a command.

mod arguments;
pub mod browse;
pub mod collections;
mod commands;
mod connection;
mod error;
mod execution;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
pub mod listener;
mod pacer;
mod semantics;
mod session;
mod store;
mod table;

pub use commands::config::{set_all_notifications, set_notifications};
pub use commands::server::REDIS_VERSION;
pub use execution::replay::{can_replay, replay};
pub use execution::{STEPS, check_operation, interpret};
pub use store::standalone::{Behavior, Standalone};
pub use store::{acl, memory, persistence};
pub use table::{capabilities, is_known as is_known_in_rules};
