//! The size of the Redis databases, and their creation, for `kv-server redis` and its connections.

use kv_core::request::Failure;
use kv_node::NodeHandle;
use kv_transactions::Transactions;

use super::{Client, bucket_of};

/// A number with one of the units of `redis.conf`, in which `1kb` is 1024 bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 8] = [
        ("", 1),
        ("b", 1),
        ("k", 1000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let (_, factor) = UNITS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

impl Client {
    /// Whether `CONFIG SET` applies to all databases. A cluster that release 0.1.6 has created has no
    /// `databases_on_demand` until it has been migrated.
    pub fn shares_configuration(&self) -> bool {
        self.channel.shared.standalone.is_some() && self.node().ring.load().buckets.databases().databases_on_demand > 0
    }
}

/// The sum over several databases.
#[derive(Clone, Copy, Default)]
pub struct Totals {
    pub bytes: u64,
    pub expiring: u64,
    /// Whether a database is missing, because its leader has not answered.
    pub is_partial: bool,
}

/// Asks the leaders of the transactional databases whose bucket `is_included`.
pub async fn totals(node: &NodeHandle, is_included: impl Fn(&[u8]) -> bool) -> Totals {
    let mut totals = Totals::default();
    for report in node.group_reports().await {
        let bucket = report.bucket.as_bytes();
        if node.ring.load().buckets.database_of(bucket).is_some() && is_included(bucket) {
            totals.bytes += report.bytes;
            totals.expiring += report.expiring;
            totals.is_partial |= report.leader.is_none();
        }
    }
    totals
}

/// The databases that have a group, including those that a lower value of `databases` hides.
pub fn databases_in_use(node: &NodeHandle) -> Vec<u32> {
    let buckets = &node.ring.load().buckets;
    buckets.groups().keys().filter_map(|bucket| buckets.database_of(bucket.as_bytes())).collect()
}

/// Does what the first write to a database would do.
pub async fn create_database(node: &NodeHandle, database: u32) -> Result<(), Failure> {
    Transactions::of(node)?.create_database(&bucket_of(node, database)).await
}
