//! Repeatedly backs up the cluster and restores the backup, sometimes after the grace period.
//!
//! A backup contains only earlier writes, so merging it must not change anything that an invariant can observe. The
//! history records only a snapshot that differs from its Merkle roots.

use std::time::Duration;

use bytes::Bytes;
use kv::client::{Client, ClientError};
use kv_checkers::history::What;
use kv_core::key::Key;
use kv_core::request::Failure;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::operator::Desk;
use crate::recorder::Recorder;

/// The delay between backup attempts.
const AGAIN: Duration = Duration::from_millis(300);

/// Runs until the clients finish. Each backup is restored up to `age_max` after it was taken.
pub async fn restore_again_and_again(client: Client, recorder: &Recorder, desk: &Desk, seed: u64, age_max: Duration) {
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
    let (mut objects, snapshots) = (vec![], backup.snapshots().to_vec());
    let audit = |error: &ClientError| {
        if let ClientError::Failure(Failure::Unavailable { node, reason }) = error
            && reason.contains("Merkle tree")
        {
            let store = snapshots.iter().find(|snapshot| snapshot.node == *node).expect("a source").store;
            recorder.record(What::Inconsistent { store, problem: reason.clone() });
        }
    };
    while let Some(copied) = backup.next_page().await.inspect_err(audit)? {
        objects.extend(copied.objects);
    }
    Ok((held_ms, objects))
}
