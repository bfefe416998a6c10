//! Secondary indexes of hashes and JSON documents, and the queries of the `FT.*` commands. This crate has no clock,
//! randomness or I/O.
//!
//! An index is a set of `entries` in an ordered map. A write extracts a [`Document`] according to the [`Schema`], and
//! [`update`] returns the entries that must change with it.
//!
//! A [`search`] parses its `query`, reads the postings of the most selective conditions, and checks the other
//! conditions on each candidate's stored `Document`. It extracts the keys that the index does not reflect yet, so the
//! result always equals a scan of all keys. What several shards have [`Found`] can be merged, and `aggregate` computes
//! on it.
//!
//! Only the nearest vectors of a large `HNSW` field are approximate; they come from its `partitions`. Sorting reads
//! every match.

mod aggregate;
mod arguments;
mod content;
mod document;
mod engine;
mod entries;
mod found;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod geo;
mod highlight;
mod hybrid;
mod matches;
mod partitions;
mod query;
mod request;
mod schema;
#[cfg(test)]
mod tests;
mod text;
mod update;
mod vector;
mod vector_cache;

pub use document::{Document, Extracted, Extractor};
pub use engine::{Scope, Source, search};
pub use entries::{Entries, Page, Statistics};
pub use found::{Found, Phase, Position};
use kv_core::collection::PageError;
pub use matches::{Cell, Fields, Matches, Row};
pub use partitions::run_task;
pub use request::{CursorOptions, Request};
pub use schema::{Field, FieldType, Filter, Schema};
pub use update::{Change, Changes, Target, update};
pub use vector_cache::VectorCache;

const QUOTED_BYTES_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("the query needs more than {0} bytes of memory; narrow it, or request fewer rows or fields")]
    TooLarge(usize),
    #[error("Timeout limit was reached after {0} ms; narrow the query")]
    TimedOut(u64),
    /// The [`Source`] has ended the search, to repeat it elsewhere.
    #[error("the search was interrupted")]
    Interrupted,
    #[error(transparent)]
    Page(#[from] PageError),
}

impl From<kv_json::Error> for Error {
    fn from(error: kv_json::Error) -> Error {
        if let kv_json::Error::Page(error) = error { Error::Page(error) } else { Error::Invalid(error.to_string()) }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Accounts for [work units](kv_core::allowance), and fails when the work must stop.
pub type Meter<'a> = &'a mut dyn FnMut(usize) -> Result<()>;

fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::Invalid(message.into()))
}

fn check_size(bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes > bytes_max { Err(Error::TooLarge(bytes_max)) } else { Ok(()) }
}

fn unsupported<T>(what: &str, name: &[u8]) -> Result<T> {
    invalid(format!("{what} {} is unknown or not supported", quote(name)))
}

fn quote(input: &[u8]) -> String {
    format!("`{}`", String::from_utf8_lossy(&input[..input.len().min(QUOTED_BYTES_MAX)]))
}
