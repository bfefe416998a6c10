//! The buckets' policies. They are part of the ring record, because the released `View` has no field for them.

use bytes::Bytes;
use kv_core::policy::{BucketPolicy, Policies};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::error::Error;
use super::records::RingRecord;

const FIELD: &str = "policies";

/// The ring record must fit in one write, also while a rebalance enlarges it.
const BYTES_MAX: usize = 128 << 10;

impl RingRecord {
    /// Those that differ from the built-in policy.
    #[doc(hidden)]
    pub fn policies(&self) -> Policies {
        self.rest.get(FIELD).and_then(|policies| Policies::deserialize(policies).ok()).unwrap_or_default()
    }

    /// Validates and stores a bucket's policy.
    pub(super) fn set_policy(&mut self, name: &str, policy: BucketPolicy, is_transactional: bool) -> Result<(), Error> {
        let refuse = |reason: String| Err(Error::Invalid { reason: format!("bucket '{name}': {reason}") });
        if let Some((property, value, possible)) = policy.differences(&policy.fitted(is_transactional)).pop() {
            return refuse(match is_transactional {
                true => format!("transactions=true needs {property}={possible}"),
                false => format!("{property}={value} needs transactions=true"),
            });
        }
        let mut policies = self.policies();
        let before = policies.remove(name).unwrap_or_default();
        if policy == before {
            return Ok(());
        }
        if let Some(zone) = &policy.leader_zone
            && policy.leader_zone != before.leader_zone
            && !self.members.iter().any(|member| member.zone == *zone)
        {
            return refuse(format!("leader_zone is '{zone}', but no node is in that zone; names are case-sensitive"));
        }
        if policy != BucketPolicy::default() {
            policies.insert(name.into(), policy);
        }
        if encode_policies(&policies).len() > BYTES_MAX {
            let names = BucketPolicy::PROPERTIES.join(", ");
            return refuse(format!("too many buckets set one of {names}; reset those of unused buckets"));
        }
        self.rest.insert(FIELD.into(), json!(policies));
        Ok(())
    }
}

pub fn encode_policies(policies: &Policies) -> Bytes {
    json!(policies).to_string().into()
}

pub fn decode_policies(data: &[u8]) -> Option<Policies> {
    serde_json::from_slice(data).ok()
}

/// Every property, as `kv-cli` and the HTTP API show it.
pub fn policy_json(policy: &BucketPolicy) -> Map<String, Value> {
    let values = [json!(policy.locality), json!(policy.leader_zone), json!(policy.max_bytes), json!(policy.eviction)];
    BucketPolicy::PROPERTIES.iter().map(ToString::to_string).zip(values).collect()
}
