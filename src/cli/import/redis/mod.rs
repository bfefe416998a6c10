//! `kv-cli import redis://...`: copies a running Redis or Valkey server.
//!
//! A thread reads the server ([`reader`]) and stays a bounded number of bytes ahead of the writes, which are the same
//! as for a file. Each write replaces its key, so running the import again is safe. The source is never modified.
//! Requests fit the memory that it can spare ([`budget`]), and the import fails if its state shows that keys may be
//! missing ([`info`]).

mod budget;
mod field_ttls;
mod functions;
mod info;
mod reader;
pub mod server;
mod stream;
mod survey;
mod types;

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::ClientError;
use kv_core::key::{DEFAULT_BUCKET, Key};
use redis::cmd;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use self::info::Info;
use self::reader::Reader;
use self::server::{Error, Server};
use self::survey::Survey;
use self::types::Found;
use super::REFUSED_MAX;
use super::entry::Entry;
use super::scheduler::Scheduler;
use super::writer::Outcome;
use crate::exit::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::name::Name;
use crate::output::{Output, note};
use crate::progress::Progress;
use crate::text::count;

/// How far the reader may be ahead of the writes. One key is always allowed.
const AHEAD_BYTES: usize = 8 << 20;
const AHEAD_KEYS: usize = 2048;
/// How often progress is printed if there is no terminal for a bar.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The most skipped keys in the JSON output. Standard error lists all of them.
const LISTED_MAX: usize = 1000;

struct Scanned {
    key: Key,
    found: Found,
    _room: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Report {
    imported: u64,
    libraries: functions::Outcome,
    existing: u64,
    expired: u64,
    failed: u64,
    refused_in_a_row: u64,
    failures: Vec<serde_json::Value>,
    exit: Option<Exit>,
}

pub async fn import(
    mut server: Server,
    is_one_shard: bool,
    mut scheduler: Scheduler,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let info = Info::read(&mut server).map_err(|error| error.fatal(&server.address))?;
    let Survey { databases, keys, notes } =
        Survey::of(&mut server, &info, is_one_shard).map_err(|error| error.fatal(&server.address))?;
    notes.iter().for_each(|text| note(format_args!("note: {text}")));
    let libraries = functions::copy(&mut server, &info, &scheduler.client, scheduler.skip_existing).await;
    let mut report =
        Report { libraries: libraries.map_err(|error| error.fatal(&server.address))?, ..Report::default() };
    let (mut interrupt, mut progress) = (Interrupt::listen()?, Progress::of_keys(keys));
    let mut scanned = spawn_reader(Reader::new(server, info), databases).map_err(CliError::Runtime)?;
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
            next = scanned.recv(), if is_reading && scheduler.has_room() => match next {
                Some(Ok(Scanned { key, found: Found::Value(value, bytes), .. })) => {
                    number += 1;
                    progress.count_bytes(bytes as u64);
                    scheduler.begin(Entry { line: number, key, values: vec![value] }, bytes);
                }
                Some(Ok(Scanned { key, found, .. })) => {
                    match found {
                        Found::Skipped(reason) => report.fail(&key, &reason, Exit::Usage, &progress),
                        _ => report.expired += 1,
                    }
                    progress.count_key();
                }
                Some(Err(error)) => (is_reading, broken) = (false, Some(error)),
                None => (is_reading, is_complete) = (false, true),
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
    let exit = report.exit.max(report.libraries.exit).max(evicted);
    match broken {
        Some(error) => Err(error),
        None => Ok(interrupted.filter(|_| !is_complete).or(exit).unwrap_or(Exit::Done)),
    }
}

/// The channel closes after the last key, or after an error.
fn spawn_reader(mut reader: Reader, databases: Vec<u32>) -> io::Result<mpsc::Receiver<Result<Scanned, CliError>>> {
    let (sender, receiver) = mpsc::channel(AHEAD_KEYS);
    let (room, runtime) = (Arc::new(Semaphore::new(AHEAD_BYTES)), Handle::current());
    let read = move |reader: &mut Reader, sender: &mpsc::Sender<_>| -> Result<(), Error> {
        for database in databases {
            let server = &mut reader.server;
            // A proxy may lack `SELECT`, and a user the permission for it. The client has selected the URL's database.
            if database != server.database.unwrap_or(0) {
                server.query::<()>(cmd("SELECT").arg(database).take())?;
                server.database = Some(database);
            }
            let mut emit = |name: Vec<u8>, found: Found| {
                let bytes = if let Found::Value(_, bytes) = found { bytes.min(AHEAD_BYTES) } else { 0 };
                let key = Key::new(bucket_of(database), name);
                let acquired = runtime.block_on(room.clone().acquire_many_owned(bytes as u32));
                acquired.is_ok_and(|_room| sender.blocking_send(Ok(Scanned { key, found, _room })).is_ok())
            };
            if !reader.read_all(&mut emit)? {
                break;
            }
        }
        Ok(())
    };
    thread::Builder::new().name("redis".into()).spawn(move || {
        if let Err(error) = read(&mut reader, &sender) {
            // The import may have stopped already.
            let _ = sender.blocking_send(Err(error.fatal(&reader.server.address)));
        }
    })?;
    Ok(receiver)
}

/// The bucket that the Redis API uses for a database.
fn bucket_of(database: u32) -> String {
    if database == 0 { DEFAULT_BUCKET.into() } else { format!("db{database}") }
}

fn database_of(key: &Key) -> u32 {
    key.bucket.strip_prefix(b"db").and_then(|number| str::from_utf8(number).ok()?.parse().ok()).unwrap_or(0)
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
        let (name, database) = (Name::from(&key.name[..]), database_of(key));
        progress.note(format_args!("skipped {} in database {database}: {reason}", name.argument()));
        if self.failures.len() < LISTED_MAX {
            self.failures.push(json!({ "database": database, "key": name.as_json(), "reason": reason }));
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
                "failures": failures, "complete": is_complete, "libraries": self.libraries.copied,
            }));
        }
        let others = [(existing, "already present"), (expired, "expired or deleted"), (failed, "skipped")];
        let others = others.iter().filter(|(count, _)| **count > 0).map(|(count, what)| format!(", {count} {what}"));
        output.line(format_args!("imported {}{}; read {progress}", count(imported, "key"), others.collect::<String>()));
        if self.libraries.copied > 0 {
            output.line(format_args!("function libraries imported: {}", self.libraries.copied));
        }
    }
}
