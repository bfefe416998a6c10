//! The objects of a backup in a series, as a sequence of compressed files. Each part consists of whole chunks.

use std::collections::VecDeque;
use std::mem;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_cli_runtime::CliError;
use kv_core::key::Key;
use tokio::task::JoinHandle;

use crate::codec::Codec;
use crate::manifest::{Layout, Part, checksum};
use crate::objects::{Chunk, Entry, decode_chunk, encode_chunk, entry_bytes};
use crate::place::Place;

const CHUNK_BYTES: u64 = if cfg!(test) { 20 } else { 1 << 20 };
const CHUNK_ENTRIES: usize = 4096;
/// Before compression.
const PART_BYTES: usize = 8 * CHUNK_BYTES as usize;
/// The uncompressed size of the concurrent uploads. One part can exceed it.
const UPLOAD_BYTES_MAX: usize = 4 * PART_BYTES;
/// A backup that finds few changes still writes this often, so that no other run takes it for abandoned.
const WRITE_INTERVAL: Duration = Duration::from_secs(600);

type Task<T> = JoinHandle<Result<T, CliError>>;

/// The directory of one backup.
#[derive(Clone)]
pub struct Files {
    pub directory: Place,
    pub codec: Codec,
}

impl Files {
    /// Returns the stored bytes.
    pub async fn write(&self, name: &str, content: Vec<u8>) -> Result<Bytes, CliError> {
        let stored = self.codec.encode(content).await.map_err(|error| self.directory.error(error))?;
        self.directory.write(name, stored.clone()).await?;
        Ok(stored)
    }

    /// `None` if the file is missing or has another checksum.
    pub async fn read(&self, name: &str, expected: &str) -> Result<Option<Bytes>, CliError> {
        let stored = self.directory.read(name, None).await?;
        let Some(stored) = stored.filter(|stored| checksum(stored) == expected) else { return Ok(None) };
        self.codec.decode(stored).await.map(Some).map_err(|error| self.directory.error(error))
    }
}

pub struct PartWriter {
    files: Files,
    layout: Layout,
    chunk: Vec<Entry>,
    chunk_bytes: u64,
    part: Vec<u8>,
    part_began: Instant,
    /// Each with its uncompressed size.
    uploads: VecDeque<(Task<Part>, usize)>,
    /// The size of all entries so far.
    pub bytes: u64,
}

impl PartWriter {
    pub fn new(files: Files) -> PartWriter {
        let layout = Layout { encrypted: files.codec.encrypts(), ..Layout::default() };
        let (chunk, part, uploads) = Default::default();
        PartWriter { files, layout, chunk, chunk_bytes: 0, part, part_began: Instant::now(), uploads, bytes: 0 }
    }

    /// Copies the entry, which would otherwise keep its whole page in memory.
    pub async fn push(&mut self, key: &Key, object: &[u8]) -> Result<(), CliError> {
        let entry = (Key::new(key.bucket.to_vec(), key.name.to_vec()), Bytes::copy_from_slice(object));
        self.bytes += entry_bytes(&entry);
        self.chunk_bytes += entry_bytes(&entry);
        self.chunk.push(entry);
        if self.chunk_bytes >= CHUNK_BYTES || self.chunk.len() >= CHUNK_ENTRIES {
            self.end_chunk()?;
        }
        if self.part.len() >= PART_BYTES { self.end_part().await } else { Ok(()) }
    }

    pub async fn write_if_due(&mut self) -> Result<(), CliError> {
        if self.part_began.elapsed() >= WRITE_INTERVAL { self.end_part().await } else { Ok(()) }
    }

    pub async fn finish(&mut self) -> Result<Layout, CliError> {
        self.end_part().await?;
        self.wait_for_uploads(0).await?;
        Ok(self.layout.clone())
    }

    /// Waits for the running uploads, whose files could otherwise appear after the cleanup.
    pub async fn cancel(&mut self) {
        while let Some((upload, _)) = self.uploads.pop_front() {
            _ = upload.await;
        }
    }

    fn end_chunk(&mut self) -> Result<(), CliError> {
        self.chunk_bytes = 0;
        self.part.extend(encode_chunk(mem::take(&mut self.chunk)).map_err(|error| self.files.directory.error(error))?);
        Ok(())
    }

    async fn end_part(&mut self) -> Result<(), CliError> {
        self.end_chunk()?;
        let bytes = self.part.len();
        self.wait_for_uploads(UPLOAD_BYTES_MAX.saturating_sub(bytes)).await?;
        let name = self.layout.part_name(self.layout.parts.len() + self.uploads.len());
        let files = self.files.clone();
        let content = mem::take(&mut self.part);
        let upload = async move {
            let stored = files.write(&name, content).await?;
            Ok(Part { bytes: stored.len() as u64, checksum: checksum(&stored) })
        };
        self.uploads.push_back((tokio::spawn(upload), bytes));
        self.part_began = Instant::now();
        Ok(())
    }

    async fn wait_for_uploads(&mut self, bytes_left: usize) -> Result<(), CliError> {
        while self.uploads.iter().map(|(_, bytes)| bytes).sum::<usize>() > bytes_left {
            let part = (&mut self.uploads[0].0).await;
            self.uploads.pop_front();
            self.layout.parts.push(part??);
        }
        Ok(())
    }
}

pub struct PartReader {
    files: Files,
    layout: Layout,
    /// The number of the next part, and its download.
    next: (usize, Option<Task<Option<Bytes>>>),
    part: Bytes,
    /// The rest of the current chunk.
    pub entries: VecDeque<Entry>,
}

impl PartReader {
    pub fn new(files: Files, layout: Layout) -> PartReader {
        let mut reader = PartReader { files, layout, next: (0, None), part: Bytes::new(), entries: VecDeque::new() };
        reader.download(0);
        reader
    }

    /// Reads until there are entries or the backup ends. Stops early after a damaged part, and describes it.
    pub async fn fill(&mut self) -> Result<Option<String>, CliError> {
        while self.entries.is_empty() {
            if self.part.is_empty() {
                let (number, Some(ref mut download)) = self.next else { break };
                let part = download.await;
                self.download(number + 1);
                self.part = part??.unwrap_or_default();
            }
            match decode_chunk(&mut self.part) {
                Chunk::Intact(entries, _) => self.entries = entries.into(),
                Chunk::Corrupt => {
                    let path = self.files.directory.path.join(self.layout.part_name(self.next.0 - 1));
                    return Ok(Some(format!("{} is missing or damaged", path.display())));
                }
            }
        }
        Ok(None)
    }

    /// Like [`fill`](PartReader::fill), but a part that the storage refuses to read also counts as damaged.
    pub async fn fill_if_readable(&mut self) -> Result<Option<String>, CliError> {
        match self.fill().await {
            Err(CliError::Storage { path, reason, is_outage: false }) => {
                Ok(Some(format!("{path} is unreadable: {reason}")))
            }
            filled => filled,
        }
    }

    fn download(&mut self, number: usize) {
        let files = self.files.clone();
        let name = self.layout.part_name(number);
        let download = |part: Part| tokio::spawn(async move { files.read(&name, &part.checksum).await });
        self.next = (number, self.layout.parts.get(number).cloned().map(download));
    }
}
