//! Receives a leader's snapshot into an unused area, and installs it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_core::sync::lock;
use kv_storage::{Batch, Space};

use super::RaftReplica;
use super::machine::Machine;
use super::storage::{DATA, INCOMING, numbered};
use super::types::{Checkpoint, Vote};
use crate::message::Response;
use crate::state::Pairs;

/// How long the transfer of a snapshot can be interrupted and still continue.
pub(super) const RESUME_WINDOW: Duration = Duration::from_secs(300);

/// The first chunk, number zero, abandons any other transfer. The last chunk may be repeated.
pub(super) async fn receive(machine: &Machine, area: u64, number: u64, pairs: Pairs) -> Option<Response> {
    let mut chunks = machine.incoming_chunks.lock().await;
    if number == 0 && machine.incoming_area.swap(area, Ordering::Relaxed) != area {
        *chunks = 0;
        machine.sweep_due.notify_one();
    }
    if (area, number + 1) == (machine.incoming_area.load(Ordering::Relaxed), *chunks) {
        return Some(Response::Done);
    }
    if (area, number) != (machine.incoming_area.load(Ordering::Relaxed), *chunks)
        || !machine.storage.host.services.gate.is_open()
    {
        return None;
    }
    let stored = machine.storage.area(area);
    let changes =
        pairs.into_iter().map(|(key, value)| (Space::Records, stored.key(&key).into(), Some(value))).collect();
    let mut batch = Batch { changes };
    if number == 0 {
        machine.storage.put(&mut batch, &numbered(DATA, area), &());
    }
    machine.storage.put(&mut batch, INCOMING, &(area, number + 1));
    machine.storage.write_bulk(batch).await.ok()?;
    *chunks += 1;
    Some(Response::Done)
}

/// Resolves once it has given up a transfer that the leader will not continue.
pub(super) async fn abandon_stalled(machine: &Machine) {
    let mut before = None;
    loop {
        tokio::time::sleep(RESUME_WINDOW).await;
        let chunks = machine.incoming_chunks.lock().await;
        let area = machine.incoming_area.load(Ordering::Relaxed);
        let current = lock(&machine.durable).area;
        if before.replace((area, *chunks)) == Some((area, *chunks)) && area != current {
            return machine.incoming_area.store(current, Ordering::Relaxed);
        }
    }
}

pub(super) async fn install(
    replica: &RaftReplica,
    vote: Vote,
    chunks: u64,
    checkpoint: Checkpoint,
) -> Option<Response> {
    let machine = &replica.machine;
    let received = machine.incoming_chunks.lock().await;
    if (checkpoint.area, chunks) != (machine.incoming_area.load(Ordering::Relaxed), *received) {
        return None;
    }
    let response = replica.raft.install_full_snapshot(vote, checkpoint.to_snapshot()).await.ok()?;
    // Raft ignores a snapshot that is outdated or from a deposed leader.
    machine.incoming_area.store(lock(&machine.durable).area, Ordering::Relaxed);
    machine.sweep_due.notify_one();
    Some(Response::Installed(response.vote))
}
