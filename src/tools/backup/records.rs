//! Updates the cluster's records of its backups, which the metrics show.

use kv_admin::Tree;
use kv_cli_runtime::{CliError, note, now_ms};
use kv_client::Client;
use kv_coordination::registry::{BackupPlace, BackupPlaces, LastBackup};

use crate::manifest::to_json;
use crate::place::Place;

pub async fn record_backup(client: &Client, taken_ms: u64) -> Result<(), CliError> {
    let tree = Tree { client, sync: true };
    loop {
        let stored = tree.get(LastBackup::PATH).await?;
        let last = stored.as_ref().and_then(|stored| serde_json::from_slice::<LastBackup>(&stored.data).ok());
        let record = LastBackup { taken_ms: newest(last.map(|last| last.taken_ms), taken_ms) };
        let version = stored.map(|stored| stored.stat.version);
        if last == Some(record) || tree.put(LastBackup::PATH, to_json(&record).into(), version).await?.is_some() {
            return Ok(());
        }
    }
}

/// Keeps the time of a concurrent, later backup, but not a time in the future.
pub fn newest(recorded_ms: Option<u64>, taken_ms: u64) -> u64 {
    recorded_ms.filter(|recorded_ms| (taken_ms..=now_ms()).contains(recorded_ms)).unwrap_or(taken_ms)
}

/// A failure is only a warning, because the backup does not depend on the record.
pub async fn record_place(client: &Client, place: &Place, change: impl Fn(&mut BackupPlace)) {
    if let Err(error) = update_place(client, place, now_ms(), change).await {
        note(format_args!("warning: the cluster has not updated its metrics of {}: {error}", place.canonical_name()));
    }
}

/// Adds the place if it is new.
pub async fn update_place(
    client: &Client,
    place: &Place,
    now_ms: u64,
    change: impl Fn(&mut BackupPlace),
) -> Result<(), CliError> {
    let name = place.canonical_name();
    let update = |BackupPlaces { places }: &mut BackupPlaces| {
        if places.len() >= BackupPlaces::PLACES_MAX && !places.contains_key(&name) {
            let reason = "it has too many places; remove the retired ones with `kv-cli backups PLACE --forget`";
            return Err(CliError::Usage(reason.into()));
        }
        change(places.entry(name.clone()).or_insert(BackupPlace::new(now_ms)));
        Ok(())
    };
    Tree { client, sync: true }.update(BackupPlaces::PATH, update).await.flatten()
}
