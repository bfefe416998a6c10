//! Copies the keys and libraries of a Redis server or an RDB file. Each write replaces its key, so running the import
//! again is safe.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use kv_client::ClientError;
use kv_core::key::Key;
use serde_json::json;

use super::REFUSED_MAX;
use super::dataset::{Found, Keys, Overview};
use super::entry::Entry;
use super::scheduler::Scheduler;
use super::writer::Outcome;
use crate::databases::{DATABASES, database_of, describe, is_empty};
use crate::exit::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::name::Name;
use crate::output::{Output, note};
use crate::progress::Progress;
use crate::text::count;

/// How often progress is printed if there is no terminal for a bar.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// From this size, the cheaper writes into an empty bucket are worth a listing.
const MANY_KEYS: u64 = 500;
/// The most keys in the JSON output. Standard error lists all of them.
pub const LISTED_MAX: usize = 1000;

#[derive(Default)]
struct Report {
    imported: u64,
    libraries: usize,
    existing: u64,
    expired: u64,
    failed: u64,
    refused_in_a_row: u64,
    failures: Vec<serde_json::Value>,
    exit: Option<Exit>,
}

pub async fn copy(
    overview: Overview,
    mut scanned: Keys,
    mut scheduler: Scheduler,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let (Overview { keys, databases, mapping, mut libraries, .. }, mut report) = (overview, Report::default());
    if let Some(last) = databases.last().filter(|last| **last >= DATABASES && mapping.bucket.is_none()) {
        note(format_args!("note: clients can select database {last} only if resp.databases is above {last}"));
    }
    if !libraries.loaded.is_empty() {
        let replaced = if scheduler.options.skip_existing { &[] } else { &libraries.loaded[..] };
        match crate::libraries::store(&scheduler.client, &libraries.loaded, replaced).await {
            Ok(copied) => report.libraries = copied,
            Err(error) => libraries.fail(&error),
        }
    }
    libraries.errors.iter().for_each(|(message, _)| note(format_args!("error: {message}")));
    for database in databases.into_iter().filter(|_| keys >= MANY_KEYS) {
        if is_empty(&scheduler.client, mapping.bucket_of(database)).await.unwrap_or(false) {
            scheduler.empty_buckets.insert(mapping.bucket_of(database).into());
        }
    }
    let (mut interrupt, mut progress) = (Interrupt::listen()?, Progress::of_keys(keys));
    let (mut number, mut logged, has_bar) = (0, Instant::now(), io::stderr().is_terminal());
    let (mut is_reading, mut is_complete, mut interrupted, mut broken) = (true, false, None, None);
    while is_reading || !scheduler.is_done() {
        tokio::select! {
            biased;
            exit = interrupt.recv() => {
                is_reading = false;
                if interrupted.replace(exit).is_some() {
                    break;
                }
            }
            Some(done) = scheduler.next() => {
                let (entry, result) = done?;
                report.done(&entry.key, result, &progress);
                progress.count_key();
                is_reading &= report.exit != Some(Exit::CannotConnect) && report.refused_in_a_row < REFUSED_MAX;
            }
            next = scanned.next(), if is_reading && scheduler.has_room() => match next {
                Ok(Some((key, Found::Value(value)))) => {
                    number += 1;
                    progress.count_bytes(value.data.bytes() as u64);
                    let bytes = value.data.memory();
                    scheduler.begin(Entry { line: number, key, values: vec![value] }, bytes);
                }
                Ok(Some((key, found))) => {
                    match found {
                        Found::Skipped(reason) => report.fail(&key, &reason, Exit::Usage, &progress),
                        _ => report.expired += 1,
                    }
                    progress.count_key();
                }
                Err(error) => (is_reading, broken) = (false, Some(error)),
                Ok(None) => (is_reading, is_complete) = (false, true),
            },
        }
        if !has_bar && logged.elapsed() >= LOG_INTERVAL {
            logged = Instant::now();
            note(format_args!("progress: {progress}, of about {}", count(keys, "key")));
        }
    }
    progress.end();
    let is_complete = is_complete && scheduler.is_done();
    report.print(is_complete, &progress, output);
    let evicted = if is_complete { scheduler.evictions.finish().await } else { None };
    let exit = report.exit.max(libraries.errors.iter().map(|(_, exit)| *exit).max()).max(evicted);
    match broken {
        Some(error) => Err(error),
        None => Ok(interrupted.filter(|_| !is_complete).or(exit).unwrap_or(Exit::Done)),
    }
}

pub fn failure_json(key: &Key, reason: &str) -> serde_json::Value {
    json!({ "database": database_of(&key.bucket), "key": Name::from(&key.name[..]).as_json(), "reason": reason })
}

impl Report {
    fn done(&mut self, key: &Key, result: Result<Outcome, ClientError>, progress: &Progress) {
        match result {
            Ok(Outcome::Written(_)) => self.imported += 1,
            Ok(Outcome::Skipped) => self.existing += 1,
            Ok(Outcome::Expired) => self.expired += 1,
            Err(error) => {
                let (reason, exit) = (error.to_string(), CliError::from(error).exit());
                self.refused_in_a_row += u64::from(exit != Exit::Usage);
                return self.fail(key, &reason, exit, progress);
            }
        }
        self.refused_in_a_row = 0;
    }

    fn fail(&mut self, key: &Key, reason: &str, exit: Exit, progress: &Progress) {
        progress.note(format_args!("skipped {}: {reason}", describe(key)));
        if self.failures.len() < LISTED_MAX {
            self.failures.push(failure_json(key, reason));
        }
        self.failed += 1;
        self.exit = self.exit.max(Some(exit));
    }

    fn print(&self, is_complete: bool, progress: &Progress, output: &mut Output) {
        let Report { imported, existing, expired, failed, failures, .. } = self;
        if !is_complete {
            note("the import stopped before it had read all keys; run the same command again");
        } else if self.exit > Some(Exit::Usage) {
            note("the cluster did not accept all keys; fix the cause and run the same command again");
        }
        if output.is_json() {
            return output.json(&json!({
                "keys": imported, "values": imported, "skipped": existing, "expired": expired, "failed": failed,
                "failures": failures, "complete": is_complete, "libraries": self.libraries,
            }));
        }
        let others = [(existing, "already present"), (expired, "expired or deleted"), (failed, "skipped")];
        let others = others.iter().filter(|(count, _)| **count > 0).map(|(count, what)| format!(", {count} {what}"));
        output.line(format_args!("imported {}{}; read {progress}", count(imported, "key"), others.collect::<String>()));
        if self.libraries > 0 {
            output.line(format_args!("function libraries imported: {}", self.libraries));
        }
    }
}
