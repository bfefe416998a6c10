//! Allocates a journal's blocks ahead of the writes, by writing zeros to them.
//!
//! A journal is a sparse file. The fsync of a new block must also write the file system's metadata, and on a journaling
//! file system wait for that of all other files. Zeroing writes each block once more, so it is done only while the
//! fsyncs are small. Such fsyncs write each block several times anyway.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{SeekFrom, seek};

const BYTES: usize = 256 << 10;
/// A larger write would put the range into one large page of the page cache, which each fsync would process whole.
const PAGE_BYTES: usize = 4096;
/// Fsyncs that are larger than this on average get no zeros.
const SYNC_BYTES_MAX: u64 = 4096;
/// The average is taken over at least this many fsyncs.
const SYNCS_MIN: u64 = 16;

pub(super) struct Zeroing {
    file: File,
    /// Fjall's position when the average began, and the fsyncs since then.
    start: u64,
    syncs: u64,
    zeroed_until: u64,
}

impl Zeroing {
    /// `None` unless the journal ends in a hole. Fjall appends to one that it has recovered, so that must not grow.
    pub fn open(path: &Path) -> Option<Zeroing> {
        let file = File::options().read(true).write(true).open(path).ok()?;
        let (start, length) = (seek(&file, SeekFrom::Hole(0)).ok()?, file.metadata().ok()?.len());
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random).ok()?;
        let is_sparse = start < length && seek(&file, SeekFrom::Data(start)) == Err(rustix::io::Errno::NXIO);
        is_sparse.then_some(Zeroing { file, start, syncs: 0, zeroed_until: 0 })
    }

    /// Call it before each fsync. `exclude_writes` must keep fjall from writing until its result is dropped.
    pub fn before_sync<T>(&mut self, exclude_writes: impl FnOnce() -> T) -> io::Result<()> {
        self.syncs += 1;
        if !self.syncs.is_multiple_of(SYNCS_MIN) {
            return Ok(());
        }
        let _writing = exclude_writes();
        let end = seek(&self.file, SeekFrom::Hole(self.start.saturating_sub(1)))?;
        if end <= self.zeroed_until {
            return Ok(());
        }
        let is_small = end.saturating_sub(self.start) <= self.syncs * SYNC_BYTES_MAX;
        (self.start, self.syncs) = (end, 0);
        if is_small { self.zero_from(end) } else { Ok(()) }
    }

    fn zero_from(&mut self, start: u64) -> io::Result<()> {
        let (mut page, mut at) = ([0; PAGE_BYTES], start);
        while at < start + BYTES as u64 {
            let page = &mut page[..PAGE_BYTES - at as usize % PAGE_BYTES];
            // File systems have been known to report data as a hole.
            let _bytes_before_the_end = self.file.read_at(page, at)?;
            if *page != [0; PAGE_BYTES][..page.len()] {
                return Err(io::Error::other("the file system reports data as a hole"));
            }
            self.file.write_all_at(page, at)?;
            at += page.len() as u64;
        }
        self.zeroed_until = at;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::open;
    use super::*;
    use crate::{Batch, Engine, Ranges, Space};

    /// Writes and fsyncs each key by itself. Returns how many zeros are allocated after the journal's data.
    fn write(directory: &Path, keys: std::ops::Range<u32>, value_bytes: usize) -> usize {
        let engine = open(directory);
        for key in keys {
            let mut batch = Batch::default();
            (0..value_bytes / 500).for_each(|_| batch.put(Space::Objects, key.to_be_bytes().to_vec(), vec![1; 500]));
            engine.apply(batch).unwrap();
            engine.sync().unwrap();
        }
        let file = File::open(directory.join("0.jnl")).unwrap();
        let mut allocated = vec![0; seek(&file, SeekFrom::Hole(0)).unwrap() as usize];
        file.read_exact_at(&mut allocated, 0).unwrap();
        allocated.iter().rev().take_while(|byte| **byte == 0).count()
    }

    #[test]
    fn only_small_fsyncs_of_a_new_journal_get_zeros_and_no_batch_is_lost() {
        let [small, large] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert!(write(small.path(), 0..200, 2000) > BYTES / 4);
        assert_eq!(write(small.path(), 200..250, 2000), 0);
        assert!(write(large.path(), 0..50, 20_000) < BYTES / 4);
        assert_eq!(open(small.path()).scan(Space::Objects, b"", None, usize::MAX).unwrap().len(), 250);
    }

    #[test]
    fn data_is_never_overwritten() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"data", 10_000).unwrap();
        let mut zeroing = Zeroing { file, start: 0, syncs: 0, zeroed_until: 0 };
        assert!(zeroing.zero_from(100).is_err());
        let mut data = [0; 4];
        zeroing.file.read_exact_at(&mut data, 10_000).unwrap();
        assert_eq!(&data, b"data");
    }
}
