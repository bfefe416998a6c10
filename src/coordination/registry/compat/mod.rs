//! The released forms of bucket properties in the registry and in its Rust API.

mod api;
mod extensions;

pub use api::{BucketChanges, all_properties, buckets, differences, found, properties, set_bucket};
pub use extensions::{EXTENSIONS_PATH, Extensions};
