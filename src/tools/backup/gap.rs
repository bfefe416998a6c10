//! What an incomplete backup may lack.

use std::fmt;

use kv_cli_runtime::count;
use kv_client::{IncompleteBucket, ReplicaFault};
use kv_core::bucket::BucketMap;
use kv_core::id::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gap {
    #[serde(flatten)]
    pub scope: Scope,
    pub reason: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "scope", rename_all = "snake_case")]
pub enum Scope {
    Bucket {
        bucket: String,
    },
    /// The buckets without properties of their own.
    OtherBuckets,
    Metadata,
}

impl Gap {
    pub fn in_metadata(reason: impl Into<String>) -> Gap {
        Gap { scope: Scope::Metadata, reason: reason.into() }
    }

    pub fn affects_keys(&self) -> bool {
        self.scope != Scope::Metadata
    }

    pub fn affects_bucket(&self, name: &[u8], configured: &BucketMap) -> bool {
        match &self.scope {
            Scope::Bucket { bucket } => bucket.as_bytes() == name,
            Scope::OtherBuckets => configured.keys().all(|other| other.as_bytes() != name),
            Scope::Metadata => false,
        }
    }
}

impl From<IncompleteBucket> for Gap {
    fn from(bucket: IncompleteBucket) -> Gap {
        let faults = Vec::from_iter(bucket.faults.iter().map(|(node, fault)| match fault {
            ReplicaFault::Skipped if *node == NodeId::NONE => "a replaced store was skipped".into(),
            ReplicaFault::Skipped => format!("node {node} was skipped"),
            ReplicaFault::Unreadable => format!("node {node} has unreadable records"),
            ReplicaFault::NeedsRepair => format!("node {node} needs repair"),
        }));
        let reason = if faults.is_empty() {
            "a shard has no replica that is known to be whole and current".into()
        } else {
            format!("in {}, {}", count(bucket.partitions, "partition"), faults.join(" and "))
        };
        Gap { scope: bucket.name.map_or(Scope::OtherBuckets, |bucket| Scope::Bucket { bucket }), reason }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match &self.scope {
            Scope::Bucket { bucket } => write!(f, "keys of bucket {bucket}")?,
            Scope::OtherBuckets => f.write_str("keys of the buckets without properties")?,
            Scope::Metadata => f.write_str("indexes, users or znodes")?,
        }
        write!(f, " ({})", self.reason)
    }
}

/// Continues a sentence such as "the backup …". `None` without gaps.
pub fn describe_gaps<'a>(gaps: impl IntoIterator<Item = &'a Gap>) -> Option<String> {
    let gaps = Vec::from_iter(gaps.into_iter().map(Gap::to_string));
    (!gaps.is_empty()).then(|| format!("is incomplete: it may lack {}", gaps.join(", and ")))
}
