//! Carries Raft's messages over the node's links.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::sync::lock;
use kv_node::runtime::env::now;
use kv_node::stats::Counter;
use openraft::error::{
    Fatal, InstallSnapshotError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, SnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, EmptyNode, LogIdOptionExt, RaftNetwork, RaftNetworkFactory};
use tokio::sync::Semaphore;

use super::incoming::RESUME_WINDOW;
use super::machine::Machine;
use super::snapshot::{Reader, size_of_pairs};
use super::types::{Checkpoint, LogId, ReplicaId, Types, Vote};
use super::yielding::{Load, SnapshotThrottle};
use crate::message::{Message, RaftMessage, Response};
use crate::state::Pairs;

/// Enough for the largest entry on a slow link. The links detect a dead peer much sooner.
const TIMEOUT: Duration = Duration::from_secs(300);
const BACKOFF: Duration = Duration::from_millis(100);
/// A member that is reachable and rejects a chunk this often gets a new snapshot. One that is starting does so briefly.
const REJECTIONS_MAX: u32 = 12;
const RESEND_DELAY: Duration = Duration::from_millis(400);
/// A damaged leader without a successor fails every snapshot until it is repaired.
const DAMAGED_SNAPSHOT_DELAY: Duration = Duration::from_secs(2);
/// Each batch of reads sends a message to every voter, and waits only for a majority.
const MESSAGES_IN_FLIGHT_MAX: usize = 32;

type RpcResult<T, E = openraft::error::Infallible> = Result<T, RPCError<ReplicaId, EmptyNode, RaftError<ReplicaId, E>>>;

/// What the leader knows about a member besides Raft's own progress.
#[derive(Clone, Copy, Default)]
pub struct PeerState {
    /// The last entry that it has acknowledged, and in which term.
    acknowledged: (u64, Option<LogId>),
    /// It has lost entries that it had acknowledged, so it must be rebuilt.
    pub is_reverted: bool,
    /// The term in which it gets no entries: its disk is nearly full and the others suffice, or the leader hands over.
    pub paused_in: Option<u64>,
    /// It needs the log from this index on, once it has the snapshot that was last sent to it.
    pub snapshot_index: Option<u64>,
}

impl PeerState {
    /// Unlike Raft's own progress, this is current even while Raft waits for the disk.
    pub fn has_acknowledged(&self, last: Option<LogId>) -> bool {
        self.acknowledged.1 == last
    }
}

pub struct Network {
    generation: u32,
    machine: Arc<Machine>,
    peers: Mutex<BTreeMap<ReplicaId, (PeerState, Arc<Semaphore>)>>,
    announcements: AtomicU64,
}

impl Network {
    pub fn new(generation: u32, machine: Arc<Machine>) -> Arc<Network> {
        Arc::new(Network { generation, machine, peers: Mutex::default(), announcements: AtomicU64::new(0) })
    }

    pub fn peer<T>(&self, id: ReplicaId, visit: impl FnOnce(&mut PeerState) -> T) -> T {
        self.with_entry(id, |(state, _)| visit(state))
    }

    fn with_entry<T>(&self, id: ReplicaId, visit: impl FnOnce(&mut (PeerState, Arc<Semaphore>)) -> T) -> T {
        let new = || (PeerState::default(), Arc::new(Semaphore::new(MESSAGES_IN_FLIGHT_MAX)));
        visit(lock(&self.peers).entry(id).or_insert_with(new))
    }

    /// Raft follows each commit with an empty message, which would delay the next entry by a round trip. Such messages
    /// are dropped, except for the first after this call.
    pub fn announce_commit(&self) {
        self.announcements.fetch_add(1, Ordering::Relaxed);
    }

    pub async fn call(&self, to: ReplicaId, message: RaftMessage) -> Option<Response> {
        let host = &self.machine.storage.host;
        if !host.is_current(self.generation) || !host.is_reachable(to.store) {
            return None;
        }
        let own = match &message {
            RaftMessage::Append(request) => Some(request.vote),
            RaftMessage::Vote(request) => Some(request.vote),
            RaftMessage::Install { vote, .. } => Some(*vote),
            _ => None,
        };
        let mut response = host.call(to.store, Message::Raft(self.generation, to, message.into()), TIMEOUT).await?;
        if let Some(own) = own {
            end_forgotten_term(&mut response, own);
        }
        Some(response)
    }
}

/// A peer may still follow this replica in a term that a snapshot has made it forget. openraft would resume that term,
/// and reuse the IDs of its entries.
fn end_forgotten_term(response: &mut Response, own: Vote) {
    let of_peer = match response {
        Response::Appended(AppendEntriesResponse::HigherVote(vote)) | Response::Installed(vote) => vote,
        Response::Voted(response) => &mut response.vote,
        _ => return,
    };
    if of_peer.leader_id.voted_for == own.leader_id.voted_for && of_peer.leader_id.term > own.leader_id.term {
        *of_peer = Vote::new(of_peer.leader_id.term + 1, ReplicaId::default());
    }
}

pub struct Connection {
    network: Arc<Network>,
    to: ReplicaId,
    /// The last entry that was acknowledged on this connection, and the number of announcements before that. A
    /// confirmation of leadership uses a new connection, so its message is never dropped.
    synced: Option<(Option<LogId>, u64)>,
}

impl RaftNetworkFactory<Types> for Arc<Network> {
    type Network = Connection;

    async fn new_client(&mut self, to: ReplicaId, _: &EmptyNode) -> Connection {
        Connection { network: self.clone(), to, synced: None }
    }
}

fn unreachable() -> Unreachable {
    Unreachable::new(&AnyError::error("the replica does not respond"))
}

impl Connection {
    async fn append(&mut self, request: AppendEntriesRequest<Types>) -> Option<AppendEntriesResponse<ReplicaId>> {
        let (network, term, previous) = (&self.network, request.vote.leader_id.term, request.prev_log_id);
        let (announcements, is_empty) = (network.announcements.load(Ordering::Relaxed), request.entries.is_empty());
        if is_empty && self.synced == Some((previous, announcements)) {
            return Some(AppendEntriesResponse::Success);
        }
        let (peer, in_flight) = network.with_entry(self.to, |entry| entry.clone());
        if peer.is_reverted || peer.paused_in == Some(term) && !is_empty {
            return None;
        }
        let _permit = if is_empty { Some(in_flight.try_acquire().ok()?) } else { None };
        network.machine.log.await_durable(request.leader_commit.index().unwrap_or(0)).await.ok()?;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let Response::Appended(response) = network.call(self.to, RaftMessage::Append(request)).await? else {
            return None;
        };
        if response.is_success() {
            self.synced = Some((last, announcements));
            self.on_acknowledged(term, last);
        } else if response.is_conflict() && peer.acknowledged.0 == term && previous <= peer.acknowledged.1 {
            network.peer(self.to, |peer| peer.is_reverted = true);
            return None;
        }
        Some(response)
    }

    fn on_acknowledged(&self, term: u64, last: Option<LogId>) {
        self.network.peer(self.to, |peer| peer.acknowledged = peer.acknowledged.max((term, last)));
    }

    /// Repeats a chunk until it is durable, for as long as the log after `known` is kept.
    async fn send_chunk(&self, (area, number): (u64, u64), pairs: Pairs, known: Option<LogId>) -> Option<()> {
        let (network, began, mut rejections) = (&self.network, now(), 0);
        while network.call(self.to, RaftMessage::Chunk { area, number, pairs: pairs.clone() }).await.is_none() {
            let Machine { storage, log, .. } = &*network.machine;
            rejections += u32::from(storage.host.is_reachable(self.to.store));
            let is_needed = !storage.is_closed() && log.purged() <= known.index();
            if !is_needed || rejections >= REJECTIONS_MAX || began.elapsed() >= RESUME_WINDOW {
                return None;
            }
            tokio::time::sleep(RESEND_DELAY).await;
        }
        Some(())
    }

    fn load(&self) -> Load {
        let machine = &self.network.machine;
        let stats = &machine.storage.host.node().stats;
        let requests = [Counter::Reads, Counter::Writes, Counter::ReplicaRequests].map(|kind| stats.counted(kind));
        Load { requests: requests.iter().sum(), log_bytes: machine.header().log_bytes }
    }

    /// Sends a snapshot that is at least as new as `known`, which Raft believes it is sending.
    async fn send_snapshot(&self, vote: Vote, known: Option<LogId>) -> Option<Vote> {
        let (Connection { network, to, .. }, host) = (self, &self.network.machine.storage.host);
        let area = host.random();
        let mut chunks = 1;
        if !host.is_reachable(to.store) {
            return None;
        }
        network.peer(*to, |peer| peer.snapshot_index = known.index());
        let _permit = host.shared.snapshot_permit(to.store).await?;
        let began = now();
        // No snapshot is taken for a replica that is down.
        network.call(*to, RaftMessage::Chunk { area, number: 0, pairs: vec![] }).await?;
        let limits = &host.node().config.node.transfer;
        let mut throttle = SnapshotThrottle::new(limits.busy_percent_max, self.load(), began.elapsed());
        if network.machine.log.purged() > known.index() {
            return None;
        }
        let mut reader = Reader::open(&network.machine, host.shared.transfers.clone()).await.ok()?;
        let checkpoint = Box::new(Checkpoint { area, ..reader.snapshot.checkpoint.clone() });
        debug_assert!(checkpoint.applied >= known, "Raft will count the member as having `known`");
        let (node, keys) = (host.node_of(to.store), checkpoint.header.totals.keys);
        log::info!("bucket {}: sending a snapshot of {keys} keys to node {node}", host.name());
        let mut progress = host.node().stats.copying.begin_snapshot(checkpoint.header.totals.bytes);
        let mut next = reader.next().await.ok()?;
        while let Some(pairs) = next {
            let (bytes, start) = (size_of_pairs(&pairs), began.elapsed());
            progress.advance(bytes);
            let send = async { self.send_chunk((area, chunks), pairs, known).await.map(|()| began.elapsed()) };
            let (end, read) = tokio::join!(send, reader.next());
            (next, chunks, reader.chunk_bytes) = (read.ok()?, chunks + 1, host.chunk_bytes());
            if let Some(pause) = throttle.on_chunk_sent(bytes, start..end?, self.load()) {
                reader.chunk_bytes = reader.chunk_bytes.min(limits.page_bytes_max as usize);
                tokio::time::sleep(pause).await;
            }
        }
        let Response::Installed(theirs) = network.call(*to, RaftMessage::Install { vote, chunks, checkpoint }).await?
        else {
            return None;
        };
        self.on_acknowledged(vote.leader_id.term, known);
        Some(theirs)
    }
}

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<ReplicaId>> {
        Ok(self.append(request).await.ok_or_else(unreachable)?)
    }

    async fn vote(&mut self, request: VoteRequest<ReplicaId>, _: RPCOption) -> RpcResult<VoteResponse<ReplicaId>> {
        match self.network.call(self.to, RaftMessage::Vote(request)).await {
            Some(Response::Voted(response)) => Ok(*response),
            _ => Err(unreachable().into()),
        }
    }

    /// Only the default of `full_snapshot` calls this.
    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<ReplicaId>, InstallSnapshotError> {
        Err(unreachable().into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<ReplicaId>, StreamingError<Types, Fatal<ReplicaId>>> {
        let send = async {
            let theirs = self.send_snapshot(vote, snapshot.meta.last_log_id).await;
            if theirs.is_none() && self.network.machine.storage.damage().is_some() {
                tokio::time::sleep(DAMAGED_SNAPSHOT_DELAY).await;
            }
            theirs
        };
        let theirs = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            theirs = send => theirs,
        };
        Ok(SnapshotResponse::new(theirs.ok_or_else(unreachable)?))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}
