//! The buckets of Redis databases.

use crate::key::DEFAULT_BUCKET;

/// `INFO` has this name for database 0, so users take it for its bucket.
pub const MISTAKEN_BUCKET: &str = "db0";
pub const MISTAKEN_BUCKET_NOTE: &str = "Redis clients cannot select the bucket db0; database 0 is the bucket default";

/// The limit of `resp.databases`.
pub const DATABASES_MAX: u32 = 10_000;

pub fn bucket_of(database: u32) -> String {
    if database == 0 { DEFAULT_BUCKET.into() } else { format!("db{database}") }
}

pub fn database_of(bucket: &[u8]) -> Option<u32> {
    match bucket {
        [b'd', b'b', b'1'..=b'9', ..] => str::from_utf8(&bucket[2..]).ok()?.parse().ok(),
        _ => (bucket == DEFAULT_BUCKET.as_bytes()).then_some(0),
    }
}
