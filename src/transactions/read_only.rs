//! Serves reads while a shard cannot commit, because the disks of a majority or of its irreplaceable leader are full or
//! have failed.
//!
//! 1. The [leader](crate::leadership) stops its request loop for good, and reports that it is read-only. It keeps
//!    sending heartbeats, because no other voter could store an entry either.
//! 2. Origins then send it [`Message::ExecuteReadOnly`]. It runs each request on the committed state, and answers if
//!    that had no effect and a majority still follows it. It has applied every acknowledged write, so such a read is
//!    linearizable. An entry that waits for disk space stays invisible, and its write has an unknown outcome.
//! 3. Once the shard can commit again, the leader ends its term. That discards what it had executed but not proposed,
//!    and makes tracking clients drop what they have read meanwhile.
//!
//! A restarted replica stores its vote and its first entries in the space that the engine keeps free. A shard's only
//! voter needs not even that, because its whole log is committed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_core::id::StoreId;
use kv_core::request::Failure;
use kv_wire::group::GroupReport;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, LogIdOptionExt};

use crate::group::Group;
use crate::message::{Executed, LeaderTerm, Leading, Message, RaftMessage, Response, decode};
use crate::raft::RaftReplica;
use crate::raft::types::Vote;
use crate::state::native::NativeStep;
use crate::state::strings::Strings;
use crate::state::{Abort, Input, Language, LeaderRequest, Outcome, keys, read_committed};

impl Group {
    /// The status of the only voter, while its disk keeps it from winning an election.
    pub(crate) fn leading_without_term(&self) -> Option<Leading> {
        let replica = self.replica().filter(|replica| replica.storage.is_blocked())?;
        if replica.leading_term().is_some() || !replica.is_complete_only_voter() {
            return None;
        }
        let term = replica.log.vote().leader_id.term;
        let totals = replica.machine.header().totals;
        Some(Leading {
            route: LeaderTerm { generation: replica.generation, term, leader: replica.id.store },
            is_serving: false,
            members: replica.machine.membership().nodes().map(|(id, _)| *id).collect(),
            applied: replica.machine.applied(),
            report: GroupReport {
                bucket: self.host.bucket_name(),
                leader: Some(self.settings.node),
                term,
                voters: 1,
                replicas: self.host.replication() as u64,
                keys: totals.keys,
                expiring: totals.expiring,
                bytes: totals.bytes,
                ..GroupReport::default()
            },
            commands_per_s: Some(0),
            is_read_only: true,
        })
    }

    /// Has the read-only leader on `store` run the request. `None` if it no longer leads in that mode.
    pub(crate) async fn ask_read_only(
        &self,
        store: StoreId,
        request: LeaderRequest,
        is_read: bool,
        is_ordered: bool,
    ) -> Option<Executed> {
        if store == self.host.store() {
            return self.execute_read_only(store, request, is_read, is_ordered).await;
        }
        let timeout = self.settings.time_max() + self.host.request_timeout();
        match self.host.call(store, Message::ExecuteReadOnly { request, is_read, is_ordered }, timeout).await? {
            Response::Executed(executed) => Some(executed),
            _ => None,
        }
    }

    /// See [`Message::ExecuteReadOnly`].
    pub(crate) async fn execute_read_only(
        &self,
        origin: StoreId,
        request: LeaderRequest,
        is_read: bool,
        is_ordered: bool,
    ) -> Option<Executed> {
        // One thread for each shard, as in the leader's loop.
        let mut executor = self.read_only_executor.clone().lock_owned().await;
        let route = self.leading().filter(|leading| leading.is_read_only)?.route;
        let replica = self.replica().filter(|replica| !replica.machine.header().is_closed)?;
        let may_commit_more = self.leader().is_some_and(|leader| !leader.is_drained.load(Ordering::Relaxed));
        if is_ordered && may_commit_more {
            return Some(self.refusal("an earlier write of this connection may still take effect; reconnect to read"));
        }

        let input = Input {
            now_ms: self.host.now_ms(replica.machine.header().time_ms),
            is_disk_full: true,
            ..Input::default()
        };
        let settings = self.settings.clone();
        let seed = self.host.random();
        let reader = replica.clone();
        let run = move || {
            // Before the view is pinned, so that each entry is in the view or among these.
            let is_undecided = uses_undecided_key(&reader, &request, input.now_ms);
            let view = reader.machine.layers.pin()?;
            if is_undecided {
                return Ok(None);
            }
            // A read removes the expired keys that it meets, so its effects are dropped and not refused.
            if is_read && only_reads_keys(&request) {
                return read_committed(origin, &request, settings, &view, input.now_ms).map(Some);
            }
            executor.run(origin, &request, settings, &view, input, seed).map(Some)
        };
        let outcome = match self.host.blocking(run).await {
            Ok(Some(replies)) => Outcome::Replies(replies),
            Ok(None) => return Some(self.refusal("a write that waits for the disk may extend this key's TTL")),
            Err(Abort::DiskFull) => return Some(self.refusal("retry then")),
            Err(abort) => {
                if let Abort::Read(error) = &abort {
                    replica.storage.report_read_error(error);
                }
                abort.into_outcome(&self.settings)
            }
        };
        // A backup waits for this index, which must not be lower than that of the view.
        let index = replica.machine.applied().index().unwrap_or(0);
        let is_confirmed = replica.is_complete_only_voter() || is_followed(&replica, route.term).await;
        // A replica that was discarded meanwhile may have lost keys.
        if !is_confirmed || replica.storage.is_closed() {
            return None;
        }
        Some(Executed { outcome, index, receivers: vec![], holders: vec![replica.id.store] })
    }

    fn refusal(&self, detail: &str) -> Executed {
        let failure = Failure::Unavailable { node: self.settings.node, reason: self.describe_read_only(detail) };
        Executed { outcome: Outcome::Failed(failure.into()), index: 0, receivers: vec![], holders: vec![] }
    }

    pub(crate) fn describe_read_only(&self, detail: &str) -> String {
        format!(
            "the disks of the transactional bucket {} are full or have failed, so it serves only reads until that is \
             fixed (see `kv-cli status`); {detail}",
            self.host.name()
        )
    }
}

/// For a request that was submitted as a read. Some native steps are, only because they are safe to repeat.
fn only_reads_keys(request: &LeaderRequest) -> bool {
    let is_call = |step: Bytes| matches!(decode(&step), Ok(NativeStep::Call(_)));
    request.language == Language::Redis || Strings(request.steps.clone()).all(is_call)
}

/// Whether a majority was still in this leader's term at some time after the call. It needs neither a disk nor the
/// task of Raft, which may be waiting for one.
async fn is_followed(replica: &RaftReplica, term: u64) -> bool {
    let Some(quorum) = replica.quorum() else { return false };
    let vote = Vote::new_committed(term, replica.id);
    let mut responses = FuturesUnordered::new();
    for follower in &quorum.followers {
        let request = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        responses.push(replica.network.call(*follower, RaftMessage::Append(request)));
    }
    let mut missing = quorum.followers_needed();
    while missing > 0 {
        match responses.next().await {
            Some(Some(Response::Appended(response))) if response.is_success() => missing -= 1,
            Some(_) => {}
            None => return false,
        }
    }
    replica.log.vote() == vote && replica.machine.membership_id() == quorum.membership
}

/// Whether the request names a key that has expired in the committed state, and that an unapplied entry keeps alive. A
/// key that was reported as expired must never return.
fn uses_undecided_key(replica: &Arc<RaftReplica>, request: &LeaderRequest, now_ms: u64) -> bool {
    let header = replica.machine.header();
    if header.deadlines == 0 || header.next_expiry_ms > now_ms {
        return false;
    }
    let expiries = keys::section(header.namespace, keys::EXPIRY);
    let records = keys::section(header.namespace, keys::RECORD);
    let mut names = BTreeSet::new();
    for index in replica.machine.applied().next_index()..replica.log.last().next_index() {
        let Ok(entry) = replica.log.entry(index) else { return true };
        let Some(EntryPayload::Normal(batch)) = entry.map(|entry| entry.payload) else { continue };
        let removed = |section: keys::Section| {
            let changes = batch.changes().filter(move |(key, value)| value.is_empty() && key.starts_with(&section));
            changes.map(|(key, _)| Bytes::copy_from_slice(key))
        };
        let due = removed(expiries).map(|key| keys::parse_expiry(&key)).filter(|(at_ms, _)| *at_ms <= now_ms);
        names.extend(due.map(|(_, name)| name));
        for key in removed(records) {
            names.remove(&keys::parse_record(&key).1);
        }
    }
    names.iter().any(|name| request.steps.windows(name.len().max(1)).any(|bytes| bytes == name))
}
