//! Key listing as a paginated coverage query.
//!
//! No node has all keys, so a listing visits the partitions in order. For each page, a quorum of the partition's
//! primaries ([`Coverage`]) returns its keys after the cursor ([`OwnerPage`]). The pages are combined ([`merge`]), and
//! deleted and expired keys are removed ([`live`]). The client keeps the [`Cursor`], so nodes hold no listing state and
//! any node can serve the next page.
//!
//! Primaries normally leave out their tombstones. A key that only some of them return is then looked up on a quorum, so
//! that a tombstone still hides the value of a stale replica.
//!
//! Keys are ordered by partition and then by name, which never changes, and a cursor only moves forward. Despite
//! failures and rebalances, no key appears twice, and no key that exists throughout is omitted. A key written or
//! deleted meanwhile may or may not appear. Each page is as recent as a read at the same quorum, but the pages do not
//! form a snapshot.

mod coverage;
mod cursor;
mod merge;

pub use coverage::{Coverage, CoverageStep, Shortfall};
pub use cursor::{BadCursor, Cursor};
pub use merge::{OwnerPage, live, merge, outline};

/// Keys scanned per page, including deleted ones. Larger requests are clamped to this.
pub const PAGE_KEYS_MAX: u32 = 1000;

/// Record bytes that a primary reads per page, which bounds memory and time on the event loop. The page ends after the
/// record that reaches the limit, so it always has at least one.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
