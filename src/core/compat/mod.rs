//! Released types and encodings, and their conversion to the types that the code works with.
//!
//! A released type cannot gain fields or variants, so later releases encoded new meanings in reserved values and in
//! error texts. Only the `compat` modules know these encodings, and none of them may change.

mod bucket;

pub(crate) use bucket::ReleasedBuckets;
pub use bucket::{Bucket, decode_buckets, encode_buckets, is_extension, read_sizes, write_sizes};
