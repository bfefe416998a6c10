//! JSON documents, and the paths and updates of the `JSON.*` commands. This crate has no clock, randomness or I/O.
//!
//! A document is stored as its canonical text, which keeps the order of members and the difference between `1` and
//! `1.0`. A command parses it into a [`Value`], selects or [updates](Editor) the matches of a [`Path`], and writes it
//! again. After an error the caller must drop the value.
//!
//! [`collection`] is the JSON form of the other data types, for the HTTP API, `kv-cli` and exports.

pub mod collection;
mod editor;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod number;
mod path;
#[cfg(test)]
mod tests;
mod value;
mod writer;

pub use editor::Editor;
use kv_core::collection::PageError;
pub use number::{Arithmetic, Number, decode_half};
pub use path::{Budget, Path, is_legacy};
pub use value::{OBJECT_PARTS, Object, PARTS_MAX, Value};
pub use writer::{Style, Writer};

/// The levels of arrays and objects that `serde_json` parses.
pub const DEPTH_MAX: usize = 127;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid JSON: {0}")]
    Syntax(String),
    #[error("invalid JSON path at position {0}: {1}")]
    Path(usize, &'static str),
    #[error("recursion limit exceeded: a document can have {DEPTH_MAX} levels")]
    TooDeep,
    #[error("the JSON text would exceed {0} bytes")]
    TooLarge(usize),
    #[error("the document has too many values; divide it among several keys")]
    TooManyValues,
    #[error("the path takes too many steps on this document; use a more specific one")]
    TooMuchWork,
    #[error("{0}")]
    Invalid(&'static str),
    /// The command has spent its allowance, and runs again on another thread.
    #[error(transparent)]
    Page(#[from] PageError),
}

pub type Result<T> = std::result::Result<T, Error>;
