//! The state machine of a transactional bucket. It has no runtime, clock, random source or I/O: time and seeds are
//! arguments, and stored data comes through the trait [`Checkpointed`].
//!
//! The state is an ordered map of byte strings (`keys`, `record`) and a small [`Header`]. The leader's [`Executor`]
//! runs each step of a [`LeaderRequest`] in a [`Transaction`], which writes to the topmost of the [`Layers`]. Sealing
//! that layer yields a [`Batch`] for the log, and every replica applies committed batches to its own layers.

mod abort;
mod batch;
mod cache;
mod cancellations;
mod cleanup;
mod delta;
mod dependency;
mod entry;
mod events;
mod eviction;
mod executor;
mod hash_slots;
pub mod indexes;
pub mod keys;
mod layer;
mod layers;
mod loaded;
mod locks;
pub mod native;
mod pages;
mod record;
mod replay_mode;
mod request;
pub mod resharding;
mod settings;
pub mod strings;
#[cfg(test)]
mod tests;
mod time;
pub mod tracking;
mod transaction;
mod waiters;

pub use abort::Abort;
pub use batch::{Batch, BatchId, Header, Totals};
pub use delta::apply as apply_delta;
pub use dependency::Dependency;
pub use entry::{Entry, EntryTable};
pub use events::EventFilter;
pub use executor::{
    DeferredRead, Executor, Finished, LeaderJob, ReadOnlyExecutor, Requester, read_committed, run_without_effect,
};
pub use hash_slots::Counters;
pub use layers::{
    Checkpointed, CommittedState, Layers, Page, Pairs, ReceiverCounter, SCAN_BYTES_MAX, SharedLayers, StateReader,
    describe_damage, merge_pages, page_of,
};
pub use loaded::{EntrySink, Loaded, StateBuilder};
pub use locks::{Lock, Receipt, Transfer};
pub use record::StoredRecord;
pub use replay_mode::ReplayMode;
pub use request::{Attempt, Language, LeaderRequest, Outcome, WaitMode};
pub use settings::{Input, RedisSteps, Settings};
pub use time::{SKEW_MS_MAX, Stopwatch};
pub use transaction::{Progress, Publication, Transaction, WatchToken};
pub use waiters::Interest;
