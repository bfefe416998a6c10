//! Starts the writeback of tables while they are being written, like RocksDB's `bytes_per_sync`.
//!
//! `lsm-tree` fsyncs a table only when it is complete, and journal fsyncs then queue behind tens of megabytes. Behind
//! 32 MB they were measured to wait 80 ms, or 28 ms if writeback is started every few milliseconds. Calling fsync that
//! often would double the journal's total wait, because each call also commits the table's file system metadata.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::path::PathBuf;

use super::descriptors;
use super::numbered::Numbered;

/// The smallest range that is worth a system call.
const BYTES_MIN: u64 = 256 << 10;
/// A table that has not grown for this many polls is considered complete.
const TICKS_WHOLE: u32 = 100;

/// The tables of one space that are being written.
pub(super) struct Writeback {
    files: Numbered,
    growing: Vec<Growing>,
}

struct Growing {
    table: File,
    sent_bytes: u64,
    ticks: u32,
}

impl Writeback {
    /// Watches a directory. The tables that are already in it are complete.
    pub fn new(folder: PathBuf) -> Writeback {
        let mut files = Numbered::tables(folder);
        drop(files.begun());
        Writeback { files, growing: vec![] }
    }

    /// Starts the writeback of new data. Call it every few milliseconds.
    pub fn poll(&mut self) {
        for path in self.files.begun().into_iter().flatten() {
            if self.growing.len() < descriptors::for_writeback()
                && let Ok(table) = File::open(path)
            {
                self.growing.push(Growing { table, sent_bytes: 0, ticks: 0 });
            }
        }
        self.growing.retain_mut(Growing::send);
    }

    /// Whether any table may still grow.
    pub fn are_written(&self) -> bool {
        !self.growing.is_empty()
    }
}

impl Growing {
    /// Starts the writeback if enough data is new. Returns whether the table may still grow.
    fn send(&mut self) -> bool {
        let Ok(bytes) = self.table.metadata().map(|table| table.len()) else { return false };
        if bytes < self.sent_bytes + BYTES_MIN {
            self.ticks += 1;
            return self.ticks < TICKS_WHOLE;
        }
        let sent = begin_to_write(&self.table, self.sent_bytes, bytes);
        (self.sent_bytes, self.ticks) = (bytes, 0);
        sent.is_ok()
    }
}

/// Starts the writeback of a range without waiting. On Linux, `POSIX_FADV_DONTNEED` does that and keeps the pages
/// cached, because they are still dirty.
fn begin_to_write(table: &File, from: u64, to: u64) -> io::Result<()> {
    use rustix::fs::{Advice, fadvise};
    Ok(fadvise(table, from, NonZeroU64::new(to - from), Advice::DontNeed)?)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn new_tables_are_sent_while_they_grow() {
        let dir = tempfile::tempdir().unwrap();
        File::create(dir.path().join("7")).unwrap();
        let mut tables = Writeback::new(dir.path().into());
        tables.poll();
        assert!(tables.growing.is_empty(), "it was there before");

        let mut table = File::create(dir.path().join("8")).unwrap();
        tables.poll();
        let sent = |tables: &Writeback| tables.growing.iter().map(|growing| growing.sent_bytes).collect::<Vec<_>>();
        assert_eq!(sent(&tables), [0]);
        table.write_all(&[1; 1_500_000]).unwrap();
        tables.poll();
        assert_eq!(sent(&tables), [1_500_000]);
        table.write_all(&[1; 1000]).unwrap();
        (0..TICKS_WHOLE - 1).for_each(|_| tables.poll());
        assert_eq!(sent(&tables), [1_500_000]);
        tables.poll();
        assert!(tables.growing.is_empty(), "it is whole");
    }
}
