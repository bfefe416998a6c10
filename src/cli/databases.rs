//! The buckets that the Redis API uses for its databases.

use bytes::Bytes;
use kv_client::{Client, ClientError};
use kv_core::key::{DEFAULT_BUCKET, Key};

use crate::name::Name;

/// The default of `resp.databases`.
pub const DATABASES: u32 = 16;

pub fn bucket_of(database: u32) -> String {
    if database == 0 { DEFAULT_BUCKET.into() } else { format!("db{database}") }
}

pub fn key_of(database: u32, name: impl Into<Bytes>) -> Key {
    Key { bucket: bucket_of(database).into(), name: name.into() }
}

pub fn database_of(bucket: &[u8]) -> Option<u32> {
    match bucket {
        [b'd', b'b', b'1'..=b'9', ..] => str::from_utf8(&bucket[2..]).ok()?.parse().ok(),
        _ => (bucket == DEFAULT_BUCKET.as_bytes()).then_some(0),
    }
}

pub fn describe(key: &Key) -> String {
    format!("{} in database {}", Name::from(&key.name[..]).argument(), database_of(&key.bucket).unwrap_or(0))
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
