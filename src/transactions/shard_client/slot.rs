//! Request slots, which number a connection's requests and keep them in order.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::quorum::size::{read_sizes, write_sizes};
use kv_core::request::{Failure, Kind, Options};
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use tokio::time::{sleep, timeout_at};

use super::delivery::{Delivery, Interrupt};
use crate::group::Group;
use crate::message::Executed;
use crate::state::native::NativeStep;
use crate::state::strings::Strings;
use crate::state::{Attempt, Language, LeaderRequest, Outcome, WaitMode};

const CONFIRM_INTERVAL: Duration = Duration::from_secs(10);
const REOPENING_DELAY: Duration = Duration::from_millis(5);

pub struct Submission<'a, 'i> {
    pub request: LeaderRequest,
    /// A read must have no effect, and is safe to run on any replica.
    pub kind: Kind,
    pub options: &'a Options,
    /// By default, a request fails when the group has had no leader for the request timeout.
    pub deadline: Option<Moment>,
    /// Lets the request block.
    pub interrupt: Option<Interrupt<'i>>,
}

pub struct LeaderReplies {
    /// For the first steps. The others did not run.
    pub replies: Strings,
    /// The number of receivers of each published message, as far as that is known.
    pub receivers: Vec<u64>,
    pub holders: Vec<NodeId>,
    /// If it is set, there are no replies.
    pub resend: Option<Resend>,
}

/// What must change before the first step can run.
pub enum Resend {
    /// See [`Outcome::Incomplete`].
    With(Bytes),
    /// See [`Outcome::OtherShard`].
    ToSlot(u16),
}

/// This node's slots for one shard.
#[derive(Default)]
pub(super) struct SlotTable {
    /// For each slot, whether its last request may still be sent or arrive.
    is_pending: Vec<bool>,
    free: Vec<u32>,
    sequence: u64,
    closing: Option<Closing>,
}

/// An attempt to close the group, because of which the leader has refused a request. Writes are not sent meanwhile: the
/// group may be removed at any moment, and a write that is in flight then has an unknown outcome.
struct Closing {
    epoch: Epoch,
    /// A node without the coordination service would never see the attempt end.
    expires_at: Moment,
}

/// What a request's options and its bucket ask for.
struct Requirements {
    /// See [`LeaderRequest::replicas`].
    replicas: u8,
    may_be_stale: bool,
    has_read_lease: bool,
}

/// Runs one request at a time. Each takes effect before the next or never, even if its outcome is unknown.
pub struct RequestSlot {
    group: Arc<Group>,
    number: u32,
    /// Whether a write of this owner of the slot may still take effect.
    has_unsettled_write: AtomicBool,
    /// The sequence number of the read that is in progress, or zero.
    reading: AtomicU64,
    /// In the slot of a [placeholder](crate::databases): the one that has taken over, in the database's new group.
    pub(crate) successor: OnceLock<Arc<RequestSlot>>,
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        lock(&self.group.client.slots).free.push(self.number);
    }
}

impl RequestSlot {
    pub fn bucket(&self) -> &Bytes {
        &self.group.host.bucket
    }

    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Makes a Redis read that is in progress fail soon, if it takes long. Never affects a write.
    pub fn cancel_read(&self) {
        let group = &self.group;
        let sequence = self.reading.swap(0, Ordering::Relaxed);
        if sequence == 0 {
            return;
        }
        // The lowest retry, so that the leader still answers the read if this overtakes it.
        let attempt = Attempt { start: group.host.node().start.number, sequence, retry: 0 };
        // This node's replica may be running it.
        group.settings.cancellations.record(group.host.store(), self.number, attempt);
        let leader = group.client.tracker.known();
        if leader.is_serving {
            let empty = LeaderRequest::new(Language::Redis, Bytes::new(), Bytes::new());
            drop(
                group.send(leader.route, LeaderRequest { slot: self.number, attempt, mode: WaitMode::Cancel, ..empty }),
            );
        }
    }

    /// Unless it may block, a request waits while the shard is closed. It then fails with [`Failure::Moved`] if the
    /// bucket has other shards.
    pub async fn submit(&self, submission: Submission<'_, '_>) -> Result<LeaderReplies, Failure> {
        if self.group.is_placeholder() {
            return self.submit_to_placeholder(submission).await;
        }
        let Submission { kind, options, deadline, .. } = submission;
        let kept = submission.interrupt.is_none().then(|| submission.request.clone());
        match self.submit_once(submission).await {
            Err(Failure::Moved { epoch }) if let Some(request) = kept => {
                Box::pin(
                    self.submit_after_closing(Submission { request, kind, options, deadline, interrupt: None }, epoch),
                )
                .await
            }
            result => result,
        }
    }

    async fn submit_after_closing(
        &self,
        refused: Submission<'_, '_>,
        mut epoch: Epoch,
    ) -> Result<LeaderReplies, Failure> {
        let Submission { request, kind, options, deadline, .. } = refused;
        let host = &self.group.host;
        let limit = deadline.unwrap_or_else(|| now() + host.request_timeout());
        let mut presence = host.services.presence.clone();
        loop {
            presence.mark_unchanged();
            if self.group.is_closed() || now() >= limit {
                return Err(Failure::Moved { epoch });
            } else if !host.has_reopened_after(epoch) {
                if let Ok(Err(_)) = timeout_at(limit, presence.changed()).await {
                    return Err(Failure::ShuttingDown);
                }
                continue;
            }
            // The leader's node may see the new ring a little later than this one.
            sleep(REOPENING_DELAY).await;
            match self
                .submit_once(Submission { request: request.clone(), kind, options, deadline, interrupt: None })
                .await
            {
                Err(Failure::Moved { epoch: later }) => epoch = later,
                result => return result,
            }
        }
    }

    #[inline(always)]
    async fn submit_once(&self, submission: Submission<'_, '_>) -> Result<LeaderReplies, Failure> {
        let group = &self.group;
        let Submission { mut request, kind, options, deadline, interrupt } = submission;
        let requirements = self.check(&request, kind, options)?;
        request.replicas = requirements.replicas;
        request.mode = if interrupt.is_some() { WaitMode::Wait } else { WaitMode::Run };
        let was_pending = self.begin(&mut request, kind)?;

        // After a request with an unknown outcome, only the leader's queue keeps the slot's order. A stale read needs
        // no such order, and must work without a leader.
        let may_skip_queue = kind == Kind::Read && interrupt.is_none();
        let local_read = if may_skip_queue && requirements.may_be_stale {
            Box::pin(group.read_locally(&request)).await
        } else if may_skip_queue && requirements.has_read_lease && !was_pending {
            group.read_under_lease(&request)
        } else {
            None
        };
        let is_local = local_read.is_some();
        let executed = match local_read {
            Some(executed) => executed,
            None => {
                // Blocked requests could fill the window for good.
                let bytes = if interrupt.is_some() { 0 } else { request.steps.len() };
                let client = &group.client;
                let _window = client.window.acquire_many(bytes.min(client.window_bytes) as u32).await;
                // A request may exceed its shard's window. All shards share a budget for the excess.
                let _excess = match bytes.saturating_sub(client.window_bytes) {
                    0 => None,
                    _ if group.settings.replay.is_on() => None,
                    excess => group.host.shared.large_requests.acquire_many(excess as u32).await.ok(),
                };
                // After a failure the slot stays pending, because the request may still arrive.
                Delivery::new(group, request, kind, deadline, interrupt, &self.has_unsettled_write).run().await?
            }
        };
        self.end(was_pending, is_local);
        self.replies_of(executed, requirements.replicas)
    }

    #[inline]
    fn check(&self, request: &LeaderRequest, kind: Kind, options: &Options) -> Result<Requirements, Failure> {
        let bytes_max = self.group.settings.current_bytes_max();
        if request.steps.len() > bytes_max {
            return Err(Failure::Invalid(format!(
                "the request exceeds {bytes_max} bytes (a quarter of limits.message_bytes_max); nothing was written"
            )));
        }
        let host = &self.group.host;
        let view = host.node().ring.load();
        if view.buckets.is_held(&host.bucket) {
            return Err(self.held());
        }
        let bucket = view.buckets.settings(&host.bucket);
        let sizes_of = if kind == Kind::Read { read_sizes } else { write_sizes };
        let sizes = sizes_of(options, bucket, host.quorum_base(&view))?;
        // A commit implies a majority, so only a larger quorum needs a wait of its own.
        let exceeds_majority = kind == Kind::Write && sizes.needed > sizes.n / 2 + 1;
        Ok(Requirements {
            replicas: if exceeds_majority { sizes.needed } else { 0 },
            // Only the leader can track a read for a client's cache.
            may_be_stale: sizes.needed == 1 && sizes.n > 1 && !sizes.is_strict() && request.tracker.is_none(),
            has_read_lease: view.has_read_lease(bucket),
        })
    }

    #[cold]
    fn held(&self) -> Failure {
        let host = &self.group.host;
        let reason = format!(
            "bucket {} is held after a recovery, and the request was not run; an operator must take the step that \
             `kv-cli cluster status` names",
            host.bucket_name()
        );
        Failure::Unavailable { node: host.node().config.node.id, reason }
    }

    /// Gives the request its sequence number. Returns whether the slot's previous request is still pending.
    #[inline]
    fn begin(&self, request: &mut LeaderRequest, kind: Kind) -> Result<bool, Failure> {
        let host = &self.group.host;
        let mut table = lock(&self.group.client.slots);
        if let Some(Closing { epoch, expires_at }) = table.closing {
            if host.has_reopened_after(epoch) || expires_at <= now() {
                table.closing = None;
            } else if kind == Kind::Write {
                return Err(Failure::Moved { epoch });
            }
        }
        // Both change under one lock. Otherwise `confirm_replies` could cover this request without naming its slot as
        // pending, and the group could delete the replies that a retry needs.
        table.sequence += 1;
        let was_pending = std::mem::replace(&mut table.is_pending[self.number as usize], true);
        request.slot = self.number;
        request.attempt = Attempt { start: host.node().start.number, sequence: table.sequence, retry: 0 };
        self.reading.store(if kind == Kind::Read { table.sequence } else { 0 }, Ordering::Relaxed);
        Ok(was_pending)
    }

    /// Call it once the request has its answer.
    #[inline]
    fn end(&self, was_pending: bool, is_local: bool) {
        let client = &self.group.client;
        // Neither a local read nor a read-only leader settles the slot's earlier requests.
        if !was_pending || !is_local && client.tracker.read_only_leader().is_none() {
            lock(&client.slots).is_pending[self.number as usize] = false;
        }
        self.reading.store(0, Ordering::Relaxed);
    }

    #[inline]
    fn replies_of(&self, executed: Executed, replicas: u8) -> Result<LeaderReplies, Failure> {
        let group = &self.group;
        let host = &group.host;
        let Executed { outcome, receivers, holders, .. } = executed;
        let resend = |how| LeaderReplies {
            replies: Strings(Bytes::new()),
            receivers: vec![],
            holders: vec![],
            resend: Some(how),
        };
        match outcome {
            Outcome::Failed(failure) => {
                if let Failure::Moved { epoch } = *failure {
                    let expires_at = now() + host.request_timeout();
                    lock(&group.client.slots).closing = Some(Closing { epoch, expires_at });
                }
                Err(*failure)
            }
            Outcome::Incomplete(missing) => Ok(resend(Resend::With(missing))),
            Outcome::OtherShard(slot) => Ok(resend(Resend::ToSlot(slot))),
            Outcome::Replies(_) if holders.len() < replicas.into() => Err(group.shortfall(replicas, &holders)),
            Outcome::Replies(replies) => {
                let mut holders = Vec::from_iter(holders.into_iter().map(|store| host.node_of(store)));
                holders.sort_unstable();
                Ok(LeaderReplies { replies: Strings(replies), receivers, holders, resend: None })
            }
        }
    }
}

impl Group {
    pub fn slot(self: &Arc<Group>) -> RequestSlot {
        let SlotTable { is_pending, free, .. } = &mut *lock(&self.client.slots);
        let number = free.pop().unwrap_or_else(|| {
            is_pending.push(false);
            is_pending.len() as u32 - 1
        });
        RequestSlot {
            group: self.clone(),
            number,
            has_unsettled_write: AtomicBool::new(false),
            reading: AtomicU64::new(0),
            successor: OnceLock::new(),
        }
    }

    fn shortfall(&self, needed: u8, holders: &[StoreId]) -> Failure {
        let missing = self.host.targets().into_iter().filter(|store| !holders.contains(store));
        let missing = missing.map(|store| self.host.node_of(store)).collect();
        let got = holders.len() as u8;
        Failure::QuorumNotMet {
            kind: Kind::Write,
            needed,
            got,
            primaries_needed: 0,
            primaries_got: got,
            missing,
            unleased: vec![],
            applied: true,
        }
    }

    /// Lets the group delete the recorded replies that this node no longer needs.
    pub(crate) async fn confirm_replies(self: Arc<Group>) {
        let mut confirmed = 0;
        loop {
            sleep(CONFIRM_INTERVAL).await;
            let (sequence, pending) = lock(&self.client.slots).snapshot();
            if sequence <= confirmed {
                continue;
            }
            let before = Attempt { start: self.host.node().start.number, sequence: sequence + 1, retry: 0 };
            let step = NativeStep::Confirm { origin: self.host.store(), before, pending };
            let result = self.run_step::<()>(&step, None).await;
            // The confirmation has used a sequence number itself, which must not cause another one.
            if result.is_ok() {
                confirmed = before.sequence;
            }
        }
    }
}

impl SlotTable {
    /// The last sequence number, and the slots whose request may still be sent again.
    fn snapshot(&self) -> (u64, Vec<u32>) {
        let pending = (0..).zip(&self.is_pending).filter(|(_, is_pending)| **is_pending);
        (self.sequence, pending.map(|(slot, _)| slot).collect())
    }
}
