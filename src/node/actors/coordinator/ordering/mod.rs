//! One order per key, for Redis commands and for the conditional writes (*edits*) of the other APIs.
//!
//! The `Router` sends a key's writes to its first live primary. There they wait in a `queue`, and the `sequencer` runs
//! them in batches, one `round` at a time. A round is an instance of Paxos on the key's value:
//!
//! 1. claim the key on a majority of primaries, which also reads it;
//! 2. apply the batch to that value (`executor`);
//! 3. propose the result under the claim's ballot, and answer once a majority has stored it.
//!
//! Two nodes may both act as the first live primary. Ballots keep that safe, and the lock that comes with a claim makes
//! them take turns ([`kv_core::version::fence`]). While its links are stable (`peers`), the first primary has no
//! rival and skips step 1 in two cases: a batch of `SET`s is a plain write, and a read-modify-write continues from the
//! claim and value in its `cache`. [`kv_core::path::RoundPath`] has the exact conditions.
//!
//! The fittest live primary counts as the first ([`kv_core::impairment`]). An impaired one stops skipping claims before
//! it announces that, and resumes only after its peers have had time to learn of its recovery.
//!
//! A read does not queue. It reads a majority and does a `write_back` if the replicas disagree. That is linearizable as
//! long as every proposal succeeds. A *strict* read must also rule out a failed proposal that survives on an
//! unreachable primary, so it runs as part of a round.
//!
//! A forwarded write has a time limit, and the command after a write with an unknown outcome always claims and writes.
//! `node::redis::unresolved` explains both. A command over two keys can pause a queue (`holds`).
//!
//! Without a majority of primaries, `SET` and `DEL` use the sloppy quorum, and so do the commands that can be merged
//! (`merging`). Everything else is refused.
//!
//! With a [local quorum](kv_core::path::Scope), those same commands queue at the first live primary of their zone, and
//! their rounds make no claim.

mod base;
mod cache;
pub(super) mod executor;
pub(super) mod holds;
mod merging;
pub(super) mod queue;
mod round;
pub(super) mod sequencer;
