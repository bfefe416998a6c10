//! The data path of ordinary buckets, in which each key has its own order and its own quorums.
//!
//! # The life of `SET foo bar`
//!
//! This is the usual case: default quorums, `sync = "always"` and a healthy cluster. On the client's node:
//!
//! 1. The [`planner`] makes the command one step on `foo`. The step waits behind the connection's earlier commands on
//!    that key (`connection/batch.rs`), and those that wait together share one request.
//! 2. The [`runner`] evaluates `semantics::strings::set`. That needs no old value, so `Client::put`
//!    (`store/client.rs`) sends the new value to this event loop's Coordinator.
//!
//! The rest is in `src/node`:
//!
//! 3. `Router::launch` (`actors/coordinator/router.rs`) hashes the key to a partition. The pure function `Path::choose`
//!    decides whether to queue the write here, or to forward it to the first live primary.
//! 4. There, `Sequencer::start_round` (`actors/coordinator/ordering`) takes the key's queued commands. A round is an
//!    instance of Paxos, but `RoundPath::choose` finds that the first primary can skip the claim for a `SET`.
//! 5. `Sequencer::write` passes the round's write to `Router::launch` again, which now calls `Operations::start_write`.
//!    That creates a `WriteMachine`, which counts the quorum. `Replica::mint` (`actors/replica/requests/writes.rs`)
//!    gives the write a version (a *dot*), merges it into the stored object and queues that for the disk.
//! 6. Meanwhile `Operations::apply_write` sends the whole object to the other primaries, where `Replica::store` merges
//!    it.
//! 7. On each node, `Writer::run` (`store/disk.rs`) passes all queued records to the storage engine, and covers them
//!    with one fsync. Only then do the Replicas acknowledge.
//! 8. After W acknowledgements, `Operations::acknowledge` completes the write, and the client receives `OK`.
//!
//! If the coordinating primary fails meanwhile, the write is not sent to another one. Its client gets `UNKNOWN`.
//!
//! | other case | difference | decided by |
//! |---|---|---|
//! | a stand-in primary, unstable links, a strict write or an earlier `UNKNOWN` | a claim | `RoundPath::choose` |
//! | no majority of the primaries is live | no queue; a sloppy quorum | `Path::choose` |
//! | W is below a majority, or the bucket keeps blind writes as siblings | no queue | `Path::choose` |
//! | a local quorum | a queue in the client's zone, and no claim | `Path::choose` |
//!
//! # Other commands
//!
//! A step that depends on the old value, such as `SET NX`, `APPEND` or a script, travels to the primary as a *program*,
//! which the [`interpreter`] runs within the round. The `Get` of a collection returns only its root, so a read runs on
//! a replica that has the other pages if this node lacks them. `many_keys` composes a command over several keys from
//! steps, and [`schedule`] does so for `EXEC`. Neither is atomic across keys.

pub mod blocking;
pub mod interpreter;
mod key_script;
mod many_keys;
pub mod planner;
pub mod runner;
pub mod schedule;
pub mod watch;
