//! Redis Cluster's hash slots.

use std::fmt;

use serde::{Deserialize, Serialize};

pub const SLOTS: u16 = 16384;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotRange {
    pub first: u16,
    pub last: u16,
}

impl SlotRange {
    pub const ALL: SlotRange = SlotRange { first: 0, last: SLOTS - 1 };

    /// Divides all slots evenly.
    pub fn divide(count: usize) -> impl Iterator<Item = SlotRange> {
        let start = move |index: usize| (index * usize::from(SLOTS) / count) as u16;
        (0..count).map(move |index| SlotRange { first: start(index), last: start(index + 1) - 1 })
    }

    /// Whether the ranges have each slot once, in order.
    pub fn are_complete(mut ranges: impl Iterator<Item = SlotRange>) -> bool {
        let extend = |next, SlotRange { first, last }| last.checked_add(1).filter(|_| first == next && first <= last);
        ranges.try_fold(0, extend) == Some(SLOTS)
    }

    pub fn contains(self, slot: u16) -> bool {
        (self.first..=self.last).contains(&slot)
    }
}

impl fmt::Display for SlotRange {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

pub fn hash_slot(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS
}

fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]).filter(|tag| !tag.is_empty())
}

/// CRC-16/XMODEM, whose polynomial is x^16 + x^12 + x^5 + 1.
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, byte| {
        let high = (crc >> 8) ^ u16::from(*byte);
        let quotient = high ^ (high >> 4);
        (crc << 8) ^ (quotient << 12) ^ (quotient << 5) ^ quotient
    })
}
