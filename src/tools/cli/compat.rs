//! The released forms of bucket properties in reports.

use kv_core::compat::Bucket;
use serde_json::{Value, json};

/// The properties that a ring report has.
pub fn reported_json(bucket: &Bucket) -> Value {
    let mut shown = json!(bucket.with_transactions(false));
    shown["transactions"] = bucket.is_transactional().into();
    shown
}
