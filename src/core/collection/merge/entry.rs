//! The entries of one element, and the value that they add up to.

use bytes::Bytes;

use super::Stamp;
use crate::collection::page::{Reader, put_number, put_string};
use crate::collection::typed::{decode_score, encode_score};
use crate::collection::{PageError, PageResult};

/// Entries are immutable, and sort from oldest to newest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Entry {
    pub stamp: Stamp,
    pub effect: Effect,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Effect {
    /// A field's value, a member's encoded score, or nothing for a member of a set.
    Assign(Bytes),
    /// The sum of the actor's increments. It may leave the range of the counter, if other actors count the other way.
    Total(i128),
    /// The sum of the actor's increments of a score, as the bits of the scores without and with them. Storing their
    /// difference would round differently than Redis does.
    ScoreTotal { from: u64, to: u64 },
    /// The member is being moved to another key.
    Reserve { id: u64, deadline_ms: u64 },
}

/// What a command does to an element.
#[derive(Clone, Copy)]
pub(in crate::collection) enum Update {
    Assign,
    Increment(i64),
    IncrementScore,
}

impl Update {
    /// The entries after a write that gives the element the value `new`.
    pub(super) fn apply(self, mut entries: Vec<Entry>, stamp: Stamp, new: &[u8]) -> Vec<Entry> {
        let is_own_total =
            |entry: &mut Entry| entry.stamp.dot.actor == stamp.dot.actor && !matches!(entry.effect, Effect::Assign(_));
        let own = entries.extract_if(.., is_own_total).last().map(|entry| entry.effect);
        let effect = match self {
            Update::Assign => {
                entries.clear();
                Effect::Assign(Bytes::copy_from_slice(new))
            }
            Update::Increment(amount) => {
                let before = if let Some(Effect::Total(total)) = own { total } else { 0 };
                Effect::Total(before.saturating_add(amount.into()))
            }
            Update::IncrementScore => {
                Effect::ScoreTotal { from: score(&entries).to_bits(), to: decode_score(new).to_bits() }
            }
        };
        entries.push(Entry { stamp, effect });
        entries
    }
}

fn newest_assignment(entries: &[Entry]) -> Option<&Bytes> {
    entries.iter().rev().find_map(|entry| if let Effect::Assign(value) = &entry.effect { Some(value) } else { None })
}

/// The newest assignment plus all totals. An assignment that is not an integer hides the totals.
pub(super) fn text(entries: &[Entry]) -> Bytes {
    let assigned = newest_assignment(entries);
    let total = |entry: &Entry| if let Effect::Total(total) = entry.effect { Some(total) } else { None };
    let sum = entries.iter().filter_map(total).reduce(i128::saturating_add);
    let base = || assigned.map_or(Some(0), |text| integer(text));
    let sum = sum.and_then(|sum| Some(sum.saturating_add(base()?.into())));
    sum.map_or_else(|| assigned.cloned().unwrap_or_default(), |sum| sum.to_string().into())
}

pub(super) fn integer(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse::<i64>().ok().filter(|number| number.to_string().as_bytes() == text)
}

/// Like [`text`], for a sorted set.
pub(super) fn encoded_score(entries: &[Entry]) -> Bytes {
    Bytes::copy_from_slice(&encode_score(score(entries)))
}

fn score(entries: &[Entry]) -> f64 {
    let assigned = newest_assignment(entries).map_or(0.0, |score| decode_score(score));
    entries.iter().fold(assigned, |score, entry| {
        let Effect::ScoreTotal { from, to } = entry.effect else { return score };
        let (from, to) = (f64::from_bits(from), f64::from_bits(to));
        let sum = score + (to - from);
        if score == from || sum.is_nan() { to } else { sum }
    })
}

impl Effect {
    /// An assignment of `shown`, the element's value, does not repeat it.
    pub fn write(&self, shown: Option<&[u8]>, out: &mut Vec<u8>) {
        let mut numbers = |tag, numbers: [u64; 2]| {
            out.push(tag);
            numbers.into_iter().for_each(|number| put_number(out, number));
        };
        match *self {
            Effect::Assign(ref value) if shown == Some(value) => out.push(0),
            Effect::Assign(ref value) => {
                out.push(1);
                put_string(out, value);
            }
            Effect::Total(total) => {
                let zigzag = (total << 1 ^ total >> 127).cast_unsigned();
                numbers(2, [zigzag as u64, (zigzag >> 64) as u64]);
            }
            // Round scores end in zero bytes, which this order makes short.
            Effect::ScoreTotal { from, to } => numbers(3, [from.swap_bytes(), to.swap_bytes()]),
            Effect::Reserve { id, deadline_ms } => numbers(4, [id, deadline_ms]),
        }
    }

    pub fn read(from: &mut Reader, shown: &[u8]) -> PageResult<Effect> {
        Ok(match from.byte()? {
            0 => Effect::Assign(Bytes::copy_from_slice(shown)),
            1 => Effect::Assign(Bytes::copy_from_slice(from.string()?)),
            2 => {
                let zigzag = u128::from(from.number()?) | u128::from(from.number()?) << 64;
                Effect::Total((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
            }
            3 => match [from.number()?.swap_bytes(), from.number()?.swap_bytes()] {
                scores if scores.iter().any(|bits| f64::from_bits(*bits).is_nan()) => return Err(PageError::Corrupt),
                [from, to] => Effect::ScoreTotal { from, to },
            },
            4 => Effect::Reserve { id: from.number()?, deadline_ms: from.number()? },
            _ => return Err(PageError::Corrupt),
        })
    }
}
