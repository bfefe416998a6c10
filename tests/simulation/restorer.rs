//! Repeatedly backs up the cluster and restores the backup, sometimes after the grace period.
//!
//! A backup contains only earlier writes, so merging it must not change anything that an invariant can observe.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kv::client::{Client, ClientError};
use kv::core::key::Key;
use kv::core::merkle::LeafDelta;
use kv::core::version::Object;
use kv_wire::compat::{BackupCommand, ReportAnswer};
use kv_wire::report::{BackupAnswer, BackupRequest, Inspect, Inspection, SnapshotReport, SnapshotRoots};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use crate::history::What;
use crate::operator::Desk;
use crate::recorder::Recorder;

/// The delay between backup attempts.
const AGAIN: Duration = Duration::from_millis(300);

/// Runs until the clients finish. Each backup is restored up to `age_max` after it was taken.
pub async fn restore_again_and_again(
    client: Client,
    recorder: &Recorder,
    desk: Rc<Desk>,
    seed: u64,
    age_max: Duration,
) {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x6261_636b);
    while !desk.closing.get() {
        let Ok((held_ms, objects)) = copy(&client, recorder).await else {
            sleep(AGAIN).await;
            continue;
        };
        sleep(rng.random_range(Duration::ZERO..=age_max)).await;
        for (key, object) in objects {
            // Errors are harmless: the backup is too old, or a fault blocked a merge that is redundant anyway.
            let _ = client.merge(key, object, Some(held_ms)).await;
        }
    }
}

/// Takes a backup. Returns its timestamp and objects.
async fn copy(client: &Client, recorder: &Recorder) -> Result<(u64, Vec<(Key, Bytes)>), ClientError> {
    let mut backup = client.backup(&[]).await?;
    let held_ms = backup.snapshots().iter().map(|snapshot| snapshot.taken_ms).min().unwrap_or(0);
    audit_roots(client, backup.snapshots(), recorder).await?;
    let mut objects = vec![];
    while let Some(copied) = backup.next_page().await? {
        objects.extend(copied.objects);
    }
    Ok((held_ms, objects))
}

/// Records each Merkle root that differs from its snapshot, because a backup skips partitions by their roots.
async fn audit_roots(client: &Client, snapshots: &[SnapshotReport], recorder: &Recorder) -> Result<(), ClientError> {
    for &SnapshotReport { node, store, snapshot, .. } in snapshots {
        let ask = |request| client.inspect(node, Inspect::Backup(request));
        let roots = SnapshotRoots::from_inspection(&ask(BackupCommand::Roots { snapshot }.encode()).await?);
        let page = ask(BackupRequest::Read { snapshot, after: None, strays: true }).await?;
        let (Some(mut roots), Inspection::Backup(BackupAnswer::Page(page))) = (roots, page) else { continue };
        assert_eq!(page.next, None, "the keys of a simulation fit one page");
        for (key, object) in page.objects {
            let partition = key.token().partition(client.ring().ring.partitions());
            let added = LeafDelta::new(&key.stored(partition), None, Object::decode(&object).ok().map(|it| it.clock()));
            roots.0.entry(partition).and_modify(|rest| *rest = rest.wrapping_sub(added.sum));
        }
        for (partition, _) in roots.0.into_iter().filter(|(_, rest)| *rest != 0 && page.unreadable.is_empty()) {
            let problem = format!("a snapshot of partition {partition} differs from its Merkle root");
            recorder.record(What::Inconsistent { store, problem });
        }
    }
    Ok(())
}
