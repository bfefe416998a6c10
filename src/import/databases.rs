//! The buckets that the Redis API uses for its databases.

use kv_core::key::{DEFAULT_BUCKET, Key};
use kv_tooling::Name;

/// The default of `resp.databases`.
pub const DATABASES: u32 = 16;

pub fn database_of(bucket: &[u8]) -> Option<u32> {
    match bucket {
        [b'd', b'b', b'1'..=b'9', ..] => str::from_utf8(&bucket[2..]).ok()?.parse().ok(),
        _ => (bucket == DEFAULT_BUCKET.as_bytes()).then_some(0),
    }
}

pub fn describe(key: &Key) -> String {
    let name = Name::new(&key.name[..]).argument();
    match database_of(&key.bucket) {
        Some(database) => format!("{name} in database {database}"),
        None => format!("{name} in bucket {}", Name::new(&key.bucket[..]).argument()),
    }
}
