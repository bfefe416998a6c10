//! The plan that gives a bucket with keys more shards, as the ring has it.

use super::{SHARDS_MAX, Shard, ShardSpec};
use crate::id::Epoch;

const COUNTS_NAMED_MAX: usize = 5;

/// Each new shard, a *child*, copies its keys from one present shard, its *parent*.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resharding {
    /// Identifies the plan.
    pub began: Epoch,
    /// The new number of shards.
    pub count: u16,
    /// How often the parents have been asked to close.
    pub seals: u32,
    pub stage: ReshardStage,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReshardStage {
    /// The parents serve the bucket, or are *sealed* while their phase is `Closing`. These are the children.
    Copying(Vec<ShardSpec>),
    /// The children serve the bucket. These are the parents, which only answer retries.
    Retiring(Vec<ShardSpec>),
    /// The bucket has kept its shards.
    TurnedBack { reason: String, at_ms: u64 },
}

impl Resharding {
    /// The shards that exist besides those that serve the bucket.
    pub fn other_shards(&self) -> &[ShardSpec] {
        match &self.stage {
            ReshardStage::Copying(specs) | ReshardStage::Retiring(specs) => specs,
            ReshardStage::TurnedBack { .. } => &[],
        }
    }

    pub fn is_copying(&self) -> bool {
        matches!(self.stage, ReshardStage::Copying(_))
    }

    pub fn is_running(&self) -> bool {
        !self.other_shards().is_empty()
    }
}

impl Shard {
    /// The shards that have this one's slots once the bucket has `count`. `None` unless that is a higher multiple.
    pub fn children(self, count: u16) -> Option<impl Iterator<Item = Shard>> {
        let factor = Some(count / self.count).filter(|factor| *factor > 1 && count.is_multiple_of(self.count))?;
        Some((self.index * factor..(self.index + 1) * factor).map(move |index| Shard { index, count }))
    }
}

/// The error names the numbers that would work.
pub fn check_growth(from: u16, to: u16) -> Result<(), String> {
    if to > from && to <= SHARDS_MAX && to.is_multiple_of(from) {
        return Ok(());
    }
    let mut counts = Vec::from_iter((2..=SHARDS_MAX / from).map(|factor| (factor * from).to_string()));
    if counts.len() > COUNTS_NAMED_MAX {
        counts.splice(COUNTS_NAMED_MAX - 1..counts.len() - 1, ["...".into()]);
    }
    let rule = match counts.is_empty() {
        true => format!("it has {from} shards, and no multiple of that is at most {SHARDS_MAX}"),
        false => format!("a bucket with keys can only grow to a multiple of its {from}: {}", counts.join(", ")),
    };
    Err(format!("{rule}. For another number, restore a backup with `kv-cli restore --bucket --into`"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::SlotRange;

    #[test]
    fn the_children_of_a_shard_have_exactly_its_slots() {
        for count in 1..=SHARDS_MAX / 2 {
            for new_count in (2 * count..=SHARDS_MAX).step_by(count.into()) {
                let ranges = Vec::from_iter(SlotRange::divide(new_count.into()));
                for (index, slots) in (0..).zip(SlotRange::divide(count.into())) {
                    let children = Vec::from_iter(Shard { index, count }.children(new_count).unwrap());
                    assert_eq!(ranges[usize::from(children[0].index)].first, slots.first);
                    assert_eq!(ranges[usize::from(children[children.len() - 1].index)].last, slots.last);
                }
            }
        }
    }

    #[test]
    fn a_refusal_names_the_multiples() {
        assert_eq!(check_growth(3, 12), Ok(()));
        assert!(check_growth(3, 4).unwrap_err().contains("6, 9, 12, 15, ..., 255."));
        assert!(check_growth(100, 50).unwrap_err().contains(": 200."));
        assert!(check_growth(200, 256).unwrap_err().contains("no multiple"));
    }
}
