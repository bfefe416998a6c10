//! Rewinds an ordinary and a transactional bucket to a backup, while an application writes some of the same keys.
//!
//! A key that the application writes after the comparison must end with its value, and every other with the backup's.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kv::client::{Client, ClientError, QuorumSize};
use kv_backup::codec::Codec;
use kv_backup::job::BackupJob;
use kv_backup::memory::MemoryStore;
use kv_backup::place::Place;
use kv_backup::series_writer::Mode;
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::Interrupt;
use kv_core::bucket::Buckets;
use kv_import::rewind::{Plan, Selection, Target};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::recorder::Recorder;

const ORDINARY: &str = "rewound";
/// [`super::undo`] has created it.
const TRANSACTIONAL: &str = "db14";
const PREFIX: &str = "rewound:";
const KEYS: usize = 12;
/// Until every replica has the writes, whatever the bucket's quorums.
const SETTLE: Duration = Duration::from_secs(1);
const WRITE_DELAY_MS_MAX: u64 = 30;

const CONFLICTS: &str = "rewind: conflicts";

pub fn labels() -> impl Iterator<Item = String> {
    [CONFLICTS.into()].into_iter()
}

/// The value of each key, by bucket and name.
type State = BTreeMap<(&'static str, String), Option<Bytes>>;

pub async fn run(client: &Client, recorder: &Recorder, seed: u64) -> Result<(), Box<dyn Error>> {
    let rng = &mut StdRng::seed_from_u64(seed ^ 0x7265_7769);
    let interrupt = &mut Interrupt::never();
    let keys = [ORDINARY, TRANSACTIONAL].map(|bucket| (0..KEYS).map(move |key| (bucket, format!("{PREFIX}{key}"))));
    let mut expected = State::from_iter(keys.into_iter().flatten().map(|key| (key, None)));
    scramble(client, &mut expected, "good", rng).await?;

    let place = Place { store: Arc::new(MemoryStore::default()), path: "memory".into() };
    let job = BackupJob { client, place: &place, nodes: &[], mib_per_s: None };
    let (_, name) = job.write_series(&Codec::inline(), Mode::First, interrupt).await?;
    let backup = StoredBackup::without_base(place.child(&name), &Codec::inline()).await?.ok_or("no backup")?;
    scramble(client, &mut expected.clone(), "bad", rng).await?;

    let selection = Selection { buckets: Some([ORDINARY.into(), TRANSACTIONAL.into()].into()), prefix: PREFIX.into() };
    let target = Target { client, buckets: Buckets::resolve(backup.manifest.buckets.clone()), drop_siblings: false };
    let mut plan = Plan::prepare(&backup, &selection, target, interrupt).await?;
    let mut writes = vec![];
    for ((bucket, key), value) in &mut expected {
        if rng.random_ratio(1, 3) {
            *value = Some("new".into());
            let delay = Duration::from_millis(rng.random_range(0..WRITE_DELAY_MS_MAX));
            writes.push(async move {
                sleep(delay).await;
                client.update(bucket, key, |_| Some("new")).await
            });
        }
    }
    let rewind = async {
        sleep(Duration::from_millis(WRITE_DELAY_MS_MAX / 2)).await;
        plan.write(client, 4, interrupt).await
    };
    let (written, updated) = tokio::join!(rewind, try_join_all(writes));
    let conflicts = written?.conflicts;
    if conflicts.count > updated?.len() as u64 {
        return Err(format!("it reports conflicts in keys that nobody has written: {conflicts}").into());
    }
    (0..conflicts.count).for_each(|_| recorder.count(CONFLICTS));
    sleep(SETTLE).await;
    for ((bucket, key), value) in expected {
        let read = client.get(&key).bucket(bucket).r(QuorumSize::Quorum).await?;
        let found = Vec::from_iter(read.siblings().cloned());
        if found != value.as_slice() {
            return Err(format!("{bucket}/{key} is {found:?}, and not {value:?}").into());
        }
    }
    Ok(())
}

/// Writes `text` to some keys, and deletes others.
async fn scramble(client: &Client, state: &mut State, text: &str, rng: &mut StdRng) -> Result<(), ClientError> {
    for ((bucket, key), value) in state {
        match rng.random_range(0..4) {
            0 | 1 => *value = client.update(bucket, key, |_| Some(text.to_owned())).await?,
            2 => {
                let read = client.get(key).bucket(bucket).r(QuorumSize::Quorum).await?;
                client.delete(key).bucket(bucket).context(&read.context).await?;
                *value = None;
            }
            _ => {}
        }
    }
    sleep(SETTLE).await;
    Ok(())
}
