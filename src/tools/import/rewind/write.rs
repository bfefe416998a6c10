//! Performs the writes of a plan, each only if its key is still as the comparison found it.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;
use kv_backup::restore::limits::RefusedKeys;
use kv_backup::restore::size_limit::without_size_limits;
use kv_backup::retry::with_retries;
use kv_backup::snapshot::Decoder;
use kv_cli_runtime::{CliError, CliFuture, InFlight, Interrupt, Progress, is_transient, note};
use kv_client::{AnyValue, Client, ClientError};
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::request::Condition;
use tokio::task::JoinSet;

use super::comparison::{Action, ClusterClock};
use super::keys::Keys;
use super::plan::{Expected, Plan, Step};
use crate::entry::{Entry, from_stored};
use crate::restorable::keep_storable;
use crate::writer::{has_values, write_if};

#[derive(Default)]
pub struct Written {
    pub changed: u64,
    pub restored: u64,
    pub deleted: u64,
    /// The keys that others have written since the comparison. They keep those values.
    pub conflicts: Keys,
    pub refused: RefusedKeys,
}

struct Writes {
    running: JoinSet<Finished>,
    in_flight: InFlight,
    progress: Progress,
    written: Written,
}

struct Finished {
    key: Key,
    action: Action,
    bytes: usize,
    sent: Instant,
    /// Whether the key is equal to the backup.
    result: Result<bool, ClientError>,
}

impl Plan {
    /// Those that get values.
    pub fn growing_buckets(&self) -> BTreeSet<&Bytes> {
        self.keys.keys().filter(|(_, action)| *action != Action::Delete).map(|(bucket, _)| bucket).collect()
    }

    pub fn write<'a>(
        &'a mut self,
        client: &'a Client,
        concurrency: u16,
        interrupt: &'a mut Interrupt,
    ) -> CliFuture<'a, Written> {
        Box::pin(async move {
            let with_settings = |bucket: &Bytes| (bucket.clone(), self.buckets.settings(bucket).clone());
            let growing = Vec::from_iter(self.growing_buckets().into_iter().map(with_settings));
            let write_all = async |interrupt: &mut Interrupt| {
                let mut writes = Writes {
                    running: JoinSet::new(),
                    in_flight: InFlight::new(concurrency),
                    progress: Progress::of_keys(self.count(None)),
                    written: Written::default(),
                };
                let finished = interrupt.cancels(self.write_steps(client, &mut writes)).await;
                writes.progress.end();
                if matches!(finished, Err(CliError::Interrupted(_))) {
                    // A key with siblings takes several writes.
                    _ = interrupt.cancels(writes.finish_all()).await;
                }
                finished.inspect_err(|_| note(format_args!("note: stopped after {}", writes.progress)))?;
                Ok(writes.written)
            };
            without_size_limits(client, &growing, interrupt, write_all).await
        })
    }

    async fn write_steps(&mut self, client: &Client, writes: &mut Writes) -> Result<(), CliError> {
        let mut offset = 0;
        let mut decoder = Decoder::default();
        let mut now_ms = self.clock.now_ms();
        while let Some(Step { key, action, expected, entry }) = self.steps.read(&mut offset)? {
            let stored = if entry.is_empty() { None } else { decoder.decode(&key, &entry, now_ms)? };
            if !Segment::ends_key(&entry) {
                continue;
            }
            let mut values = stored.map_or_default(from_stored);
            keep_storable(&mut values, self.buckets.settings(&key.bucket));
            while !writes.in_flight.has_room() {
                writes.finish_one().await?;
            }
            let bytes = values.iter().map(|value| value.data.memory()).sum();
            let entry = Entry { line: 0, key, values };
            let client = client.clone();
            let clock = self.clock;
            let sent = Instant::now();
            writes.in_flight.begin(bytes);
            writes.progress.count_bytes(entry.values.iter().map(|value| value.data.bytes() as u64).sum());
            writes.running.spawn(async move {
                let result = with_retries(is_transient, || rewind_key(&client, &entry, &expected, clock)).await;
                Finished { key: entry.key, action, bytes, sent, result }
            });
            now_ms = clock.now_ms();
        }
        writes.finish_all().await
    }
}

impl Writes {
    async fn finish_all(&mut self) -> Result<(), CliError> {
        while !self.running.is_empty() {
            self.finish_one().await?;
        }
        Ok(())
    }

    async fn finish_one(&mut self) -> Result<(), CliError> {
        let Some(Finished { key, action, bytes, sent, result }) = self.running.join_next().await.transpose()? else {
            return Ok(());
        };
        self.in_flight.end(bytes, sent, Instant::now());
        match (result, action) {
            (Ok(true), Action::Change) => self.written.changed += 1,
            (Ok(true), Action::Restore) => self.written.restored += 1,
            (Ok(true), Action::Delete) => self.written.deleted += 1,
            (Ok(false), _) => self.written.conflicts.add(&key),
            (Err(error), _) => self.written.refused.add(&key, error)?,
        }
        self.progress.count_key();
        Ok(())
    }
}

/// Returns whether the key now has the entry's values. Safe to repeat.
async fn rewind_key(
    client: &Client,
    entry: &Entry,
    expected: &Expected,
    clock: ClusterClock,
) -> Result<bool, ClientError> {
    if let Some(condition) = condition_of(client, &entry.key, expected, clock.now_ms()).await?
        && write_if(client, entry, condition).await?
    {
        return Ok(true);
    }
    // An attempt with an unknown outcome may have succeeded, or the key may have expired in place of its deletion.
    has_values(client, entry, clock.now_ms()).await
}

/// `None` if the key is known to have changed.
async fn condition_of(
    client: &Client,
    key: &Key,
    expected: &Expected,
    now_ms: u64,
) -> Result<Option<Condition>, ClientError> {
    Ok(match expected {
        _ if mutant!(RewindBlindly) => Some(Condition::Always),
        Expected::Absent => Some(Condition::Absent),
        Expected::Version { expires_ms: Some(at_ms), .. } | Expected::Large { expires_ms: Some(at_ms), .. }
            if *at_ms <= now_ms =>
        {
            Some(Condition::Absent)
        }
        Expected::Version { context, .. } => Some(Condition::Unchanged { since: Some(context.clone()) }),
        Expected::Large { written_ms: expected_ms, .. } => {
            let read = client.get(&key.name).bucket(&key.bucket).without_elements().await?;
            let is_same =
                matches!(&read.values[..], [AnyValue::Collection { written_ms, .. }] if written_ms == expected_ms);
            is_same.then(|| Condition::Unchanged { since: read.context.map(|context| context.as_bytes().clone()) })
        }
    })
}
