//! The RDB format of Redis 2.8 to 8.12 and Valkey 7 to 9.2: whole files, and the payloads of `DUMP` and `RESTORE`.
//!
//! The caller supplies the input and the output. A large collection passes through in parts, so memory does not grow
//! with it, and no allocation exceeds the limit of a string because of a length field alone.

mod bitmap;
mod decoder;
mod encoder;
mod file;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod input;
mod lzf;
mod module;
mod packed;
pub mod payload;
mod stream;
#[cfg(test)]
mod tests;

use std::io;

use bytes::Bytes;
pub use encoder::{Encoder, Parts};
pub use file::{BLANK_HEADER, Item, Reader, finish_file, has_magic, is_compressed};
pub use format::Version;
use kv_core::collection::{AnyContents, PageError};
use kv_core::containment::Panic;

#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    String(Bytes),
    /// A whole collection, or the last part of a large one. Only that part has the header and groups of a stream.
    Collection(AnyContents),
    /// A description of a value that was skipped.
    Unsupported(String),
}

/// Receives each part of a large collection but the last.
pub type PartSink<'a> = &'a mut dyn FnMut(AnyContents) -> Result<()>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the data is truncated, or a length in it is corrupt")]
    Truncated,
    #[error("the data is corrupt: invalid {0}")]
    Corrupt(&'static str),
    #[error("the data is corrupt: its checksum does not match")]
    Checksum,
    #[error("the data is corrupt or has an unsupported format: {0}")]
    Unknown(String),
    #[error("{0}")]
    Refused(&'static str),
    #[error("more data follows the end of the RDB")]
    TrailingData,
    #[error("the value is too large")]
    TooLarge,
    #[error("{0} cannot be stored in RDB version {1}")]
    NeedsNewerVersion(&'static str, u16),
    #[error(transparent)]
    Page(#[from] PageError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Panic(#[from] Panic),
}

pub type Result<T> = std::result::Result<T, Error>;
