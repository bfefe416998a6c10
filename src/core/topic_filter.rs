//! A summary of a node's subscriptions, with which a publisher skips the nodes that have no receiver for a message.
//!
//! A channel hashes to a slot, and so does the literal prefix of a pattern. A filter is a set of slots, so it has false
//! positives but no false negatives.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub type Slot = u32;

const CHANNEL_SLOTS: u32 = 1 << 17;
const PREFIX_SLOTS: u32 = 1 << 14;
/// A pattern's prefix is cut to one of these lengths.
const PREFIX_LENGTHS: [usize; 9] = [0, 1, 2, 4, 8, 12, 16, 24, 32];

pub fn channel_slot(channel: &[u8]) -> Slot {
    xxh3_64(channel) as u32 % CHANNEL_SLOTS
}

pub fn prefix_slot(prefix: &[u8]) -> Slot {
    let length = PREFIX_LENGTHS.into_iter().rfind(|length| *length <= prefix.len()).unwrap_or(0);
    CHANNEL_SLOTS + xxh3_64(&prefix[..length]) as u32 % PREFIX_SLOTS
}

/// The slots of all subscriptions that a channel could match.
#[derive(Clone, Copy, Debug)]
pub struct ChannelSlots {
    channel: Slot,
    prefixes: [Slot; PREFIX_LENGTHS.len()],
}

impl ChannelSlots {
    pub fn of(channel: &[u8]) -> ChannelSlots {
        let prefixes = PREFIX_LENGTHS.map(|length| prefix_slot(&channel[..length.min(channel.len())]));
        ChannelSlots { channel: channel_slot(channel), prefixes }
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct FilterUpdate {
    /// Whether it replaces the filter.
    pub is_whole: bool,
    pub added: Vec<Slot>,
    pub removed: Vec<Slot>,
}

/// Takes at most 18 KiB.
#[derive(Default)]
pub struct TopicFilter {
    bits: Vec<u64>,
    /// The numbers of channel slots and of prefix slots that are set.
    counts: [u32; 2],
}

impl TopicFilter {
    pub fn apply(&mut self, update: &FilterUpdate) {
        if update.is_whole {
            *self = TopicFilter::default();
        }
        update.added.iter().for_each(|slot| self.set(*slot, true));
        update.removed.iter().for_each(|slot| self.set(*slot, false));
    }

    pub fn is_empty(&self) -> bool {
        self.counts == [0, 0]
    }

    pub fn may_match(&self, slots: &ChannelSlots) -> bool {
        self.has(slots.channel) || self.counts[1] > 0 && slots.prefixes.iter().any(|slot| self.has(*slot))
    }

    fn has(&self, slot: Slot) -> bool {
        self.bits.get(slot as usize / 64).is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    fn set(&mut self, slot: Slot, is_set: bool) {
        if slot < CHANNEL_SLOTS + PREFIX_SLOTS && self.has(slot) != is_set {
            self.bits.resize((CHANNEL_SLOTS + PREFIX_SLOTS) as usize / 64, 0);
            self.bits[slot as usize / 64] ^= 1 << (slot % 64);
            let count = &mut self.counts[usize::from(slot >= CHANNEL_SLOTS)];
            *count = if is_set { *count + 1 } else { *count - 1 };
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_channel_matches_itself_and_every_prefix_until_that_is_removed(channel in ".{0,40}") {
            let (channel, mut filter) = (channel.as_bytes(), TopicFilter::default());
            let prefixes = (0..=channel.len()).map(|length| prefix_slot(&channel[..length]));
            for slot in prefixes.chain([channel_slot(channel)]) {
                filter.apply(&FilterUpdate { added: vec![slot, slot, Slot::MAX], ..FilterUpdate::default() });
                prop_assert!(filter.may_match(&ChannelSlots::of(channel)) && !filter.is_empty());
                filter.apply(&FilterUpdate { removed: vec![slot], ..FilterUpdate::default() });
                prop_assert!(!filter.may_match(&ChannelSlots::of(channel)) && filter.is_empty());
            }
        }
    }
}
