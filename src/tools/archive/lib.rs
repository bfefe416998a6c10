//! Archives the transactional buckets continuously, and restores them to a point in time.
//!
//! The [`archiver`] is a client of the cluster. For each shard, a `follower` writes a *chain*: a base, which is a
//! physical snapshot, and then segments with the batches that were applied after it. A gap in the shard's log, or
//! segments that outgrow their base, start a new chain. A *catalog* records the buckets and the metadata whenever they
//! change. A small *head* says until when all of that was current, so that an idle shard needs no new files.
//!
//! Times only label the positions in the logs. When the cluster's `clock` is set back, a new [`era`] begins.
//!
//! The [`index`] lists the files of an era ([`format`]), and finds the [`window`] of times that they cover. A
//! [`recovery`] lets the archive reach the [`present`], makes a [`plan`] with a chain for each shard, and replays them
//! into an ordinary backup. `pruning` deletes the old chains.
//!
//! Files are never changed, and archivers take no lock. Two that write to one place only repeat each other's work.
//!
//! Ordinary buckets have no log. The series of backups in the same place covers them, but not at the same
//! moment, so a recovery reports each `ordinary` bucket that may have had keys.

pub mod archiver;
mod catalog_writer;
mod chain_writer;
mod clock;
pub mod era;
mod era_writer;
mod flushes;
mod follower;
pub mod format;
mod head_writer;
pub mod index;
mod ordinary;
pub mod plan;
pub mod present;
pub mod pruning;
pub mod recovery;
pub mod replay;
mod session;
mod source;
pub mod time;
pub mod window;

pub use kv_transactions::state::SKEW_MS_MAX;
