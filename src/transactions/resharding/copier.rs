//! Keeps the children of one parent equal to it. It reads a replica on its own node, and outlasts changes of leader.
//!
//! The log only tells which keys have changed. Their contents come from two views, because the log has neither the
//! owner of a page nor the pages of a renamed key. A view ends with its process, so the next copier starts again.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kv_core::collection::{PageError, PageResult};
use kv_core::group::{GroupSpec, Phase};
use kv_core::id::Epoch;
use kv_core::mutant;
use kv_node::runtime::env::{Moment, now};
use kv_wire::history::Position;
use openraft::LogIdOptionExt;
use tokio::time::{sleep, timeout, timeout_at};

use super::heartbeat::Status;
use super::pacing::Pacing;
use super::sender::ChildSender;
use super::survey::{CopyProgress, CopyStage};
use crate::group::Group;
use crate::history::at_header;
use crate::history::batches::{BatchReader, ReadError};
use crate::host::Host;
use crate::raft::RaftReplica;
use crate::service::Transactions;
use crate::state::native::NativeStep;
use crate::state::resharding::{ChildChanges, CopyStep, RecordSums, Source, View, Work};
use crate::state::{Header, describe_damage, keys, strings};

const RESTART_DELAY: Duration = Duration::from_millis(500);
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// Even without changes, each child gets a step this often, which shows that it has a leader.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const SIMULATED_PHASE_MS_MAX: u64 = 500;
const STEP_BYTES_MAX: usize = 512 << 10;
/// For the steps of all children together.
const READ_BYTES_MAX: usize = 2 << 20;
/// A child with more unfinished index tasks would search slowly.
const INDEX_TASKS_MAX: u64 = 1000;

pub(super) enum Stop {
    /// Another attempt may succeed.
    Restart(String),
    /// This node's ring no longer has the plan.
    Ended,
    /// The resharding must be turned back.
    Fail(String),
}

/// Ends if the copy must start again. The caller drops it when the plan or the replica is gone.
pub async fn run(parent: Arc<Group>, replica: Arc<RaftReplica>, plan: Epoch) {
    let name = parent.host.name();
    let position = replica.machine.applied().index().unwrap_or(0).into();
    let progress = CopyProgress { plan, ..CopyProgress::default() }.into();
    let status = Status { parent, progress, pacing: RefCell::default(), position };
    let copy = async {
        loop {
            match Copier::run(&status, &replica).await {
                Ok(()) => {
                    log::info!("bucket {name}: it was flushed, so its copy to the new shards starts again");
                    sleep(ROUND_INTERVAL).await;
                }
                Err(Stop::Restart(reason)) => return Some(reason),
                Err(Stop::Ended) => return None,
                Err(Stop::Fail(reason)) => {
                    log::error!("bucket {name}: cannot copy it to the new shards: {reason}");
                    *status.pacing.borrow_mut() = Pacing::default();
                    status.set_stage(CopyStage::Failed(reason));
                    std::future::pending().await
                }
            }
        }
    };
    let reason = tokio::select! {
        biased;
        never = status.send_heartbeats() => never,
        reason = copy => reason,
    };
    if let Some(reason) = reason.filter(|_| status.parent.copied_in() == Some(plan)) {
        log::warn!("bucket {name}: its copy to the new shards must start again: {reason}");
    }
    drop(status);
    sleep(RESTART_DELAY).await;
}

struct Copier<'a> {
    status: &'a Status,
    host: &'a Host,
    replica: &'a Arc<RaftReplica>,
    attempt: u64,
    children: Vec<ChildSender>,
    /// See [`CopyStep::epoch`].
    epoch: Epoch,
    /// What the children have.
    view: Arc<View>,
    position: Position,
    /// The index entries' part of the parent's digest that its header does not account for.
    earlier_index_digest: u64,
    probed_at: Moment,
}

impl<'a> Copier<'a> {
    /// Returns `Ok` after a flush.
    async fn run(status: &'a Status, replica: &'a Arc<RaftReplica>) -> Result<(), Stop> {
        let host = &*status.parent.host;
        let children = Transactions::of(host.node()).map_or(vec![], |all| all.children_of(host));
        let epoch = Copier::spec_of(host).filter(|_| !children.is_empty()).ok_or(Stop::Ended)?.since;
        let (view, position) = pin(&status.parent, replica).await?;
        let mut copier = Copier {
            status,
            host,
            replica,
            attempt: host.random(),
            children: children.into_iter().map(ChildSender::new).collect(),
            epoch,
            view,
            position,
            earlier_index_digest: 0,
            probed_at: now(),
        };
        copier.copy_all().await?;
        copier.follow().await
    }

    fn spec_of(host: &Host) -> Option<GroupSpec> {
        host.serving_spec_in(&host.node().ring.load()).map(|spec| spec.group.clone())
    }

    async fn copy_all(&mut self) -> Result<(), Stop> {
        let plan = self.status.progress.borrow().plan;
        let total_keys = Some(self.view.header.totals.keys);
        self.status.progress.replace(CopyProgress { plan, total_keys, ..CopyProgress::default() });
        self.status.pacing.take();
        self.status.position.set(self.position.next_index.saturating_sub(1));
        self.status.publish();
        let view = self.view.clone();
        self.send_header(&view, true, false).await?;
        self.send_work(view.clone(), Work::CopyAll(Bytes::new()), Some(now())).await?;
        self.linger_in_simulation().await;

        self.earlier_index_digest = view.header.totals.indexes.digest;
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let view = view.clone();
            let digest;
            (digest, next) = self.read(move || view.index_digest(&after)).await?;
            self.earlier_index_digest ^= digest;
            self.status.progress.borrow_mut().steps += 1;
        }
        self.status.set_stage(CopyStage::Following { is_caught_up: false });
        Ok(())
    }

    async fn follow(&mut self) -> Result<(), Stop> {
        let mut presence = self.host.services.presence.clone();
        let mut checked = None;
        loop {
            let began = now();
            presence.mark_unchanged();
            let spec = Copier::spec_of(self.host).ok_or(Stop::Ended)?;
            self.epoch = spec.since;
            let is_sealing = spec.phase == Phase::Closing;
            if checked != Some(spec.since) && (!is_sealing || self.seal().await) {
                if is_sealing {
                    self.linger_in_simulation().await;
                }
                let is_skipped = is_sealing && mutant!(SkipReshardTail);
                if !is_skipped && !self.run_round().await? {
                    return Ok(());
                }
                if is_sealing {
                    self.finish().await?;
                    checked = Some(spec.since);
                }
            }
            _ = timeout(ROUND_INTERVAL.saturating_sub(began.elapsed()), presence.changed()).await;
        }
    }

    /// Returns whether this node's replica has applied the seal.
    async fn seal(&self) -> bool {
        let parent = &self.status.parent;
        let deadline = now() + self.host.request_timeout();
        if parent.run_step(&NativeStep::Seal(self.epoch), Some(deadline)).await != Ok(true) {
            return false;
        }
        _ = timeout_at(deadline, self.replica.machine.await_applied(parent.client.seen_index())).await;
        let header = self.replica.machine.header();
        header.is_closed && header.closing == self.epoch
    }

    /// Brings the children to the replica's present state. Returns `false` if that has been flushed.
    async fn run_round(&mut self) -> Result<bool, Stop> {
        let began = now();
        let (view, end) = pin(&self.status.parent, self.replica).await?;
        if view.header.namespace != self.view.header.namespace {
            return Ok(false);
        }
        let has_new_indexes = view.header.totals.indexes.catalog != self.view.header.totals.indexes.catalog;
        if has_new_indexes || self.probed_at.elapsed() >= PROBE_INTERVAL {
            self.send_header(&view, has_new_indexes, false).await?;
        }
        for (pass, work) in [Work::DropTrees, Work::Update].into_iter().enumerate() {
            let mut position = self.position;
            while position.batch < end.batch {
                let names;
                (names, position) = self.changed_names(position).await?;
                self.send_work(view.clone(), work(names), None).await?;
                let passed_bytes = position.log_bytes.min(end.log_bytes) - self.position.log_bytes;
                // The first pass is the quicker one, and counts as a quarter.
                let done_bytes = match pass {
                    0 => passed_bytes / 4,
                    _ => (end.log_bytes - self.position.log_bytes + 3 * passed_bytes) / 4,
                };
                let new_bytes = self.replica.machine.header().log_bytes.saturating_sub(end.log_bytes);
                self.status.pacing.borrow_mut().during_round(done_bytes, new_bytes, began.elapsed());
                let is_caught_up = self.status.pacing.borrow().is_caught_up;
                self.status.progress.borrow_mut().stage = CopyStage::Following { is_caught_up };
            }
        }
        self.status.pacing.borrow_mut().on_round(end.log_bytes - self.position.log_bytes, began.elapsed());
        self.position = end;
        self.status.position.set(end.next_index.saturating_sub(1));
        // Freeing the memory of a view takes milliseconds.
        let former = std::mem::replace(&mut self.view, view);
        self.host.blocking(move || drop(former)).await;
        self.report_round();
        Ok(true)
    }

    fn report_round(&self) {
        let tasks = self.children.iter().map(|child| child.totals.indexes.tasks).max().unwrap_or(0);
        let waits_for_indexes = tasks > INDEX_TASKS_MAX;
        let mut progress = self.status.progress.borrow_mut();
        progress.waits_for = waits_for_indexes.then(|| format!("{tasks} tasks of the new shards' indexes"));
        // Waiting for tasks that do not advance is no progress.
        progress.steps = if waits_for_indexes { tasks } else { progress.steps + 1 };
        drop(progress);
        let is_caught_up = self.status.pacing.borrow().is_caught_up && !waits_for_indexes;
        self.status.set_stage(CopyStage::Following { is_caught_up });
    }

    /// Gives the children the parent's header, and checks them.
    async fn finish(&mut self) -> Result<(), Stop> {
        let view = self.view.clone();
        // The replica may have reopened since it applied the seal, which the next round will find.
        let is_sealed = view.header.is_closed && view.header.closing == self.epoch;
        if !is_sealed && !mutant!(SkipReshardTail) {
            return Ok(());
        }
        self.send_header(&view, false, true).await?;
        let mut expected = RecordSums { digest: self.earlier_index_digest, ..RecordSums::default() };
        expected.add(&view.header.totals);
        let mut found = RecordSums::default();
        self.children.iter().for_each(|child| found.add(&child.totals));
        if found != expected {
            return Err(Stop::Fail(format!("the copy differs from the original: {found:?} instead of {expected:?}")));
        }
        self.status.set_stage(CopyStage::Checked(self.epoch));
        Ok(())
    }

    /// The keys that some batches after `start` have changed.
    async fn changed_names(&self, start: Position) -> Result<(Vec<Bytes>, Position), Stop> {
        let replica = self.replica.clone();
        let bytes_max = self.host.chunk_bytes();
        let read = move || {
            let reader = BatchReader::read(&replica, start, bytes_max)?;
            let batches = reader.batches.iter().map(|timed| &timed.batch);
            let changes = batches.flat_map(|batch| batch.changes().chain(strings::pairs(&batch.deltas)));
            let names = BTreeSet::from_iter(changes.filter_map(|(key, _)| Some(keys::split_record(key)?.1)));
            Ok((names.into_iter().map(Bytes::copy_from_slice).collect(), reader.position))
        };
        let read: Result<(Vec<_>, Position), _> = self.host.blocking(read).await;
        match read {
            Ok((names, end)) if end.next_index > start.next_index => Ok((names, end)),
            Err(ReadError::Unreadable(reason)) => Err(Stop::Restart(reason)),
            _ => Err(Stop::Restart("this node's log no longer has the writes since the copy began".into())),
        }
    }

    /// Sends the changes of `work`, and reads the next ones meanwhile. Only the first copy has a start.
    async fn send_work(&mut self, view: Arc<View>, work: Work, first_copy: Option<Moment>) -> Result<(), Stop> {
        let slots = self.children.iter().map(|child| child.group.settings.slots).collect();
        let step_bytes = STEP_BYTES_MAX.min(self.status.parent.settings.bytes_max / 8);
        let total_bytes = self.host.shard.share_of(READ_BYTES_MAX).max(step_bytes);
        let host = self.host;
        let read = async |mut source: Source| {
            let read = move || source.read(step_bytes, total_bytes).map(|changes| (changes, source));
            host.blocking(read).await
        };
        let mut next = Some(read(Source::new(self.view.clone(), view, slots, work)).await);
        while let Some(result) = next.take() {
            let (changes, source) = result.map_err(|error| self.read_failure(&error))?;
            let bytes = changes.iter().map(|changes| changes.pairs.len() as u64).sum();
            let keys = source.keys;
            let read_ahead = async { if source.is_done() { None } else { Some(read(source).await) } };
            let sent;
            (sent, next) = tokio::join!(self.send_changes(changes, first_copy.is_some()), read_ahead);
            sent?;
            if let Some(began) = first_copy {
                self.pace_first_copy(keys, bytes, began).await;
            }
        }
        Ok(())
    }

    async fn pace_first_copy(&self, keys: u64, bytes: u64, began: Moment) {
        let Status { progress, pacing, .. } = self.status;
        progress.borrow_mut().copied_keys = keys;
        progress.borrow_mut().copied_bytes += bytes;
        let header = self.replica.machine.header();
        let backlog_bytes = header.log_bytes.saturating_sub(self.position.log_bytes);
        pacing.borrow_mut().on_copy(
            progress.borrow().copied_bytes,
            began.elapsed(),
            backlog_bytes,
            header.totals.bytes,
        );

        self.host.yield_to_requests().await;
        let rate = &self.host.shared.transfers;
        rate.spend(bytes);
        while timeout(PROBE_INTERVAL, rate.wait(&self.host.services)).await.is_err() {
            progress.borrow_mut().steps += 1;
            progress.borrow_mut().waits_for = Some("the transfer rate; see `kv-cli cluster rate`".into());
        }
    }

    /// Lets writes and faults meet each phase, although a simulated bucket is tiny.
    async fn linger_in_simulation(&self) {
        if !self.host.node().env.has_threads() {
            sleep(Duration::from_millis(self.host.random() % SIMULATED_PHASE_MS_MAX)).await;
        }
    }

    fn step(&self) -> CopyStep {
        CopyStep {
            attempt: self.attempt,
            sequence: 0,
            epoch: self.epoch,
            definitions: None,
            changes: Bytes::new(),
            are_new: false,
            sealed: None,
        }
    }

    async fn send_changes(&mut self, changes: Vec<ChildChanges>, are_new: bool) -> Result<(), Stop> {
        let step = |changes: ChildChanges| {
            (!changes.pairs.is_empty()).then(|| CopyStep { changes: changes.pairs.freeze(), are_new, ..self.step() })
        };
        self.send_steps(changes.into_iter().map(step).collect()).await
    }

    /// Sends each child a step without changes.
    async fn send_header(&mut self, view: &Arc<View>, has_indexes: bool, is_sealed: bool) -> Result<(), Stop> {
        let read = view.clone();
        let definitions = if has_indexes { Some(self.read(move || read.definitions()).await?) } else { None };
        let step = |index: usize| {
            // The bucket's counter is the sum over its shards.
            let evicted = if index == 0 { view.header.evicted } else { 0 };
            let sealed = is_sealed.then_some(Header { evicted, ..view.header });
            Some(CopyStep { definitions: definitions.clone(), sealed, ..self.step() })
        };
        self.send_steps((0..self.children.len()).map(step).collect()).await?;
        self.probed_at = now();
        Ok(())
    }

    async fn send_steps(&mut self, steps: Vec<Option<CopyStep>>) -> Result<(), Stop> {
        let progress = &self.status.progress;
        let sends = self.children.iter_mut().zip(steps).filter_map(|(child, step)| Some(child.send(step?, progress)));
        try_join_all(sends).await?;
        progress.borrow_mut().steps += 1;
        progress.borrow_mut().waits_for = None;
        Ok(())
    }

    async fn read<T: Send + 'static>(&self, read: impl FnOnce() -> PageResult<T> + Send + 'static) -> Result<T, Stop> {
        self.host.blocking(read).await.map_err(|error| self.read_failure(&error))
    }

    /// Damage also marks the replica, so that another one becomes the leader and copies.
    fn read_failure(&self, error: &PageError) -> Stop {
        self.replica.storage.report_read_error(error);
        Stop::Restart(format!("this node's replica cannot be read: {}", describe_damage(error)))
    }
}

/// The applied state, and its place in the log.
async fn pin(parent: &Group, replica: &RaftReplica) -> Result<(Arc<View>, Position), Stop> {
    let _turn = replica.machine.turn.lock().await;
    let layers = replica.machine.layers.pin().map_err(|error| Stop::Restart(describe_damage(&error)))?;
    let next_index = replica.machine.applied().next_index();
    let view = View::new(layers, parent.settings.clone());
    let position = at_header(Position { next_index, ..Position::default() }, &view.header);
    Ok((view.into(), position))
}
