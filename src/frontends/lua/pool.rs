//! The idle interpreters of libraries and large scripts. Each serves one source, on any thread: an event loop can then
//! run what only a worker has the time to compile.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::interpreter::Interpreter;

/// Of all heaps and sources. Beyond it, the least recently used interpreters are dropped.
const BYTES_MAX: usize = 64 << 20;

pub(super) static POOL: Pool = Pool::new(BYTES_MAX);

pub(super) struct Pool {
    bytes_max: usize,
    idle: Mutex<Idle>,
}

struct Idle {
    /// Least recently used first.
    entries: VecDeque<Entry>,
    bytes: usize,
}

struct Entry {
    /// While it is held, no other source can have its address.
    source: Bytes,
    hash: u64,
    is_library: bool,
    interpreter: Interpreter,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.source.len() + self.interpreter.heap_bytes()
    }
}

impl Pool {
    pub const fn new(bytes_max: usize) -> Pool {
        Pool { bytes_max, idle: Mutex::new(Idle { entries: VecDeque::new(), bytes: 0 }) }
    }

    /// Lends `run` an interpreter of `source` if one is idle, and keeps the one that it leaves. Reads the source only
    /// if its address has changed.
    pub fn with<T>(&self, source: Bytes, is_library: bool, run: impl FnOnce(&mut Option<Interpreter>) -> T) -> T {
        let known = self.take(|entry| entry.is_library == is_library && std::ptr::eq(&entry.source[..], &source[..]));
        let hash = known.as_ref().map_or_else(|| xxh3_64(&source), |entry| entry.hash);
        let found = known.or_else(|| {
            self.take(|entry| entry.is_library == is_library && entry.hash == hash)
                .filter(|entry| entry.source == source)
        });
        let mut slot = found.map(|entry| entry.interpreter);
        let result = run(&mut slot);
        if let Some(interpreter) = slot {
            drop(self.put(Entry { source, hash, is_library, interpreter }));
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, is_wanted: impl Fn(&Entry) -> bool) -> Option<Entry> {
        let mut idle = self.lock();
        let position = idle.entries.iter().rposition(is_wanted)?;
        idle.remove(position)
    }

    /// Returns the evicted entries, so that they are freed without the lock.
    fn put(&self, entry: Entry) -> Vec<Entry> {
        let (mut idle, mut evicted) = (self.lock(), vec![]);
        idle.bytes += entry.bytes();
        idle.entries.push_back(entry);
        while idle.bytes > self.bytes_max {
            evicted.extend(idle.remove(0));
        }
        evicted
    }
}

impl Idle {
    fn remove(&mut self, position: usize) -> Option<Entry> {
        self.entries.remove(position).inspect(|entry| self.bytes -= entry.bytes())
    }
}
