//! The cluster metadata that KV keeps in the coordination service.
//!
//! | znode | contents | written by |
//! |---|---|---|
//! | `/kv/cluster` | [`ClusterRecord`]: ID, name, partitions, replication, voters | [`found`] |
//! | `/kv/ring` | [`RingRecord`]: epoch, members, assignment | every member, assignment or bucket update |
//! | `/kv/stores/STORE` | [`StoreRecord`]: a current or former store and its latest start | [`register`] |
//! | `/kv/live/NODE` | [`Live`], ephemeral: a node with a session | [`register`], [`acknowledge`] |
//! | `/kv/buckets/NAME` | [`BucketRecord`]: a bucket's properties | [`update_bucket`] |
//! | `/kv/plan`, `/kv/change`, `/kv/transfers/STORE` | rebalance state | see [`change`] |
//! | `/kv/users` | all users and their permissions | [`users::change`] |
//! | `/kv/import-*` | the source servers of an unfinished import | `kv-cli import --follow` |
//! | `/kv/restores` | the clusters whose users and znodes were restored here | `kv-cli restore` |
//! | `/kv/last-backup` | [`LastBackup`]: the time of the newest complete backup | `kv-cli backup` |
//! | `/kv/backup-places` | [`BackupPlaces`]: the age, pruning and archive of each series | `kv-cli backup` |
//! | `/kv/ordinary-flush` | the last flush of an ordinary database, for archives | `FLUSHDB`, `FLUSHALL` |
//! | `/kv/suspended-limits` | the `max_bytes` of the buckets that are being restored | `kv-cli restore` |
//! | `/kv/rate-limits` | [`RateLimits`] of transfers and anti-entropy | `kv-cli cluster rate` |
//! | `/kv/cordons` | [`Cordons`]: the nodes that should not lead | `kv-cli cluster cordon` |
//! | `/kv/rebuild-lock`, `/kv/damage-NODE` | ephemeral: nodes with a damaged store | [`rebuild`] |
//! | `/kv/alarms/STORE` | [`Alarm`]: a rejected copy of a store | [`register`], [`dismiss`] |
//!
//! Records are JSON, so that any tool can read them. `STORE` is the hexadecimal ID of a store (one data directory),
//! `NODE` a node ID, and `NAME` a percent-encoded bucket name.
//!
//! # Lifecycle
//!
//! 1. *Bootstrap.* One node calls [`found`], which writes the cluster ID and the complete ring atomically. Nodes that
//!    have not started yet get *reserved* store IDs, which never count towards a Raft majority ([`View::roster`]).
//! 2. *Joining.* Each node [`register`]s its store. A new store adopts its node's reserved ID if there is one.
//!    Otherwise it joins as a *guest*: a member without partitions that serves as a fallback.
//! 3. *Restart.* Each start has a higher number and a random nonce. A store that presents a lower number was *rolled
//!    back*; one that presents the same number with another nonce is a *clone*. Both are rejected permanently and raise
//!    an [`Alarm`]. An earlier process that is still running sees in its [`View`] that it has been superseded.
//! 4. *Disk loss.* The node starts with a new store. The old disk may merely be unmounted, so the node first waits for
//!    it ([`predecessor`], `node::bootstrap`). The old store is then marked *replaced*. It keeps its positions in the
//!    ring, so that quorums still account for it, until an automatic rebalance has copied its partitions to the new
//!    store.
//! 5. *Leaving or removal.* The store keeps its record and rejoins as a guest if restarted. A store that left is empty;
//!    a removed one may return with data that others lack. Only *forgotten* and *replaced* stores cannot return.
//!
//! # Invariants
//!
//! - Each update is one write, conditional on the versions of the records that it depends on. After a conflict or an
//!   unknown outcome the writer reads again. A delayed duplicate fails its conditions.
//! - A node has one live entry, created in the write that registers its start, so two processes cannot both be
//!   registered as one node.
//! - `/kv/ring` alone defines membership. A bucket update also increments the ring epoch, so one epoch identifies both
//!   the ring and the buckets ([`View::membership`]).
//!
//! `node::membership_watcher` decides when a node performs these operations.

mod acceptance;
mod access;
mod alarms;
mod backup_places;
mod buckets;
pub mod change;
mod cordons;
mod differences;
mod dropping;
mod error;
mod founding;
mod groups;
mod held;
mod inventory;
mod judge;
mod last_backup;
pub mod losses;
pub mod offline;
mod paths;
mod place;
mod plan;
mod policies;
mod predecessor;
mod rate_limits;
mod reading;
pub mod rebuild;
mod records;
mod register;
mod resharding;
mod ring_buckets;
mod shards;
mod stored;
#[cfg(test)]
mod tests;
pub mod users;
mod view;
mod voters;

pub use acceptance::accept_losses;
pub use alarms::{dismiss, raise};
pub use backup_places::{ArchiveReport, ArchiveWindow, BackupPlace, BackupPlaces};
pub use buckets::{latest_epoch, store_ordinary_choices, update_bucket};
pub use cordons::Cordons;
pub use differences::differences;
pub use dropping::{begin_drop, is_dropping};
pub use error::{Error, Verdict};
pub use founding::{Founding, check_partitions, found, recovered, refound};
pub use groups::replace_groups;
pub use held::{HoldDecision, end_hold, hold_forgotten_shards};
pub use judge::{judge, judge_by};
pub use last_backup::{BackupAge, LastBackup};
pub use paths::{ALARMS, BUCKETS, CHANGE, CLUSTER, LIVE, PLAN, RING, ROOT, STORES, TRANSFERS, USERS};
pub use policies::Policies;
pub use predecessor::{Predecessor, predecessor, stopped_predecessor};
pub use rate_limits::RateLimits;
pub use reading::{Reader, read};
pub use records::{
    Alarm, AlarmKind, BucketRecord, ClusterRecord, Live, Rest, RingMember, RingRecord, Standing, StoreRecord,
    StoreState, Was,
};
pub use register::{Admitted, Joiner, acknowledge, register};
pub use resharding::{ReshardStep, advance_resharding, begin_resharding};
pub use ring_buckets::RingBuckets;
pub use stored::{StoredError, decode_membership, encode_membership};
pub use stored::{discard_membership, recall_membership};
pub use view::{Staged, View};
pub use voters::{VOTERS_MIN, adjust_voters, adjusted_voters};
