//! Pauses the tasks of an index that keep aborting this node.
//!
//! A stack overflow or a failed allocation cannot be [contained](kv_core::containment), and each start would resume
//! the task that causes it. A leader therefore notes each document in a file before a task indexes it. A note that is
//! still there at the next start counts as an abort. Only aborts at the same document count as a series, so that
//! unrelated crashes during a long build pause nothing.
//!
//! The file has the running document, and then one suspect for each index. It is not fsynced, because the page cache
//! survives an abort. It holds no data: if it is lost or cannot be written, the count starts again.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use bytes::Buf;
use kv_core::sync::lock;
use xxhash_rust::xxh3::xxh3_64;

use crate::state::indexes::TaskMonitor;

const FOLDER: &str = "index-tasks";
const ABORTS_MAX: u64 = 3;
/// As many as a bucket has indexes. The oldest suspect makes room for a new one.
const SUSPECTS_MAX: usize = 1000;
const NOTE_BYTES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Note {
    index: u64,
    /// The hash of the document's name.
    document: u64,
    aborts: u64,
}

impl Note {
    fn encode(self) -> Vec<u8> {
        let mut bytes = [self.index, self.document, self.aborts].map(u64::to_be_bytes).concat();
        bytes.extend(xxh3_64(&bytes).to_be_bytes());
        bytes
    }

    /// `None` for a cleared or damaged note.
    fn decode(bytes: &[u8]) -> Option<Note> {
        let mut fields = bytes.get(..NOTE_BYTES)?;
        let note = Note { index: fields.get_u64(), document: fields.get_u64(), aborts: fields.get_u64() };
        (note.encode() == bytes).then_some(note)
    }
}

/// The file of one group.
pub struct AbortRecord {
    path: PathBuf,
    /// Loaded on first use, so that a group without indexes reads no file.
    suspects: OnceLock<Vec<Note>>,
    /// Open while a note is in it.
    file: Mutex<Option<File>>,
}

impl AbortRecord {
    pub fn new(data_directory: &Path, group: u64) -> AbortRecord {
        let path = data_directory.join(FOLDER).join(group.to_string());
        AbortRecord { path, suspects: OnceLock::new(), file: Mutex::new(None) }
    }

    fn suspects(&self) -> &[Note] {
        self.suspects.get_or_init(|| self.load())
    }

    /// Counts the abort that the file shows, if any.
    fn load(&self) -> Vec<Note> {
        let mut bytes = vec![];
        let read = |file: File| file.take(((1 + SUSPECTS_MAX) * NOTE_BYTES) as u64).read_to_end(&mut bytes);
        if File::open(&self.path).and_then(read).is_err() {
            return vec![];
        }
        let mut notes = bytes.chunks(NOTE_BYTES).map(Note::decode);
        let running = notes.next().flatten();
        let mut suspects = Vec::from_iter(notes.flatten());
        let Some(running) = running else { return suspects };

        let is_same = |suspect: &&Note| suspect.index == running.index && suspect.document == running.document;
        let aborts = 1 + suspects.iter().find(is_same).map_or(0, |suspect| suspect.aborts);
        suspects.retain(|suspect| suspect.index != running.index);
        suspects.insert(0, Note { aborts, ..running });
        suspects.truncate(SUSPECTS_MAX);
        if aborts >= ABORTS_MAX {
            log::error!("this node ended {aborts} times while it indexed one document; it pauses that index's tasks");
        }
        let mut bytes = vec![0; NOTE_BYTES];
        bytes.extend(suspects.iter().flat_map(|suspect| suspect.encode()));
        if let Err(error) = fs::write(&self.path, bytes) {
            log::warn!("cannot write {}: {error}", self.path.display());
        }
        suspects
    }

    fn open(&self) -> io::Result<File> {
        if let Some(folder) = self.path.parent() {
            // It usually exists. Any other failure repeats below.
            _ = fs::create_dir(folder);
        }
        File::options().write(true).create(true).truncate(false).open(&self.path)
    }
}

impl TaskMonitor for AbortRecord {
    fn paused(&self) -> Vec<u64> {
        self.suspects().iter().filter(|suspect| suspect.aborts >= ABORTS_MAX).map(|suspect| suspect.index).collect()
    }

    fn begin_document(&self, index: u64, name: &[u8]) {
        // The note of the last start must be counted before this one replaces it.
        self.suspects();
        let file = &mut *lock(&self.file);
        if file.is_none() {
            *file = self.open().ok();
        }
        if let Some(file) = file {
            _ = file.write_all_at(&Note { index, document: xxh3_64(name), aborts: 0 }.encode(), 0);
        }
    }

    fn end_tasks(&self) {
        if let Some(file) = lock(&self.file).take() {
            _ = file.write_all_at(&[0; NOTE_BYTES], 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a node that aborts at this document, and returns what the next start pauses.
    fn abort_at(folder: &Path, index: u64, name: &str) -> Vec<u64> {
        let record = AbortRecord::new(folder, 1);
        record.begin_document(index, b"earlier");
        record.begin_document(index, name.as_bytes());
        AbortRecord::new(folder, 1).paused()
    }

    #[test]
    fn only_three_aborts_in_a_row_at_one_document_pause_an_index() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["a", "b", "b", "c", "a", "a"] {
            assert!(abort_at(folder.path(), 7, name).is_empty());
        }
        assert_eq!(abort_at(folder.path(), 7, "a"), [7]);
        assert_eq!([(); 3].map(|()| abort_at(folder.path(), 8, "a")), [vec![7], vec![7], vec![8, 7]]);
    }

    #[test]
    fn an_ended_task_and_a_damaged_file_count_as_no_abort() {
        let folder = tempfile::tempdir().unwrap();
        for _ in 0..=ABORTS_MAX {
            let record = AbortRecord::new(folder.path(), 1);
            assert!(record.paused().is_empty());
            record.begin_document(7, b"a");
            record.end_tasks();
        }
        fs::write(folder.path().join(FOLDER).join("1"), [0xff; 100]).unwrap();
        assert!(AbortRecord::new(folder.path(), 1).paused().is_empty());
    }
}
