//! One replica of a group: openraft with its log, state machine and network.
//!
//! openraft replicates entries and changes members. Its timers are off, because idle groups must cost nothing and the
//! links already detect dead peers. Its snapshots only mark the last checkpoint: `snapshot` streams the data.

mod checkpoint;
mod deltas;
mod incoming;
mod log;
mod machine;
mod network;
pub mod promise;
pub mod replay;
pub mod rewrite;
pub mod snapshot;
pub mod storage;
pub mod types;
mod yielding;

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use kv_core::mutant;
use kv_core::sync::lock;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{Raft, ServerState, SnapshotPolicy};
use tokio::time::{sleep, timeout};

pub use self::log::{Bounds, Log};
pub use self::machine::Machine;
pub use self::network::Network;
use self::storage::Storage;
use self::types::{LogId, Membership, ReplicaId, Types};
use crate::message::{RaftMessage, Response};

/// openraft refuses to vote for this long after it has heard from a leader. `election` does that instead.
const LEASE_MS: u64 = 2;
/// The entries that one truncation of the log removes.
const PURGE_ENTRIES_MAX: u64 = 4096;

pub struct RaftReplica {
    pub id: ReplicaId,
    pub generation: u32,
    pub raft: Raft<Types>,
    pub storage: Arc<Storage>,
    pub log: Arc<Log>,
    pub machine: Arc<Machine>,
    pub network: Arc<Network>,
    /// Once it is set, the replica answers no message.
    pub log_fault: OnceLock<LogFault>,
    /// Whether its repair has met a range that no replica can read.
    pub is_beyond_repair: AtomicBool,
    /// The term that it had when it was opened.
    pub first_term: u64,
    /// The end of its log then.
    first_last_log: Option<LogId>,
    /// The index and [`crate::state::Header::log_bytes`] of the last checkpoint before the log, and of those in it.
    checkpoints: Mutex<VecDeque<(u64, u64)>>,
}

/// What a leader's message can show about a log, after disks have returned to an earlier state.
#[derive(Clone, Copy)]
pub enum LogFault {
    /// It lacks entries that it had acknowledged.
    Reverted,
    /// It has committed entries that the leader's log contradicts.
    Diverged,
}

/// The other voters of the applied membership. The log may have a newer one, whose majorities overlap these until a
/// joint configuration has been applied.
pub struct Quorum {
    pub membership: Option<LogId>,
    pub followers: Vec<ReplicaId>,
}

impl Quorum {
    /// For a majority together with the leader.
    pub fn followers_needed(&self) -> usize {
        self.followers.len().div_ceil(2)
    }
}

impl RaftReplica {
    /// Fails if the stored state is damaged or cannot be read.
    pub async fn open(storage: Arc<Storage>, id: ReplicaId, generation: u32) -> Result<RaftReplica, String> {
        let log = Log::open(storage.clone(), id)?;
        let machine = Machine::open(storage.clone(), log.clone())?;
        let first_last_log = log.last();
        let network = Network::new(generation, machine.clone());
        let config = openraft::Config {
            cluster_name: storage.host.name(),
            enable_tick: false,
            heartbeat_interval: types::NEVER.as_millis() as u64,
            election_timeout_min: LEASE_MS - 1,
            election_timeout_max: LEASE_MS,
            max_payload_entries: 1024,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            ..openraft::Config::default()
        };
        let raft = Raft::new(id, Arc::new(config), network.clone(), log.clone(), machine.clone()).await;
        let raft = raft.map_err(|error| error.to_string())?;
        // The metrics are blank until Raft has started.
        raft.is_initialized().await.map_err(|error| error.to_string())?;
        Ok(RaftReplica {
            id,
            generation,
            raft,
            storage,
            log_fault: OnceLock::new(),
            is_beyond_repair: AtomicBool::new(false),
            first_term: log.vote().leader_id.term,
            first_last_log,
            log,
            machine,
            network,
            checkpoints: Mutex::default(),
        })
    }

    pub async fn stop(&self) {
        self.storage.close();
        // An error means that Raft has stopped already.
        let _ = self.raft.shutdown().await;
    }

    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow().current_term
    }

    /// The term, if this replica has won it and has applied an entry of it.
    pub fn leading_term(&self) -> Option<u64> {
        let term = self.elected_term()?;
        self.machine.applied().filter(|applied| applied.leader_id.term == term).map(|_| term)
    }

    pub fn elected_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        (metrics.state == ServerState::Leader).then_some(metrics.current_term)
    }

    /// Whether this replica has accepted the leader of `term`, and has voted in no later term.
    pub fn is_in_term(&self, term: u64) -> bool {
        let vote = self.log.vote();
        vote.is_committed()
            && vote.leader_id.term == term
            && !self.storage.is_closed()
            && self.storage.host.is_current(self.generation)
    }

    /// The latest membership in the log, which may not be committed.
    pub fn membership(&self) -> Arc<Membership> {
        self.raft.metrics().borrow().membership_config.clone()
    }

    pub fn voters(&self) -> Vec<BTreeSet<ReplicaId>> {
        self.membership().membership().get_joint_config().clone()
    }

    /// `None` during a change of voters, or if this replica is not one.
    pub fn quorum(&self) -> Option<Quorum> {
        let applied = &self.machine.current.borrow().membership;
        let [voters] = &applied.membership().get_joint_config()[..] else { return None };
        let followers = voters.iter().copied().filter(|id| *id != self.id).collect();
        voters.contains(&self.id).then(|| Quorum { membership: *applied.log_id(), followers })
    }

    /// Whether this replica has applied every committed entry, because no other one can have led.
    pub fn is_complete_only_voter(&self) -> bool {
        self.machine.applied() >= self.first_last_log
            && self.quorum().is_some_and(|quorum| quorum.followers.is_empty())
            && self.log.vote().leader_id.voted_for() == Some(self.id)
    }

    /// On the leader: the last entry that a member is known to have.
    pub fn matched(&self, member: ReplicaId) -> Option<u64> {
        self.raft.metrics().borrow().replication.as_ref()?.get(&member)?.map(|matched| matched.index)
    }

    /// Roughly the size of the log from `index` on.
    pub fn log_bytes_from(&self, index: u64) -> u64 {
        let (checkpoints, total) = (lock(&self.checkpoints), self.machine.header().log_bytes);
        let start = checkpoints.iter().rfind(|(at, _)| *at <= index).or(checkpoints.front());
        total.saturating_sub(start.map_or(0, |(_, bytes)| *bytes))
    }

    /// Takes a step towards truncating the log up to `index`, as far as a checkpoint covers it.
    pub async fn purge(&self, index: Option<u64>) {
        // Raft would answer no message while the truncation waits for the disk.
        if self.storage.is_blocked() {
            return;
        }
        let Some((covered, log_bytes)) = self.machine.checkpointed() else { return };
        let (known, purged) = (self.raft.metrics().borrow().snapshot, self.log.purged());
        {
            let mut checkpoints = lock(&self.checkpoints);
            if checkpoints.back().is_none_or(|(last, _)| *last < covered.index) {
                checkpoints.push_back((covered.index, log_bytes));
            }
            while let Some((_, bytes)) = checkpoints.get(1).copied().filter(|(next, _)| Some(*next) <= purged) {
                let (_, before) = checkpoints.pop_front().unwrap_or_default();
                self.storage.note_garbage(bytes.saturating_sub(before));
            }
        }
        let index = index.min(Some(covered.index)).min(Some(purged.unwrap_or(0) + PURGE_ENTRIES_MAX));
        // An error means that Raft has stopped, which the supervisor notices.
        if known < Some(covered) {
            let _ = self.raft.trigger().snapshot().await;
        } else if let Some(index) = index.filter(|_| index > purged) {
            let _ = self.raft.trigger().purge_log(index).await;
        }
    }

    /// Answers the messages that reads depend on. They need neither the disk nor Raft's task.
    pub fn try_handle(&self, message: &RaftMessage) -> Option<Response> {
        match message {
            RaftMessage::Append(AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None })
                if entries.is_empty() && self.is_in_term(vote.leader_id.term) =>
            {
                Some(Response::Appended(AppendEntriesResponse::Success))
            }
            // In this order, so that a replica that replaces this one learns of the promise.
            RaftMessage::RenewLease(lease) if self.log.promise.renew(*lease) && self.is_in_term(lease.term) => {
                Some(Response::Done)
            }
            RaftMessage::EndLease(lease) => {
                self.log.promise.end(*lease);
                Some(Response::Done)
            }
            _ => None,
        }
    }

    /// Terms never decrease along a log, so no entry that agrees with a committed one has a later term before it or an
    /// earlier term after it. [Elections](crate::election) give a new history terms of its own.
    async fn is_contradicted_by(&self, message: &RaftMessage) -> bool {
        let (RaftMessage::Append(AppendEntriesRequest { vote, .. }) | RaftMessage::Install { vote, .. }) = message
        else {
            return false;
        };
        let mut committed = self.machine.applied();
        if committed.is_none_or(|applied| applied.leader_id.term < vote.leader_id.term) && !self.storage.is_stalled() {
            // A second change of membership in the log shows that the first was committed.
            let known =
                self.raft.with_raft_state(|state| state.committed.max(*state.membership_state.committed().log_id()));
            committed = committed.max(known.await.ok().flatten());
        }
        let Some(committed) = committed else { return false };
        let term = committed.leader_id.term;
        let contradicts = |id: LogId| {
            id.index <= committed.index && id.leader_id.term > term
                || id.index >= committed.index && id.leader_id.term < term
        };
        let is_contradicted = match message {
            RaftMessage::Append(request) => {
                let entries = request.entries.iter().map(|entry| entry.log_id);
                entries.chain(request.prev_log_id).chain(request.leader_commit).any(contradicts)
            }
            RaftMessage::Install { checkpoint, .. } => checkpoint.applied.is_some_and(contradicts),
            _ => false,
        };
        // A deposed leader may well have other entries.
        is_contradicted && vote.leader_id.term >= term.max(self.log.vote().leader_id.term)
    }

    /// For the messages that [`RaftReplica::try_handle`] has not answered.
    pub async fn handle(&self, message: RaftMessage) -> Option<Response> {
        let host = &self.storage.host;
        if self.is_contradicted_by(&message).await && !mutant!(IgnoreDivergedShard) {
            self.log_fault.get_or_init(|| LogFault::Diverged);
        }
        let response = match message {
            _ if self.log_fault.get().is_some() => return None,
            // Raft would queue these without a limit.
            _ if self.storage.is_stalled() => return None,
            RaftMessage::Append(mut request) => {
                for entry in &mut request.entries {
                    if let openraft::EntryPayload::Normal(batch) = &mut entry.payload {
                        batch.detach();
                    }
                }
                if !request.entries.is_empty() {
                    self.machine.make_room().await.ok()?;
                }
                Response::Appended(self.raft.append_entries(request).await.ok()?)
            }
            RaftMessage::Vote(request) => {
                sleep(Duration::from_millis(LEASE_MS + 1)).await;
                Response::Voted(self.raft.vote(request).await.ok()?.into())
            }
            RaftMessage::Chunk { area, number, pairs } => incoming::receive(&self.machine, area, number, pairs).await?,
            RaftMessage::Install { vote, chunks, checkpoint } => {
                Box::pin(incoming::install(self, vote, chunks, *checkpoint)).await?
            }
            RaftMessage::TakeOver(term) | RaftMessage::StandIn(term) if term == self.term() => {
                self.raft.trigger().elect().await.ok().map(|()| Response::Done)?
            }
            RaftMessage::TakeOver(_)
            | RaftMessage::StandIn(_)
            | RaftMessage::RenewLease(_)
            | RaftMessage::EndLease(_) => return None,
            RaftMessage::AwaitApplied(index) => {
                timeout(host.request_timeout(), self.machine.await_applied(index)).await.ok()?;
                Response::Done
            }
        };
        // A recovery may have compared the logs meanwhile.
        host.is_current(self.generation).then_some(response)
    }
}
