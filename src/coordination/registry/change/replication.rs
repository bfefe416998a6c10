//! The replication factor during a rebalance that changes it.
//!
//! [`ClusterRecord::replication`] is the lower of the two factors meanwhile: the commit lowers it, and the end of the
//! rebalance raises it, each in one write with a new ring. A partition with more primaries than that uses them all, and
//! bucket properties that are valid for the lower factor are valid in either direction.

use kv_core::bucket::BucketSettings;
use kv_core::ring::change::{Action, Direction, Refusal};

use super::super::buckets;
use super::super::error::Error;
use super::super::records::{ClusterRecord, RingRecord};
use super::super::view::View;
use super::records::ChangeRecord;

/// The field of a [`ChangeRecord`] with the factor that a rollback restores.
const BEFORE: &str = "replication_before";

impl RingRecord {
    /// The most primaries that any partition has or is moving to.
    pub(in super::super) fn longest_list(&self) -> u8 {
        self.slices.iter().map(|slice| slice.owners.len().max(slice.others().len())).max().unwrap_or(0) as u8
    }
}

/// The factor once the running rebalance, if any, has finished in `direction`.
pub(super) fn target(view: &View, direction: Direction) -> u8 {
    let of_change = view.running().and_then(|change| match direction {
        Direction::Forward => change.actions.iter().find_map(Action::as_replication),
        Direction::TurningBack => change.rest.get(BEFORE)?.as_u64()?.try_into().ok(),
    });
    of_change.unwrap_or(view.cluster.replication)
}

/// The staged factor, if it is a change.
fn staged(view: &View) -> Option<u8> {
    let factor = view.staged.record.actions.iter().find_map(Action::as_replication);
    factor.filter(|factor| *factor != target(view, Direction::Forward))
}

/// Adds the staged factor to a new rebalance. Returns the cluster record to commit with it, if that changes.
pub(super) fn begin(view: &View, change: &mut ChangeRecord) -> Result<Option<ClusterRecord>, Error> {
    let Some(replication) = staged(view) else { return Ok(None) };
    check_buckets(view, replication)?;
    change.rest.insert(BEFORE.into(), view.cluster.replication.into());
    Ok((replication < view.cluster.replication).then(|| ClusterRecord { replication, ..view.cluster.clone() }))
}

/// Whether an operator can override a refusal of the staged plan. With a factor above the number of nodes, a quorum
/// might never be met.
pub(super) fn can_be_forced(view: &View, refusal: &Refusal) -> bool {
    refusal.can_be_forced() && !(matches!(refusal, Refusal::FewerOwners { .. }) && staged(view).is_some())
}

/// Fails if a bucket's properties would be invalid with the factor `to`, or would promise less.
pub(super) fn check_buckets(view: &View, to: u8) -> Result<(), Error> {
    let from = target(view, Direction::Forward);
    for (name, bucket) in &view.buckets {
        // With a single replica, every size is a majority by accident.
        let is_weaker =
            || from > 1 && guarantees(bucket, from).into_iter().zip(guarantees(bucket, to)).any(|(was, is)| was && !is);
        let problem = match bucket.n {
            Some(n) if n > to => format!("has n={n}; set n=default, or at most {to},"),
            None if buckets::check(name, bucket, to).is_err() || !bucket.transactions && is_weaker() => format!(
                "has quorums that would be impossible, or lose their majority or overlap, with {to} replicas; set \
                 its r, w, pr and pw to quorum or all instead of numbers, or give it its own n,"
            ),
            _ => continue,
        };
        let reason = format!("bucket '{name}' {problem} before you change the replication factor");
        return Err(Error::Invalid { reason });
    }
    Ok(())
}

/// Whether reads overlap writes, and which sizes are majorities.
fn guarantees(bucket: &BucketSettings, n: u8) -> [bool; 6] {
    let [r, w, pr, pw] = [bucket.r, bucket.w, bucket.pr, bucket.pw].map(|size| u16::from(size.of(n)));
    [r + w, pr + pw, 2 * r, 2 * w, 2 * pr, 2 * pw].map(|sum| sum > n.into())
}
