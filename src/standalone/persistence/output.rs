//! Writes a large file without delaying the store's own fsyncs.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::thread;
use std::time::Duration;

const CHUNK_BYTES: usize = 64 << 10;
/// After each chunk. The scheduler lets a thread that never sleeps keep its core for milliseconds.
const PAUSE: Duration = Duration::from_micros(500);
/// One large fsync would delay those of the store.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// In short steps, because the node is serving clients.
    Background,
    Full,
}

pub struct Output {
    file: File,
    pace: Pace,
    unsynced_bytes: usize,
}

/// The file can be read too.
pub fn create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(true).open(path)
}

impl Output {
    pub fn buffered(file: &File, pace: Pace) -> io::Result<BufWriter<Box<dyn Write + Send>>> {
        let output = Output { file: file.try_clone()?, pace, unsynced_bytes: 0 };
        Ok(BufWriter::with_capacity(CHUNK_BYTES, Box::new(output)))
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pace == Pace::Background {
            thread::sleep(PAUSE);
            if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
                self.file.sync_data()?;
                self.unsynced_bytes = 0;
            }
        }
        let written = self.file.write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn copy(from: &Path, to: &Path, pace: Pace) -> io::Result<()> {
    let file = create(to)?;
    let mut output = Output::buffered(&file, pace)?;
    io::copy(&mut File::open(from)?, &mut output)?;
    output.flush()?;
    file.sync_all()
}
