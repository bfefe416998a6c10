//! Items that are still stored although no command sees them: the expired fields of a hash, and the pending entries of
//! a deleted consumer. There can be too many for one command, so they are removed a few at a time.

use std::ops::Range;

use super::root::{EXPIRING_HASH, PAGED, Parts};
use super::{Collection, Kind, PageResult, field_expiry, stream};
use crate::allowance;

/// The work units of counting the visible items before a position.
const PROBE_COST: usize = 64;

/// When a stored collection has, or will first have, garbage to remove.
pub fn garbage_due_ms(value: &[u8]) -> Option<u64> {
    let summary = || Parts::of(value).ok().map(|parts| parts.summary);
    match value.first()? & !PAGED {
        EXPIRING_HASH => field_expiry::first_expiry_ms(summary()?),
        code if code == Kind::Stream as u8 => stream::cleanup_due_ms(summary()?),
        _ => None,
    }
}

impl Collection {
    pub fn has_garbage(&self, now_ms: u64) -> bool {
        self.has_expired_fields(now_ms) || self.has_deleted_consumers()
    }

    /// Removes up to `count_max` fields or pending entries. Expired fields must not be hidden.
    pub fn remove_garbage(&mut self, now_ms: u64, count_max: usize) -> PageResult<()> {
        if self.has_deleted_consumers() {
            self.clean_up_consumer(count_max)
        } else {
            self.remove_expired_fields(now_ms, count_max)
        }
    }
}

/// Finds visible items by bisection, without visiting the hidden ones between them.
///
/// `rank` counts the visible items before a position. Returns the runs of `positions` that have the `wanted` ranks.
pub(super) fn visible_runs(
    positions: Range<usize>,
    wanted: Range<usize>,
    rank: impl Fn(usize) -> PageResult<usize>,
) -> PageResult<Vec<Range<usize>>> {
    let (mut parts, mut runs) = (vec![(rank(positions.start)?..rank(positions.end)?, positions)], vec![]);
    while let Some((ranks, positions)) = parts.pop() {
        let found = ranks.start.max(wanted.start)..ranks.end.min(wanted.end);
        if found.is_empty() {
            continue;
        }
        if ranks.len() >= positions.len() {
            let start = positions.start + (found.start - ranks.start);
            runs.push(start..start + found.len());
            continue;
        }
        allowance::spend(PROBE_COST)?;
        let middle = positions.start.midpoint(positions.end);
        let middle_rank = rank(middle)?;
        parts.push((middle_rank..ranks.end, middle..positions.end));
        parts.push((ranks.start..middle_rank, positions.start..middle));
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::collection::stream::StreamId;
    use crate::collection::{AnyContents, End};

    fn random(step: u64, limit: u64) -> u64 {
        xxh3_64(&(step << 32 | limit).to_le_bytes()) % limit
    }

    #[test]
    fn hidden_fields_behave_like_removed_ones() {
        let mut hashes = [Kind::Hash; 2].map(Collection::new);
        for now_ms in 1..1000 {
            let (field, action) = (format!("{:099}", random(now_ms, 150)).into_bytes(), random(now_ms, 50));
            hashes[0].remove_garbage(now_ms, usize::MAX).unwrap();
            hashes[1].remove_garbage(now_ms, usize::from(now_ms % 9 == 0)).unwrap();
            let [removed, hidden] = hashes.each_mut().map(|hash| {
                hash.hide_expired_fields(now_ms).unwrap();
                let existed = hash.field(&field).unwrap().is_some();
                let reply = if action < 9 { hash.remove_member(&field) } else { hash.set_field(&field, b"v") };
                if action > 15 {
                    hash.set_field_expiry(&field, Some(now_ms + action)).unwrap();
                }
                let picked = Vec::from_iter((0..hash.len()).flat_map(|at| hash.members(at..at + 1).unwrap()));
                let names = [picked, hash.scan_members(0, 999).unwrap().0]
                    .map(|members| BTreeSet::from_iter(members.iter().map(|member| member.name().to_vec())));
                let seen = (existed, reply, names, AnyContents::of(hash, 0).unwrap());
                hash.unhide_expired_fields();
                seen
            });
            assert_eq!(removed, hidden, "at {now_ms}");
        }
    }

    #[test]
    fn the_entries_of_a_marked_consumer_behave_like_removed_ones() {
        let [removed, marked] = [None, Some(1)].map(|cleanup_ms| {
            let (mut stream, mut seen) = (Collection::new(Kind::Stream), vec![]);
            let group = stream.create_group(&"g".into(), StreamId::MIN, None).unwrap();
            for step in 1..=6000 {
                let (id, name) = (StreamId(random(step, 3000), 0), Bytes::from(random(step, 2).to_string()));
                let (consumer, _) = stream.touch_consumer(&group, &name, 1).unwrap();
                if step % 1500 == 0 {
                    stream.discard_consumer(&group, &consumer, 0).unwrap();
                    while cleanup_ms.is_none() && stream.has_garbage(0) {
                        stream.remove_garbage(0, usize::MAX).unwrap();
                    }
                    assert_eq!(garbage_due_ms(&stream.encode()), cleanup_ms);
                } else if step % 20 == 0 {
                    let listed = [End::Front, End::Back].map(|end| {
                        let found = stream.pending(&group, None, id..=StreamId(id.0 + 99, 0), end, 9).unwrap();
                        Vec::from_iter(found.into_iter().map(|pending| (pending.id, pending.consumer)))
                    });
                    let is_found = stream.find_pending(&group, id).unwrap().is_some();
                    seen.push((listed, is_found, stream.remove_pending(&group, id), stream.pending_len(&group, None)));
                    stream.remove_garbage(0, 1).unwrap();
                } else {
                    stream.set_pending(&group, &consumer.delivery(id, 1, 1)).unwrap();
                }
            }
            while stream.has_garbage(0) {
                stream.remove_garbage(0, 50).unwrap();
            }
            (seen, stream.bytes())
        });
        assert_eq!(removed, marked);
    }
}
