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
//! `connection` reads it, and `execution` chooses one of two data paths by the kind of the selected bucket. The files
//! `execution/ordinary/mod.rs` and `execution/transactional/mod.rs` each follow a `SET` to the disk.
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

pub use commands::config::{follow_bucket_change, set_all_notifications};
pub use commands::server::REDIS_VERSION;
pub use execution::check_operation;
pub use execution::ordinary::interpreter::interpret;
pub use execution::transactional::leader::STEPS;
pub use execution::transactional::replay::{can_replay, replay};
pub use store::standalone::Standalone;
pub use store::{acl, memory, persistence};
pub use table::{capabilities, is_known as is_known_in_rules};
