//! The workload of values with a TTL.
//!
//! Each key gets a permanent value, which a sloppy quorum may leave on fallbacks, and then an expiring one that
//! supersedes it. Strict reads of it follow for the rest of the run.

use std::time::Duration;

use kv::client::{Client, ClientError};
use kv_checkers::history::{What, WriteId};
use kv_core::key::Key;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::recorder::Recorder;

pub const KEY_PREFIX: &str = "expiring";

/// A failed request records nothing.
pub async fn step(client: &Client, recorder: &Recorder, rng: &mut StdRng) {
    let _ = match recorder.expiring_keys().choose(rng).filter(|_| rng.random_bool(0.8)) {
        Some(key) => read(client, recorder, key).await,
        None => write(client, recorder, Duration::from_millis(rng.random_range(100..8000))).await,
    };
}

async fn write(client: &Client, recorder: &Recorder, ttl: Duration) -> Result<(), ClientError> {
    let (old, write) = (recorder.next_write(), recorder.next_write());
    let key = Key::bare(format!("{KEY_PREFIX}{}", write.0));
    let context = client.put(&key.name, old.to_value()).await?.context;
    let asked = recorder.now();
    client.put(&key.name, write.to_value()).context(&context).ttl(ttl).w(2).pw(2).sloppy(false).await?;
    recorder.record(What::ExpiringWritten { key, write, asked, ttl: ttl.as_micros() as u64 });
    Ok(())
}

pub async fn read(client: &Client, recorder: &Recorder, key: &Key) -> Result<(), ClientError> {
    let asked = recorder.now();
    let read = client.get(&key.name).r(2).pr(2).sloppy(false).await?;
    let values = read.values.iter().map(|value| WriteId::of_value(&value.bytes)).collect();
    recorder.record(What::ExpiringRead { key: key.clone(), asked, values });
    Ok(())
}
