//! The value of a key as commands see it, in any kind of bucket.

pub mod page_diff;
pub mod paged_string;

use std::sync::Arc;

use bytes::Bytes;

use self::paged_string::PagedString;
use crate::allowance;
use crate::collection::{Collection, PageResult};

/// A value of one of Redis's data types.
#[derive(Clone, Debug)]
pub enum Value {
    String(Bytes),
    /// Only transactional buckets have these.
    PagedString(Box<PagedString>),
    /// A command passes its value through several layers, and only one that changes it needs a copy.
    Collection(Arc<Collection>),
}

impl From<Collection> for Value {
    fn from(collection: Collection) -> Value {
        Value::Collection(collection.into())
    }
}

impl Value {
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::String(_) | Value::PagedString(_) => "string",
            Value::Collection(collection) => collection.kind().name(),
        }
    }

    /// Reads all of a string. `None` for another type.
    #[inline]
    pub fn whole_string(&self) -> PageResult<Option<Bytes>> {
        match self {
            Value::String(bytes) => Ok(Some(bytes.clone())),
            Value::PagedString(string) => string.read_whole().map(Some),
            Value::Collection(_) => Ok(None),
        }
    }

    /// A copy that needs none of the stored pages.
    pub fn detached(&self) -> PageResult<Value> {
        match self {
            Value::String(_) => Ok(self.clone()),
            Value::PagedString(string) => string.read_whole().map(Value::String),
            Value::Collection(collection) => {
                allowance::spend(collection.bytes())?;
                collection.detached().map(Value::from)
            }
        }
    }

    /// The size that the limits apply to.
    pub fn bytes(&self) -> usize {
        match self {
            Value::String(bytes) => bytes.len(),
            Value::PagedString(string) => string.bytes(),
            Value::Collection(collection) => collection.bytes(),
        }
    }

    /// The size of what storing the value would write.
    pub fn changed_bytes(&self) -> usize {
        match self {
            Value::String(bytes) => bytes.len(),
            Value::PagedString(string) => string.changed_bytes(),
            Value::Collection(collection) => collection.changed_bytes(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Record {
    pub value: Value,
    /// Written through other APIs, such as an HTTP content type. In-place updates keep it.
    pub metadata: Option<Bytes>,
    /// Milliseconds since 1970.
    pub expires_ms: Option<u64>,
}

impl Record {
    #[inline]
    pub fn string(bytes: Bytes, metadata: Option<Bytes>, expires_ms: Option<u64>) -> Record {
        Record { value: Value::String(bytes), metadata, expires_ms }
    }
}
