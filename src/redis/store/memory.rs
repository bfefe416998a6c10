//! The size of the Redis databases, and their creation, for `kv-server redis` and its connections.

use kv_core::database::{bucket_of, database_of};
use kv_core::request::Failure;
use kv_node::NodeHandle;
use kv_transactions::Transactions;

/// The limit itself is stored with the databases, because all nodes share it.
#[derive(Default)]
pub struct Settings {}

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
        if database_of(report.bucket.as_bytes()).is_some() && is_included(report.bucket.as_bytes()) {
            totals.bytes += report.bytes;
            totals.expiring += report.expiring;
            totals.is_partial |= report.leader.is_none();
        }
    }
    totals
}

/// Does what the first write to a database would do.
pub async fn create_database(node: &NodeHandle, database: u32) -> Result<(), Failure> {
    Transactions::of(node)?.create_database(bucket_of(database).as_bytes()).await
}
