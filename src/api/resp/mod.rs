//! Redis's protocol, for `redis-cli` and every Redis client.
//!
//! A thin skin over the same [`Request`](crate::core::request::Request) as native frames: the same quorums, limits and errors. [`listener`]
//! accepts; a `connection` is one task on one arbiter: its `parser` cuts what was read into `commands`, each of which turns into requests,
//! `pipeline` lets them overlap and keeps the answers in their order, `reply` writes them. Database 0 is the bucket `default`. Until the node
//! serves, and on a locked one until the client has logged in, the `lobby` answers.
//!
//! A command about one key is a `deed`: alone it is a request; between `MULTI` and `EXEC`, or from a script (`lua`), it is part of a
//! `program`, which is run where the key is edited. What each command promises stands in `docs/redis.md`.
//!
//! Commands of one connection happen in their order, pipelined or not.

mod arguments;
mod commands;
mod connection;
mod deed;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
mod glob;
mod lcs;
pub mod listener;
mod lobby;
mod lua;
mod order;
mod pipeline;
mod positions;
mod program;
mod protocol;
mod refusal;
mod scripts;
mod session;
mod step;

pub use program::interpret;
