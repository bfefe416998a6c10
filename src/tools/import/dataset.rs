//! The data of a Redis server or of an RDB file. A thread reads it, a bounded number of bytes ahead of its consumer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use kv_cli_runtime::{CliError, Exit};
use kv_core::key::Key;
use kv_lua::Library;
use kv_resp::Reply;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::entry::Value;
use crate::indexes::Indexes;
use crate::mapping::Mapping;
use crate::redis::info::Info;

/// How far the reader may be ahead. One batch is always allowed.
const AHEAD_BYTES: usize = 8 << 20;
const AHEAD_BATCHES: usize = 16;
const WINDOW_BYTES: usize = 32 << 20;
const BATCH_KEYS: usize = 128;
const BATCH_BYTES: usize = 256 << 10;

/// Takes a key, and returns whether to continue.
pub type Emit<'a> = &'a mut dyn FnMut(Key, Found) -> bool;
pub type ReadKeys = Box<dyn FnOnce(Emit) -> Result<(), CliError> + Send>;

pub enum Found {
    Value(Value),
    /// It was deleted, or has expired.
    Gone,
    Skipped(String),
}

/// What is known before the keys are read.
#[derive(Default)]
pub struct Overview {
    /// An estimate.
    pub keys: u64,
    pub databases: BTreeSet<u32>,
    pub mapping: Mapping,
    pub libraries: Libraries,
    pub indexes: Indexes,
    /// Each primary. Empty for a file.
    pub servers: Vec<Info>,
}

#[derive(Default)]
pub struct Libraries {
    pub loaded: Vec<Library>,
    /// Why libraries are missing.
    pub errors: Vec<(String, Exit)>,
    /// Whether a server does not tell if it has any.
    pub is_unknown: bool,
}

type Batch = (std::vec::IntoIter<(Key, Found)>, OwnedSemaphorePermit);

pub struct Keys {
    batches: mpsc::Receiver<Result<Batch, CliError>>,
    current: Option<Batch>,
    reader: Option<thread::JoinHandle<()>>,
}

impl Found {
    pub fn memory(&self) -> usize {
        if let Found::Value(value) = self { value.data.memory() } else { 0 }
    }
}

impl Overview {
    pub fn new(mapping: Mapping) -> Overview {
        Overview { databases: BTreeSet::from_iter(mapping.only()), mapping, ..Overview::default() }
    }
}

impl Libraries {
    pub fn is_complete(&self) -> bool {
        self.errors.is_empty() && !self.is_unknown
    }

    pub fn add(&mut self, code: Bytes) {
        let shebang = String::from_utf8_lossy(&code).lines().next().unwrap_or_default().escape_debug().to_string();
        let reason = match Library::load(code) {
            Ok(library) if self.loaded.contains(&library) => return,
            Ok(library) if self.loaded.iter().all(|other| other.name != library.name) => {
                return self.loaded.push(library);
            }
            Ok(_) => "it differs between the primaries".into(),
            Err(Reply::Error(reason)) => reason,
            Err(_) => "it does not load".into(),
        };
        let name = shebang.split_once("name=").map_or(&*shebang, |(_, name)| name);
        self.errors.push((format!("skipped function library {name}: {reason}"), Exit::Usage));
    }

    pub fn fail(&mut self, error: &CliError) {
        self.errors.push((format!("cannot copy the function libraries: {error}"), error.exit()));
    }
}

/// Orders the keys by their partitions within each window, so that a page of keys concerns few of them.
pub fn by_partition(read: ReadKeys, partitions: u32) -> ReadKeys {
    Box::new(move |emit: Emit| {
        let mut window = Vec::from_iter((0..partitions).map(|_| vec![]));
        let mut bytes = 0;
        let mut emit_all = |window: &mut [Vec<(Key, Found)>]| {
            window.iter_mut().flat_map(std::mem::take).all(|(key, found)| emit(key, found))
        };
        let mut is_wanted = true;
        let result = read(&mut |key, found| {
            bytes += size_of::<(Key, Found)>() + key.name.len() + found.memory();
            window[usize::from(key.token().partition(partitions).0)].push((key, found));
            if bytes >= WINDOW_BYTES {
                bytes = 0;
                is_wanted = emit_all(&mut window);
            }
            is_wanted
        });
        if is_wanted {
            emit_all(&mut window);
        }
        result
    })
}

impl Keys {
    pub fn spawn(read: ReadKeys) -> Result<Keys, CliError> {
        let (sender, batches) = mpsc::channel(AHEAD_BATCHES);
        let room = Arc::new(Semaphore::new(AHEAD_BYTES));
        let runtime = Handle::current();
        let run = move || {
            let send = |(keys, bytes): (Vec<_>, usize)| {
                let acquired = runtime.block_on(room.clone().acquire_many_owned(bytes.min(AHEAD_BYTES) as u32));
                acquired.is_ok_and(|permit| sender.blocking_send(Ok((keys.into_iter(), permit))).is_ok())
            };
            let mut batch = (vec![], 0);
            let result = read(&mut |key, found| {
                batch.1 += key.name.len() + found.memory();
                batch.0.push((key, found));
                batch.0.len() < BATCH_KEYS && batch.1 < BATCH_BYTES || send(std::mem::take(&mut batch))
            });
            if let (true, Err(error)) = (send(batch), result) {
                _ = sender.blocking_send(Err(error));
            }
        };
        let reader = thread::Builder::new().name("reading".into()).spawn(run).map_err(CliError::Runtime)?;
        Ok(Keys { batches, current: None, reader: Some(reader) })
    }

    /// The next key, if it has arrived with the previous one.
    pub fn next_in_batch(&mut self) -> Option<(Key, Found)> {
        self.current.as_mut().and_then(|(keys, _)| keys.next())
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<(Key, Found)>, CliError> {
        loop {
            if let Some(next) = self.next_in_batch() {
                return Ok(Some(next));
            }
            self.current = None;
            let Some(batch) = self.batches.recv().await else {
                // A panic also closes the channel.
                return match self.reader.take().map(thread::JoinHandle::join) {
                    Some(Err(_)) => Err(CliError::Usage("an internal error stopped the reading of the source".into())),
                    _ => Ok(None),
                };
            };
            self.current = Some(batch?);
        }
    }
}
