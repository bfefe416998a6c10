//! Copies the keys and libraries of a Redis server or an RDB file. Each write replaces its key, so running the import
//! again is safe.

use std::io::{self, IsTerminal};
use std::iter;
use std::time::{Duration, Instant};

use kv_admin::buckets::is_empty;
use kv_cli_runtime::{CliError, CliFuture, Exit, Interrupt, Name, Progress, count, key_names, note};
use kv_client::ClientError;
use kv_core::database::database_number;
use kv_core::key::Key;
use serde_json::json;

use crate::databases::{DATABASES, describe};
use crate::dataset::{Found, Keys, Overview};
use crate::entry::Entry;
use crate::scheduler::Scheduler;
use crate::tally::Tally;
use crate::writer::Outcome;

/// How often progress is printed if there is no terminal for a bar.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// From this size, the cheaper writes into an empty bucket are worth a listing.
const MANY_KEYS: u64 = 500;
/// The most keys in the JSON output. Standard error lists all of them.
pub const LISTED_MAX: usize = 1000;

#[derive(Default)]
pub struct CopyReport {
    pub tally: Tally,
    pub failures: Vec<serde_json::Value>,
    pub is_complete: bool,
    pub interrupted: Option<Exit>,
    /// Why the source could not be read to its end.
    pub source_error: Option<CliError>,
}

/// Copies the libraries and returns their number. Also tells the scheduler which buckets are empty.
pub async fn prepare(overview: &mut Overview, scheduler: &mut Scheduler) -> usize {
    let Overview { keys, databases, mapping, libraries, .. } = overview;
    let mut copied = 0;
    if let Some(last) = databases.last().filter(|last| **last >= DATABASES && mapping.bucket.is_none()) {
        note(format_args!("note: clients can select database {last} only if resp.databases is above {last}"));
    }
    if !libraries.loaded.is_empty() {
        let replaced = if scheduler.options.skip_existing { &[] } else { &libraries.loaded[..] };
        match crate::libraries::store(&scheduler.client, &libraries.loaded, replaced).await {
            Ok(count) => copied = count,
            Err(error) => libraries.fail(&error),
        }
    }
    libraries.errors.iter().for_each(|(message, _)| note(format_args!("error: {message}")));
    let buckets = Vec::from_iter(databases.iter().map(|database| mapping.bucket_of(*database)));
    // Only a very large collection needs this, and reports its own error. Any other write creates its database.
    _ = kv_admin::buckets::create_databases(&scheduler.client, buckets.clone()).await;
    for bucket in buckets {
        if *keys >= MANY_KEYS && is_empty(&scheduler.client, bucket.as_bytes()).await.unwrap_or(false) {
            scheduler.empty_buckets.insert(bucket.into());
        }
    }
    copied
}

/// `keys` is the expected number.
pub fn copy<'a>(
    mut scanned: Keys,
    keys: u64,
    scheduler: &'a mut Scheduler,
    progress: &'a mut Progress,
    interrupt: &'a mut Interrupt,
) -> CliFuture<'a, CopyReport> {
    Box::pin(async move {
        let mut report = CopyReport::default();
        let mut logged = Instant::now();
        let has_bar = io::stderr().is_terminal();
        let mut is_reading = true;
        while is_reading || !scheduler.is_done() {
            tokio::select! {
                biased;
                exit = interrupt.recv() => {
                    is_reading = false;
                    if report.interrupted.replace(exit).is_some() {
                        break;
                    }
                }
                Some(done) = scheduler.next() => {
                    for (entry, result) in iter::once(done?).chain(iter::from_fn(|| scheduler.next_finished())) {
                        report.done(&entry.key, result, progress);
                        progress.count_key();
                    }
                    is_reading &= !report.tally.should_stop();
                }
                next = scanned.next(), if is_reading && scheduler.has_room() => match next {
                    Ok(mut next @ Some(_)) => {
                        while let Some((key, found)) = next {
                            report.begin(key, found, scheduler, progress);
                            next = if scheduler.has_room() { scanned.next_in_batch() } else { None };
                        }
                    }
                    ended => {
                        is_reading = false;
                        report.is_complete = ended.is_ok();
                        report.source_error = ended.err();
                    }
                },
            }
            if !has_bar && logged.elapsed() >= LOG_INTERVAL {
                logged = Instant::now();
                note(format_args!("progress: {progress}, of about {}", count(keys, "key")));
            }
        }
        progress.end();
        report.is_complete &= scheduler.is_done();
        Ok(report)
    })
}

pub fn failure_json(key: &Key, reason: &str) -> serde_json::Value {
    json!({ "database": database_number(&key.bucket), "key": Name::new(&key.name[..]).as_json(), "reason": reason })
}

impl CopyReport {
    fn begin(&mut self, key: Key, found: Found, scheduler: &mut Scheduler, progress: &mut Progress) {
        match found {
            Found::Value(value) => {
                progress.count_bytes(value.data.bytes() as u64);
                let bytes = value.data.memory();
                return scheduler.begin(Entry { line: 0, key, values: vec![value] }, bytes);
            }
            Found::Skipped(reason) => self.fail(&key, &reason, Exit::Usage, progress),
            Found::Gone => self.tally.expired += 1,
        }
        progress.count_key();
    }

    fn done(&mut self, key: &Key, result: Result<Outcome, ClientError>, progress: &Progress) {
        match result {
            Ok(outcome) => self.tally.record(outcome),
            Err(error) => self.fail(key, &error.to_string(), CliError::from(error).exit(), progress),
        }
    }

    fn fail(&mut self, key: &Key, reason: &str, exit: Exit, progress: &Progress) {
        // A node's refusal may repeat the key.
        let shown = reason.replace(&key.to_string(), &key_names::show(key));
        progress.note(format_args!("skipped {}: {shown}", describe(key)));
        if self.failures.len() < LISTED_MAX {
            self.failures.push(failure_json(key, reason));
        }
        self.tally.fail(exit);
    }
}
