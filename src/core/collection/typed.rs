//! The operations of each data type, in terms of tree items.
//!
//! | type | key | value |
//! |---|---|---|
//! | hash | hash of the field, field | insertion number, value |
//! | set | hash of the member, member | |
//! | sorted set | hash of the member, member | score |
//! | its second tree | score, member | |
//! | list | | element |
//!
//! Ordering by hash keeps separators short and gives scans a numeric cursor that changes do not invalidate.

use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::merge::Update;
use super::page::{Item, Reader, put_number};
use super::root::{Collection, Index, Reservation};
use super::tree::Place;
use super::{Contents, Kind, PageResult};

const HASH_BYTES: usize = size_of::<u32>();
const SCORE_BYTES: usize = size_of::<f64>();
/// A range may have more elements than its reader is allowed to load.
const RESERVED_MAX: usize = 1 << 20;
/// Up to this size, a hash is listed in insertion order and a set of integers in numeric order, as in Redis.
pub const ORDERED_LEN_MAX: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Front,
    Back,
}

pub type ScoredMember<'a> = (&'a [u8], f64);

/// An element of a hash, set or sorted set.
#[derive(Clone, Copy)]
pub struct Member<'a>(pub(super) Item<'a>);

impl<'a> Member<'a> {
    /// The field or member.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        name_of(self.0.key)
    }

    /// See [`member_hash`].
    #[inline]
    pub fn hash(self) -> u32 {
        self.0.key.first_chunk().map_or(0, |hash| u32::from_be_bytes(*hash))
    }

    /// In a hash.
    pub fn value(self) -> &'a [u8] {
        split_field(self.0.value).1
    }

    /// In a sorted set.
    pub fn score(self) -> f64 {
        decode_score(self.0.value)
    }
}

#[inline]
pub(super) fn name_of(key: &[u8]) -> &[u8] {
    key.get(HASH_BYTES..).unwrap_or_default()
}

/// The field's value or the member's encoded score within an item's value.
pub(super) fn shown_value(kind: Kind, value: &[u8]) -> &[u8] {
    if kind == Kind::Hash { split_field(value).1 } else { value }
}

/// The sorted keys of a sorted set's second tree, given the items of the first.
pub(super) fn score_keys<'a>(items: impl Iterator<Item = Item<'a>>) -> Vec<Vec<u8>> {
    let mut keys: Vec<_> = items.map(|item| [item.value, name_of(item.key)].concat()).collect();
    keys.sort_unstable();
    keys
}

/// The members of a hash, set or sorted set are stored in the order of this number, and then of their names.
#[inline]
pub fn member_hash(name: &[u8]) -> u32 {
    (xxh3_64(name) >> u32::BITS) as u32
}

pub(super) fn member_key(name: &[u8]) -> Vec<u8> {
    [&member_hash(name).to_be_bytes(), name].concat()
}

pub(super) fn join_field(number: u64, value: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(size_of::<u64>() + value.len());
    put_number(&mut stored, number);
    stored.extend_from_slice(value);
    stored
}

fn split_field(value: &[u8]) -> (u64, &[u8]) {
    let mut reader = Reader(value);
    (reader.number().unwrap_or_default(), reader.0)
}

/// Bytes that sort like the number. Both zeros are equal.
pub(super) fn encode_score(score: f64) -> [u8; SCORE_BYTES] {
    let bits = (score + 0.0).to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}

pub(super) fn decode_score(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk().map_or(1 << 63, |bytes| u64::from_be_bytes(*bytes));
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

fn score_key(score: f64, member: &[u8]) -> Vec<u8> {
    [&encode_score(score)[..], member].concat()
}

/// Hashes, sets and sorted sets.
impl Collection {
    /// Room for up to `count` elements.
    pub(super) fn new_list<T>(&self, count: usize) -> PageResult<Vec<T>> {
        let count = count.min(self.stored_len());
        self.check_listed(count).map(|()| Vec::with_capacity(count.min(RESERVED_MAX)))
    }

    pub fn member<'a>(&'a self, name: &[u8]) -> PageResult<Option<&'a [u8]>> {
        if self.is_hidden(name)? { Ok(None) } else { self.get(Index::Elements, &member_key(name)) }
    }

    /// Returns whether it was present.
    pub fn remove_member(&mut self, name: &[u8]) -> PageResult<bool> {
        let (position, Some(value)) = self.search(Index::Elements, &member_key(name))? else { return Ok(false) };
        if self.kind() == Kind::SortedSet {
            self.remove_score(decode_score(value), name)?;
        } else if self.is_hidden(name)? {
            return Ok(false);
        } else if self.has_expiring_fields() {
            self.set_field_expiry(name, None)?;
        }
        self.remove(Index::Elements, position..position + 1).map(|()| true)
    }

    /// The members at these positions, in the order of [`member_hash`].
    pub fn members(&self, range: Range<usize>) -> PageResult<Vec<Member<'_>>> {
        if self.hidden.len > 0 {
            return self.live_fields(range);
        }
        let mut members = self.new_list(range.len())?;
        self.scan(Index::Elements, range, false, |item| {
            members.push(Member(item));
            Continue(())
        })?;
        Ok(members)
    }

    /// All members, in the order that Redis gives a small collection.
    pub fn all_members(&self) -> PageResult<Vec<Member<'_>>> {
        let mut members = self.members(0..self.len())?;
        let integer = |member: &Member| str::from_utf8(member.name()).ok()?.parse::<i64>().ok();
        match self.kind() {
            _ if members.len() > ORDERED_LEN_MAX => {}
            Kind::Hash => members.sort_unstable_by_key(|member| split_field(member.0.value).0),
            Kind::Set => members.sort_by_cached_key(integer),
            _ => members.sort_unstable_by_key(|member| (member.0.value, member.name())),
        }
        Ok(members)
    }

    /// About `count` members from a cursor, and the next cursor. A scan starts and ends with 0, and returns every
    /// member that exists throughout it exactly once.
    pub fn scan_members(&self, cursor: u64, count: usize) -> PageResult<(Vec<Member<'_>>, u64)> {
        let Ok(cursor) = u32::try_from(cursor) else { return Ok((vec![], 0)) };
        let (start, _) = self.search(Index::Elements, &cursor.to_be_bytes())?;
        let (mut members, mut next) = (self.new_list::<Member>(count)?, 0);
        self.scan(Index::Elements, start..self.stored_len(), false, |item| {
            if members.len() >= count && members.last().is_some_and(|last| last.hash() != Member(item).hash()) {
                next = Member(item).hash().into();
                return Break(());
            }
            members.push(Member(item));
            Continue(())
        })?;
        let mut live = Vec::with_capacity(members.len());
        for member in members {
            live.extend((!self.is_hidden(member.name())?).then_some(member));
        }
        Ok((live, next))
    }

    pub fn field(&self, field: &[u8]) -> PageResult<Option<&[u8]>> {
        Ok(self.member(field)?.map(|value| split_field(value).1))
    }

    /// Returns whether the field is new.
    pub fn set_field(&mut self, field: &[u8], value: &[u8]) -> PageResult<bool> {
        self.write_field(field, value, Update::Assign)
    }

    /// Records that adding `amount` has made the field `sum`.
    pub fn increment_field(&mut self, field: &[u8], amount: i64, sum: i64) -> PageResult<()> {
        self.write_field(field, sum.to_string().as_bytes(), Update::Increment(amount)).map(drop)
    }

    fn write_field(&mut self, field: &[u8], value: &[u8], update: Update) -> PageResult<bool> {
        self.remove_if_hidden(field)?;
        let key = member_key(field);
        let old = self.get(Index::Elements, &key)?.map(split_field);
        // It still counts as a write, but changes no page.
        if !self.is_mergeable() && old.is_some_and(|(_, old)| old == value) {
            self.is_modified = true;
            return Ok(false);
        }
        let number = old.map(|(number, _)| number);
        self.serial = self.serial.wrapping_add(number.is_none().into());
        let stored = join_field(number.unwrap_or(self.serial), value);
        self.put_member(&key, &stored, update).map(|()| number.is_none())
    }

    /// Adds to a set. Returns whether the member is new.
    pub fn add_member(&mut self, member: &[u8]) -> PageResult<bool> {
        let key = member_key(member);
        let is_new = self.get(Index::Elements, &key)?.is_none();
        // Adding a member again must still win over a concurrent removal.
        if is_new || self.is_mergeable() {
            self.put_member(&key, &[], Update::Assign)?;
        }
        Ok(is_new)
    }
}

/// Sorted sets.
impl Collection {
    pub fn score(&self, member: &[u8]) -> PageResult<Option<f64>> {
        Ok(self.member(member)?.map(decode_score))
    }

    /// `score` must not be NaN.
    pub fn set_score(&mut self, member: &[u8], score: f64) -> PageResult<()> {
        self.write_score(member, score, Update::Assign)
    }

    /// Like [`Collection::set_score`], for a score that results from an increment.
    pub fn increment_score(&mut self, member: &[u8], sum: f64) -> PageResult<()> {
        self.write_score(member, sum, Update::IncrementScore)
    }

    fn write_score(&mut self, member: &[u8], score: f64, update: Update) -> PageResult<()> {
        let key = member_key(member);
        let old = self.get(Index::Elements, &key)?.map(decode_score);
        if old != Some(score) || self.is_mergeable() {
            self.put_member(&key, &encode_score(score), update)?;
        }
        match old {
            Some(old) if old == score => return Ok(()),
            Some(old) => self.remove_score(old, member)?,
            None => {}
        }
        self.put(Index::Second, Place::Sorted, &score_key(score, member), &[])
    }

    fn remove_score(&mut self, score: f64, member: &[u8]) -> PageResult<()> {
        self.remove_key(Index::Second, &score_key(score, member))
    }

    /// The number of members that sort before this score and member.
    pub fn rank_of(&self, score: f64, member: &[u8]) -> PageResult<usize> {
        Ok(self.search(Index::Second, &score_key(score, member))?.0)
    }

    /// The number of members with a score of at most `score`.
    pub fn rank_after(&self, score: f64) -> PageResult<usize> {
        let next = u64::from_be_bytes(encode_score(score)).saturating_add(1);
        Ok(self.search(Index::Second, &next.to_be_bytes())?.0)
    }

    pub fn by_rank(&self, ranks: Range<usize>, is_reverse: bool) -> PageResult<Vec<ScoredMember<'_>>> {
        let mut members = self.new_list(ranks.len())?;
        self.scan(Index::Second, ranks, is_reverse, |Item { key, .. }| {
            members.push((key.get(SCORE_BYTES..).unwrap_or_default(), decode_score(key)));
            Continue(())
        })?;
        Ok(members)
    }

    /// Visits the members that it removes or those that it keeps, whichever are fewer. A mergeable set has to account
    /// for each removed member.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) -> PageResult<()> {
        if ranks.len() > self.len() / 2 && !self.is_mergeable() {
            let kept = [self.by_rank(0..ranks.start, false)?, self.by_rank(ranks.end..self.len(), false)?];
            let items = kept.into_iter().flatten().map(|(member, score)| (member_key(member), encode_score(score)));
            let mut items = Vec::from_iter(items);
            items.sort_unstable();
            self.replace_tree(Index::Elements, items.iter().map(|(key, value)| Item { key, value }));
            return self.remove(Index::Second, ranks);
        }
        let keys: Vec<_> = self.by_rank(ranks.clone(), false)?.iter().map(|(member, _)| member_key(member)).collect();
        for key in keys {
            if let (position, Some(_)) = self.search(Index::Elements, &key)? {
                self.remove(Index::Elements, position..position + 1)?;
            }
        }
        self.remove(Index::Second, ranks)
    }
}

/// Lists. Positions must be within the list.
impl Collection {
    pub fn scan_list<'a>(
        &'a self,
        range: Range<usize>,
        from: End,
        mut visit: impl FnMut(&'a [u8]) -> ControlFlow<()>,
    ) -> PageResult<()> {
        self.scan(Index::Elements, range, from == End::Back, |item| visit(item.value))
    }

    pub fn elements(&self, range: Range<usize>, from: End) -> PageResult<Vec<Bytes>> {
        let mut elements = self.new_list(range.len())?;
        self.scan_list(range, from, |element| {
            elements.push(element);
            Continue(())
        })?;
        // One allocation is cheaper than one for each element.
        let mut copy = Bytes::from(elements.concat());
        Ok(elements.iter().map(|element| copy.split_to(element.len())).collect())
    }

    pub fn insert(&mut self, position: usize, element: &[u8]) -> PageResult<()> {
        self.put(Index::Elements, Place::Before(position), &[], element)
    }

    pub fn replace(&mut self, position: usize, element: &[u8]) -> PageResult<()> {
        self.put(Index::Elements, Place::At(position), &[], element)
    }

    pub fn remove_elements(&mut self, range: Range<usize>) -> PageResult<()> {
        self.remove(Index::Elements, range)
    }

    pub fn push(&mut self, end: End, element: &[u8]) -> PageResult<()> {
        self.insert(if end == End::Front { 0 } else { self.len() }, element)
    }

    /// Removes up to `count` elements and returns them, outermost first.
    pub fn pop(&mut self, end: End, count: usize) -> PageResult<Vec<Bytes>> {
        let range = self.outermost(end, count);
        let elements = self.elements(range.clone(), end)?;
        self.remove_elements(range).map(|()| elements)
    }

    /// The positions or ranks of up to `count` elements at one end.
    pub fn outermost(&self, end: End, count: usize) -> Range<usize> {
        let (len, count) = (self.len(), count.min(self.len()));
        if end == End::Front { 0..count } else { len - count..len }
    }
}

/// Bulk loading.
impl Collection {
    /// Of repeated fields or members, the last one counts.
    pub fn from_contents(contents: &Contents) -> Collection {
        let mut collection = Collection::new(contents.kind().into());
        let mut items: Vec<(Vec<u8>, Vec<u8>)> = match contents {
            Contents::List(elements) => {
                collection.replace_tree(Index::Elements, elements.iter().map(|value| Item { key: &[], value }));
                return collection;
            }
            Contents::Hash(fields) => {
                collection.serial = fields.len() as u64;
                (1..)
                    .zip(fields)
                    .map(|(number, (field, value))| (member_key(field), join_field(number, value)))
                    .collect()
            }
            Contents::Set(members) => members.iter().map(|member| (member_key(member), vec![])).collect(),
            Contents::SortedSet(members) => {
                members.iter().map(|(member, score)| (member_key(member), encode_score(*score).into())).collect()
            }
        };
        items.reverse();
        items.sort_by(|left, right| left.0.cmp(&right.0));
        items.dedup_by(|later, earlier| later.0 == earlier.0);
        collection.replace_tree(Index::Elements, items.iter().map(|(key, value)| Item { key, value }));
        if collection.kind() == Kind::SortedSet {
            let keys = score_keys(items.iter().map(|(key, value)| Item { key, value }));
            collection.replace_tree(Index::Second, keys.iter().map(|key| Item { key, value: &[] }));
        }
        collection
    }
}

/// Moves out of lists and sets.
impl Collection {
    /// The caller has removed the element.
    pub fn reserve(&mut self, reservation: Reservation) {
        self.is_modified = true;
        self.reservations.push(reservation);
    }

    pub fn take_reservation(&mut self, id: u64) -> Option<Reservation> {
        let index = self.reservations.iter().position(|reservation| reservation.id == id)?;
        self.is_modified = true;
        Some(self.reservations.remove(index))
    }

    /// Makes a reserved element visible again.
    pub fn put_back(&mut self, Reservation { end, element, .. }: &Reservation) -> PageResult<()> {
        if self.kind() == Kind::List { self.push(*end, element) } else { self.add_member(element).map(drop) }
    }

    pub fn has_overdue(&self, now_ms: u64) -> bool {
        self.reservations.iter().any(|reservation| reservation.deadline_ms <= now_ms)
    }

    /// Puts back the elements whose moves were not confirmed by `now_ms`, in their original order.
    pub fn put_back_overdue(&mut self, now_ms: u64) -> PageResult<()> {
        let overdue: Vec<_> = self.reservations.extract_if(.., |reserved| reserved.deadline_ms <= now_ms).collect();
        overdue.iter().rev().try_for_each(|reservation| self.put_back(reservation))
    }
}
