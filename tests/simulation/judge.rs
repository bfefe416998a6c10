//! The final phase of a run: waits for the cluster to heal and finish its ring changes, then inspects and reads every
//! key and increments each counter once more.

use std::collections::BTreeSet;
use std::time::Duration;

use kv::client::{Client, ClientError};
use kv_checkers::history::{Call, ClientId, Outcome, Quorums, What, WriteId};
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::ring::Ring;
use kv_test_support::inspection::healthy_ring;
use kv_wire::report::{Inspect, Inspection, LocateReport};
use tokio::time::{Instant, sleep};

use crate::cluster::MERGE;
use crate::expiring;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::run::CLIENTS;
use crate::workload::counted;

/// How long healing may take.
const PATIENCE: Duration = Duration::from_secs(90);

/// How long anti-entropy may take to converge: a few rounds over all pairs of primaries.
const ROUNDS: Duration = Duration::from_secs(40);

/// The maximum attempts to increment a counter while abandoned commands may still be in flight.
const STRAGGLERS: u32 = 20;

/// Waits until the cluster is healthy and has converged, then records a final read of each key and each store's
/// contents. With anti-entropy, nothing is read before convergence. Without it, convergence relies on read repair.
pub async fn judge(
    client: Client,
    nodes: impl Fn() -> Vec<NodeId>,
    recorder: &Recorder,
    plan: &Plan,
) -> Result<(), String> {
    let ring = wait_until_whole(&client, &nodes).await?;
    let written = recorder.written_keys();
    let keys = &written | &recorder.redis_keys();
    let mut held = heal(&client, &ring, &keys, plan.repair_ms.is_none()).await?;
    if plan.grace_ms.is_some() {
        wait_until_reaped(&client, &nodes(), recorder).await?;
        // Primaries differ temporarily while contexts are pruned.
        held = heal(&client, &ring, &keys, plan.repair_ms.is_none()).await?;
    }
    // Commands whose clients gave up may still be in flight, which makes a concurrent increment's outcome unknown.
    for key in &recorder.counted_keys() {
        for _ in 0..STRAGGLERS {
            let operation = recorder.invoke(ClientId(CLIENTS), key, everybody(&ring), Call::Count);
            let outcome = counted(client.add(&key.name, 1).await);
            let is_sure = matches!(outcome, Outcome::Sum(_));
            recorder.answer(operation, outcome);
            if is_sure {
                break;
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
    recorder.record(What::Settled);
    for (key, located) in keys.iter().zip(held) {
        tell(&ring, recorder, key, located)?;
    }
    for key in &written {
        let everybody = everybody(&ring);
        let operation = recorder.invoke(ClientId(CLIENTS), key, everybody, Call::Get);
        let read = read(&client, key, everybody).await.map_err(|error| format!("final read of {key}: {error}"))?;
        recorder.answer(operation, Outcome::Read(read));
    }
    for key in recorder.expiring_keys() {
        expiring::read(&client, recorder, &key).await.map_err(|error| format!("final read of {key}: {error}"))?;
    }
    for key in &recorder.counted_keys() {
        let operation = recorder.invoke(ClientId(CLIENTS), key, everybody(&ring), Call::Count);
        recorder.answer(operation, counted(client.add(&key.name, 1).await));
    }
    Ok(())
}

/// Quorums that require all primaries.
fn everybody(ring: &Ring) -> Quorums {
    let all = ring.replication;
    Quorums { n: all, r: all, w: all, pr: all, pw: all, sloppy: false, local: false }
}

/// Waits until every node is serving, reaches all its peers, holds a lease and uses the same ring, with no partition
/// moving. Returns that ring.
pub async fn wait_until_whole(client: &Client, nodes: impl Fn() -> Vec<NodeId>) -> Result<Ring, String> {
    let until = Instant::now() + PATIENCE;
    loop {
        match whole(client, &nodes()).await {
            Ok(ring) => return Ok(ring),
            Err(trouble) if Instant::now() > until => return Err(format!("not whole after {PATIENCE:?}: {trouble}")),
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// The ring that all nodes use, or the reason that the cluster is not healthy.
async fn whole(client: &Client, nodes: &[NodeId]) -> Result<Ring, String> {
    let ring = healthy_ring(client, nodes, |_| true).await?;
    if let Some(gone) = ring.members().iter().find(|member| !nodes.contains(&member.node)) {
        return Err(format!("the ring has store {}, which is gone", gone.store));
    }
    Ok(ring)
}

/// Waits until all tombstones are reaped or the timeout expires, and records how many remain.
async fn wait_until_reaped(client: &Client, nodes: &[NodeId], recorder: &Recorder) -> Result<(), String> {
    let until = Instant::now() + PATIENCE;
    loop {
        let mut left = vec![];
        for &node in nodes {
            match client.inspect(node, Inspect::Tombstones(None)).await {
                Ok(Inspection::Tombstones(report)) => {
                    let (keys, why) = (report.tombstones + report.expired, format!("{:?}", report.reaping));
                    left.push(What::Deleted { node, keys, why });
                }
                other => return Err(format!("node {node} does not tell what is deleted: {other:?}")),
            }
        }
        let is_done = left.iter().all(|left| matches!(left, What::Deleted { keys: 0, .. }));
        if is_done || Instant::now() > until {
            left.into_iter().for_each(|left| recorder.record(left));
            return Ok(());
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Waits until each key's primaries agree and no other store has a copy, or until the timeout. Returns the replicas'
/// contents at that point, because later reads would repair them.
async fn heal(
    client: &Client,
    ring: &Ring,
    keys: &BTreeSet<Key>,
    by_reading: bool,
) -> Result<Vec<LocateReport>, String> {
    let until = Instant::now() + if by_reading { PATIENCE } else { ROUNDS };
    let mut held = vec![];
    for key in keys {
        held.push(loop {
            if by_reading {
                let _ = read(client, key, everybody(ring)).await;
            }
            sleep(Duration::from_millis(50)).await;
            let located = locate(client, key).await?;
            let (owners, others): (Vec<_>, Vec<_>) = located.replicas.iter().partition(|replica| replica.owner);
            let agree = owners.windows(2).all(|pair| pair[0].holds == pair[1].holds);
            let is_healed = agree && others.iter().all(|replica| replica.holds == Ok(None));
            if is_healed || Instant::now() > until {
                break located;
            }
        });
    }
    Ok(held)
}

async fn read(client: &Client, key: &Key, quorums: Quorums) -> Result<Vec<WriteId>, ClientError> {
    let read = client.get(&key.name).bucket(&key.bucket).r(quorums.r).pr(quorums.pr).await?;
    Ok(read.values.iter().map(|value| WriteId::of_value(&value.bytes)).collect())
}

async fn locate(client: &Client, key: &Key) -> Result<LocateReport, String> {
    match client.inspect_any(Inspect::Locate(key.clone())).await {
        Ok(Inspection::Located(mut located)) => {
            // The size of a mergeable value depends on its replica's page layout.
            let held =
                located.replicas.iter_mut().filter(|_| key.bucket == MERGE).flat_map(|replica| &mut replica.holds);
            held.flatten()
                .flat_map(|held| &mut held.siblings)
                .for_each(|sibling| sibling.bytes = sibling.bytes.and(Some(0)));
            Ok(located)
        }
        other => Err(format!("locate {key}: {other:?}")),
    }
}

/// Records what a key's replicas hold.
fn tell(ring: &Ring, recorder: &Recorder, key: &Key, located: LocateReport) -> Result<(), String> {
    for replica in located.replicas {
        let store = ring.node(replica.node).ok_or("a stranger")?.store;
        let held = replica.holds.map_err(|error| format!("{key} at node {}: {error}", replica.node))?;
        // A record with an empty context counts as absent. Any state that a mutant leaves in it must be detected by its
        // effects.
        let object = held.filter(|held| !held.context.is_empty()).map(|held| format!("{held:?}"));
        if replica.owner || object.is_some() {
            recorder.record(What::Holds { store, key: key.clone(), owner: replica.owner, object });
        }
    }
    Ok(())
}
