//! What clients learn about transactional buckets. The messages of clients are released and cannot gain variants, so
//! these travel inside existing ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::id::NodeId;
use serde::{Deserialize, Serialize};

const COUNTER_PREFIX: &str = "transactions.";

/// No stored key starts like this, because its bucket would be empty.
const BACKUP_PREFIX: &[u8] = b"\xff\xff\0\0";

/// The first cursor of a backup whose client also reads the transactional buckets. Other clients start with `None`.
pub const BACKUP_START: Bytes = Bytes::new();

/// A `BackupRequest::Read` with this cursor takes a snapshot of a transactional bucket, and is answered by `Taken`.
pub fn backup_cursor(bucket: &str) -> Bytes {
    [BACKUP_PREFIX, bucket.as_bytes()].concat().into()
}

/// The inverse of [`backup_cursor`].
pub fn backup_bucket(cursor: &Bytes) -> Option<Bytes> {
    cursor.starts_with(BACKUP_PREFIX).then(|| cursor.slice(BACKUP_PREFIX.len()..))
}

/// The state of a bucket's Raft group, according to its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupReport {
    pub bucket: String,
    /// Without a leader, all numbers are zero.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The voters that are healthy and respond, including the leader.
    pub voters: u64,
    /// The number of voters that the ring assigns.
    pub replicas: u64,
    /// The most committed log entries that a replica lacks.
    pub lag: u64,
    pub keys: u64,
    pub expiring: u64,
    /// The size of the keys and values.
    pub bytes: u64,
    /// The size of the leader's log.
    pub log_bytes: u64,
    /// The number of keys that the bucket has evicted.
    pub evicted: u64,
}

impl GroupReport {
    fn numbers(&mut self) -> [(&'static str, &mut u64); 9] {
        [
            ("term", &mut self.term),
            ("voters", &mut self.voters),
            ("replicas", &mut self.replicas),
            ("lag", &mut self.lag),
            ("keys", &mut self.keys),
            ("expiring", &mut self.expiring),
            ("bytes", &mut self.bytes),
            ("log_bytes", &mut self.log_bytes),
            ("evicted", &mut self.evicted),
        ]
    }

    /// As the leader's `StatsReport` carries it: `transactions.BUCKET.NAME`.
    pub fn into_counters(mut self) -> impl Iterator<Item = (String, u64)> {
        let bucket = std::mem::take(&mut self.bucket);
        self.numbers().map(|(name, number)| (format!("{COUNTER_PREFIX}{bucket}.{name}"), *number)).into_iter()
    }

    /// The groups that `node` leads, according to its counters.
    pub fn from_counters(node: NodeId, counters: &[(String, u64)]) -> Vec<GroupReport> {
        let mut reports = BTreeMap::new();
        for (name, value) in counters {
            let Some((bucket, name)) = name.strip_prefix(COUNTER_PREFIX).and_then(|rest| rest.rsplit_once('.')) else {
                continue;
            };
            let new = || GroupReport { bucket: bucket.into(), leader: Some(node), ..GroupReport::default() };
            let numbers = reports.entry(bucket).or_insert_with(new).numbers();
            numbers.into_iter().filter(|(known, _)| *known == name).for_each(|(_, number)| *number = *value);
        }
        reports.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_survives_as_counters() {
        let report =
            GroupReport { bucket: "a.b".into(), leader: Some(NodeId(2)), term: 3, lag: 4, ..GroupReport::default() };
        let counters = Vec::from_iter(report.clone().into_counters().chain([("reads".into(), 1)]));
        assert_eq!(GroupReport::from_counters(NodeId(2), &counters), [report]);
    }
}
