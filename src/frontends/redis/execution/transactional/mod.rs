//! The data path of transactional buckets, in which a Raft group orders all keys of a shard.
//!
//! # The life of `SET foo bar`
//!
//! On the client's node:
//!
//! 1. The [`planner`] keeps the command whole, and [`sharding`] picks the shard of `foo`. The command waits behind the
//!    connection's earlier ones for that shard (`connection/batch.rs`).
//! 2. [`forward`] encodes the commands that wait together as the *steps* of one request, and submits it through the
//!    connection's request slot. If every command in its input would only be forwarded, the connection skips the
//!    planner and encodes the steps itself (`connection/run.rs`).
//!
//! The rest is in `src/transactions`, except for step 5:
//!
//! 3. `RequestSlot::submit` (`shard_client/slot.rs`) gives the request a sequence number. Its `Delivery` sends it to
//!    the leader, and again to each new leader until one answers.
//! 4. The leader's loop (`leader/request_loop.rs`) passes it to the `Executor` (`state/executor.rs`), which runs
//!    requests one after another, on top of the changes that are not committed yet.
//! 5. For each step, the executor calls [`leader::STEPS`] in this folder, which the daemon has passed to it. That
//!    evaluates `semantics::strings::set` on the key's record, and encodes the reply. `plain.rs` is a shortcut for the
//!    usual case.
//! 6. `Layers::seal` makes one Raft entry of the changed records of many requests, with their sequence numbers and
//!    replies. On each replica, `Log::append` (`raft/log.rs`) hands it to the disk writer, which both paths share.
//! 7. Once a majority has stored the entry, by default with an fsync, it is committed. The leader releases the replies
//!    (`leader/replies.rs`), and the client's node copies `OK` to the connection.
//! 8. Every replica applies the entry in memory. Later `raft/checkpoint.rs` writes the records of many entries to the
//!    storage engine, and the log is truncated.
//!
//! The write runs once even if the leader fails in between, because the next leader finds the recorded reply exactly if
//! the write was committed. `src/transactions/shard_client/mod.rs` has the whole argument.
//!
//! # Other commands
//!
//! A script or an [`exec`] is one step, and so atomic. [`scatter`] divides a command such as `MGET` among several
//! shards, and then only each part is atomic. After a resharding, [`routing`] finds the new shards of the commands that
//! were waiting.

pub mod blocking;
pub mod exec;
pub mod forward;
pub mod forwarded;
pub mod leader;
mod plain;
pub mod planner;
pub mod replay;
pub mod routing;
pub mod scatter;
pub mod sharding;
pub mod watch;
