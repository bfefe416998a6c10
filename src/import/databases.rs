//! The buckets that the Redis API uses for its databases.

use kv_client::{Client, ClientError};
use kv_core::key::{DEFAULT_BUCKET, Key};

use crate::name::Name;

/// The default of `resp.databases`.
pub const DATABASES: u32 = 16;

pub fn bucket_of(database: u32) -> String {
    if database == 0 { DEFAULT_BUCKET.into() } else { format!("db{database}") }
}

pub fn database_of(bucket: &[u8]) -> Option<u32> {
    match bucket {
        [b'd', b'b', b'1'..=b'9', ..] => str::from_utf8(&bucket[2..]).ok()?.parse().ok(),
        _ => (bucket == DEFAULT_BUCKET.as_bytes()).then_some(0),
    }
}

pub fn describe(key: &Key) -> String {
    let name = Name::from(&key.name[..]).argument();
    match database_of(&key.bucket) {
        Some(database) => format!("{name} in database {database}"),
        None => format!("{name} in bucket {}", Name::from(&key.bucket[..]).argument()),
    }
}

pub async fn is_empty(client: &Client, bucket: impl AsRef<[u8]>) -> Result<bool, ClientError> {
    let mut listing = client.keys(bucket);
    while let Some(page) = listing.next_page().await? {
        if !page.items.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
