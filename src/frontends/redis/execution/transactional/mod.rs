//! The data path of transactional buckets, in which a Raft group orders all keys of a shard.
//!
//! # The life of `SET foo bar`
//!
//! On the client's node:
//!
//! 1. The [`planner`] keeps the command whole, and [`sharding`] picks the shard of `foo`. The command waits behind the
//!    connection's earlier ones for that shard (`connection/pipeline.rs`).
//! 2. [`forward`] encodes the commands that wait together as the *steps* of one request, and submits it through the
//!    connection's request slot.
//!
//! The rest is in `src/transactions`, except for step 5:
//!
//! 3. `RequestSlot::submit` (`router/slot.rs`) gives the request a sequence number. Its `Delivery` sends it to the
//!    leader, and again to each new leader until one answers.
//! 4. The leader's loop (`leader/request_loop.rs`) passes it to the `Executor` (`state/executor.rs`), which runs
//!    requests one after another, on top of the changes that are not committed yet.
//! 5. For each step, the executor calls [`leader`] in this folder. That evaluates `semantics::strings::set` on the
//!    key's record, and encodes the reply.
//! 6. The changed records of many requests form one Raft entry, together with their sequence numbers and replies.
//! 7. Once a majority has fsynced the entry, it is committed, and the leader releases the replies
//!    (`leader/replies.rs`). The client's node copies `OK` to the connection.
//! 8. Every replica applies the entry in memory, and later writes it to the storage engine as part of a checkpoint.
//!
//! The write runs once even if the leader fails in between, because the next leader finds the recorded reply exactly if
//! the write was committed. `src/transactions/router/mod.rs` has the whole argument.
//!
//! # Other commands
//!
//! A script or an [`exec`] is one step, and so atomic. [`scatter`] divides a command such as `MGET` among several
//! shards, and then only each part is atomic.

pub mod blocking;
pub mod exec;
pub mod forward;
pub mod forwarded;
pub mod leader;
pub mod planner;
pub mod replay;
pub mod scatter;
pub mod sharding;
pub mod watch;
