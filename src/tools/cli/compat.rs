//! The released forms of bucket properties in reports, and the refusals of older nodes.

use kv_core::compat::Bucket;
use kv_core::id::NodeId;
use kv_core::ring::change::Refusal;
use kv_wire::change::ChangeFailure;
use serde_json::{Value, json};

/// A node before release 0.1.3 takes a new replication factor for a change of node 0.
pub fn is_factor_unsupported(failure: &ChangeFailure) -> bool {
    *failure == ChangeFailure::Refused(vec![Refusal::Unknown { node: NodeId(0) }])
}

/// The properties that a ring report has.
pub fn reported_json(bucket: &Bucket) -> Value {
    let mut shown = json!(bucket.with_transactions(false));
    shown["transactions"] = bucket.is_transactional().into();
    shown
}
