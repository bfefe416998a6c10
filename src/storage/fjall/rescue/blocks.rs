//! Walks the data blocks of a table without its index or its trailer.
//!
//! They are at the start of the file, in the order of their keys. Each has a header with its length, a checksum of the
//! block and one of the header. After a damaged header, the walk continues at the next intact one.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use lsm_tree::InternalValue;
use lsm_tree::SeqNo;
use lsm_tree::coding::Decode;
use lsm_tree::file::MAGIC_BYTES;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, DataBlock};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_128;

const HEADER_BYTES: usize = Header::serialized_len();
/// The unit in which a disk fails.
const SECTOR_BYTES: u64 = 4096;
const SEARCH_BYTES: u64 = 64 << 10;

use super::super::batches::decompress;

/// A file whose unreadable sectors read as zeros, which no checksum accepts.
pub(super) struct LenientFile {
    file: File,
    pub length: u64,
}

impl LenientFile {
    pub fn open(path: &Path) -> io::Result<LenientFile> {
        let file = File::open(path)?;
        Ok(LenientFile { length: file.metadata()?.len(), file })
    }

    /// For a range that has been verified, and is not verified again.
    pub fn read_exact(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut content = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut content, range.start).map(|()| content)
    }

    /// The part of the range that is within the file.
    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let end = range.end.min(self.length);
        let mut content = vec![0; end.saturating_sub(range.start) as usize];
        if self.file.read_exact_at(&mut content, range.start).is_ok() {
            return Ok(content);
        }
        let mut at = range.start;
        while at < end {
            let next = (at + 1).next_multiple_of(SECTOR_BYTES).min(end);
            let sector = &mut content[(at - range.start) as usize..(next - range.start) as usize];
            match self.file.read_exact_at(sector, at) {
                Err(error) if is_bad_sector(&error) => sector.fill(0),
                read => read?,
            }
            at = next;
        }
        Ok(content)
    }
}

/// File systems with checksums of their own report damage as `EBADMSG`.
pub(super) fn is_bad_sector(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
}

pub(super) enum Found {
    /// An intact data block, which is not empty.
    Block { at: Range<u64>, entries: Vec<InternalValue> },
    /// At least one data block from this offset on is unreadable.
    Damage { at: u64 },
}

pub(super) struct DataBlocks {
    file: LenientFile,
    /// `None` after the last data block.
    next: Option<u64>,
}

impl DataBlocks {
    pub fn open(path: &Path, offset: u64) -> io::Result<DataBlocks> {
        Ok(DataBlocks { file: LenientFile::open(path)?, next: Some(offset) })
    }

    pub fn read_next(&mut self) -> io::Result<Option<Found>> {
        let Some(at) = self.next.take() else { return Ok(None) };
        let Some(header) = self.header_at(at)? else { return self.resume_after(at) };
        if header.block_type != BlockType::Data {
            return Ok(None);
        }
        let end = end_of(at, &header);
        let Some(block) = self.block_at(at, header)? else {
            self.next = Some(end).filter(|end| *end < self.file.length);
            return Ok(Some(Found::Damage { at }));
        };
        self.next = Some(end);
        let entries = Vec::from_iter(block.iter().map(|entry| entry.materialize(block.as_slice())));
        Ok(Some(if entries.is_empty() { Found::Damage { at } } else { Found::Block { at: at..end, entries } }))
    }

    /// The damaged header at `at` may be that of the index, which the table's description then shows.
    fn resume_after(&mut self, at: u64) -> io::Result<Option<Found>> {
        let mut from = at + 1;
        while let Some((offset, header)) = self.find_header(from)? {
            match header.block_type {
                BlockType::Data => {
                    self.next = Some(offset);
                    break;
                }
                BlockType::Meta => {
                    let data_end =
                        self.block_at(offset, header)?.and_then(|it| it.point_read(b"file_size", SeqNo::MAX));
                    if data_end.is_some_and(|end| *end.value == at.to_le_bytes()) {
                        return Ok(None);
                    }
                }
                _ => {}
            }
            from = offset + 1;
        }
        Ok(Some(Found::Damage { at }))
    }

    fn header_at(&self, at: u64) -> io::Result<Option<Header>> {
        Ok(Header::decode_from(&mut &self.file.read(at..at + HEADER_BYTES as u64)?[..]).ok())
    }

    fn find_header(&self, from: u64) -> io::Result<Option<(u64, Header)>> {
        for start in (from..self.file.length).step_by(SEARCH_BYTES as usize) {
            let content = self.file.read(start..start + SEARCH_BYTES + HEADER_BYTES as u64)?;
            for (offset, mut candidate) in (start..).zip(content.windows(HEADER_BYTES)) {
                if candidate.starts_with(&MAGIC_BYTES)
                    && let Ok(header) = Header::decode_from(&mut candidate)
                {
                    return Ok(Some((offset, header)));
                }
            }
        }
        Ok(None)
    }

    fn block_at(&self, at: u64, header: Header) -> io::Result<Option<DataBlock>> {
        let stored = self.file.read(at + HEADER_BYTES as u64..end_of(at, &header))?;
        if xxh3_128(&stored) != header.checksum.into_u128() {
            return Ok(None);
        }
        // Only the table's description says whether its blocks are compressed.
        let length = header.uncompressed_length as usize;
        let data = decompress(&stored, length).or(Some(stored).filter(|stored| stored.len() == length));
        Ok(data.map(|data| DataBlock::new(Block { header, data: data.into() })))
    }
}

fn end_of(at: u64, header: &Header) -> u64 {
    at + HEADER_BYTES as u64 + u64::from(header.data_length)
}
