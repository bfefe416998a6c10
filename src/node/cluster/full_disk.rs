//! Restarts the node's Raft replica after a full disk.
//!
//! The replica stops at its first failed write, and the node then keeps its last ring and has no lease. The store does
//! not always fail with it, so its own restart cannot be relied on.

use std::time::Duration;

use kv_storage::disk::write_floor;
use kv_storage::home::FreeSpace;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Several times what a start needs, however low `storage.disk_free_bytes_min` is.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// Resolves when the replica has `failed` on a full disk, and the disk has space again.
pub(super) async fn can_be_reopened(failed: impl Future<Output = ()>, free_space: FreeSpace, reserve_bytes: u64) {
    let bytes_wanted = write_floor(reserve_bytes).max(FREE_BYTES_MIN);
    failed.await;
    // After any other failure a start may fail too, and the node would no longer serve reads.
    if free_space().is_none_or(|free| free >= bytes_wanted) {
        return std::future::pending().await;
    }
    log::error!("the disk is too full for the coordination log; the node restarts itself once space is freed");
    while free_space().is_none_or(|free| free < bytes_wanted) {
        sleep(POLL_INTERVAL).await;
    }
}
