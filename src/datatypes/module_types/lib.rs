//! The data types that Redis has in modules. `kv-core` stores each value as a blob, and so replicates, pages, expires
//! and backs it up like any collection. [`ModuleType`] has all else that `DUMP`, imports and the console need.
//!
//! A new type needs a `Kind` and its `AnyContents` in `kv-core`, an implementation in [`TYPES`], and its commands.

pub mod bloom;
mod cbor;
mod json;

use bytes::Bytes;
pub use json::JsonType;
use kv_core::collection::{AnyContents, Kind, PageError};

pub static TYPES: [&dyn ModuleType; 2] = [&JsonType, &bloom::BloomType];

pub trait ModuleType: Sync {
    /// Its name is the reply of `TYPE`, and identifies the type in RDB files.
    fn kind(&self) -> Kind;

    /// The name in `MODULE LIST`.
    fn module(&self) -> &'static str;

    /// Checks a blob that comes from outside the cluster, and returns the form to store.
    fn normalize(&self, blob: &Bytes) -> Result<Bytes>;

    /// Returns a normalized blob.
    fn decode_rdb(&self, value: &RdbValue) -> Result<Bytes>;

    fn encode_rdb(&self, blob: &Bytes) -> Result<RdbValue>;

    /// Text for a person.
    fn display(&self, blob: &Bytes) -> Result<Bytes>;

    fn contents(&self, blob: &Bytes) -> Result<AnyContents> {
        Ok(AnyContents::from_blob(self.kind(), self.normalize(blob)?))
    }
}

/// The modules whose commands KV has. Search adds no data type.
pub fn names() -> impl Iterator<Item = &'static str> {
    TYPES.iter().map(|known| known.module()).chain(["search"])
}

pub fn named(type_name: &str) -> Option<&'static dyn ModuleType> {
    TYPES.into_iter().find(|known| known.kind().name() == type_name)
}

/// The type and the blob, if these are the contents of a module type.
pub fn of(contents: &AnyContents) -> Option<(&'static dyn ModuleType, &Bytes)> {
    named(contents.kind().name()).zip(contents.blob())
}

pub struct RdbValue {
    /// Of the module's own encoding.
    pub version: u16,
    pub fields: Vec<Field>,
}

pub enum Field {
    Integer(u64),
    Double(f64),
    String(Bytes),
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(&'static str),
    #[error("the filter would exceed {0} bytes")]
    TooLarge(usize),
    #[error("non scaling filter is full")]
    Full,
    #[error(transparent)]
    Json(kv_json::Error),
    #[error(transparent)]
    Page(#[from] PageError),
}

impl From<kv_json::Error> for Error {
    fn from(error: kv_json::Error) -> Error {
        if let kv_json::Error::Page(error) = error { Error::Page(error) } else { Error::Json(error) }
    }
}

const UNKNOWN_ENCODING: Error = Error::Invalid("its encoding is unknown");

pub type Result<T> = std::result::Result<T, Error>;
