//! The buckets that the Redis API uses for its databases.

use kv_cli_runtime::{Name, key_names};
use kv_core::database::database_number;
use kv_core::key::Key;

/// The default of `resp.databases`.
pub const DATABASES: u32 = 16;

pub fn describe(key: &Key) -> String {
    if key_names::are_hidden() {
        return key_names::show(key);
    }
    let name = Name::new(&key.name[..]).argument();
    match database_number(&key.bucket) {
        Some(database) => format!("{name} in database {database}"),
        None => format!("{name} in bucket {}", Name::new(&key.bucket[..]).argument()),
    }
}
