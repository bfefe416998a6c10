//! Attached pages: applying them to a replica's stored tree, and collecting all of them for another replica.
//!
//! A patch names no base version. It applies to any stored tree that contains the pages which it refers to and does not
//! carry, and [`plan`] verifies exactly that.

mod segment;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
pub use segment::{PageCursor, Segment};

pub use super::page::PageId;
use super::page::{self, Leaf, Reader, Reference, put_number, put_string};
use super::root::Parts;
use super::tree::Load;
use super::{PageError, PageResult, PageSource};
use crate::key::Key;
use crate::mutant;
use crate::value::page_diff::PageLink;

/// Roughly the children of two branch pages.
const SHARED_PAGES_USUAL: usize = 128;

/// The pages that a value carries, by slot.
pub struct Attachments(pub(super) BTreeMap<u64, Bytes>);

impl Attachments {
    pub fn of(value: &Bytes) -> PageResult<Attachments> {
        let (mut reader, mut pages) = (Reader(Parts::of(value)?.attachments), BTreeMap::new());
        while !reader.is_empty() {
            pages.insert(reader.number()?, value.slice_ref(reader.string()?));
        }
        Ok(Attachments(pages))
    }
}

impl PageSource for Attachments {
    fn page(&self, _: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        Ok(self.0.get(&slot).cloned())
    }
}

/// The value without attached pages.
pub fn root_of(value: &Bytes) -> Bytes {
    value.slice(..value.len() - Parts::of(value).map_or(0, |parts| parts.attachments.len()))
}

/// Roughly the size of the value with all pages attached.
pub fn whole_bytes(value: &[u8]) -> usize {
    let mut bytes = 0;
    let _ = walk(value, |reference, _| {
        bytes += reference.bytes;
        Ok(None)
    });
    value.len() + bytes
}

/// The storage changes that replace one tree with another.
#[derive(Default, Debug)]
pub struct Plan {
    pub puts: Vec<(u64, Bytes)>,
    pub removals: Vec<u64>,
    /// The size of the leaves that are overwritten or removed.
    pub replaced_bytes: usize,
    /// Part of the old tree is unreadable, so `removals` may lack slots.
    pub is_incomplete: bool,
}

/// Plans to replace the stored value `old` with `new`. `None` stands for a value without pages. Reads only the branch
/// pages that the two do not share.
///
/// # Errors
/// [`PageError::Missing`] if `new` refers to a page that neither it nor `old` has.
pub fn plan(old: Option<&Bytes>, new: Option<&Bytes>, load: Load) -> PageResult<Plan> {
    plan_except(old, new, &BTreeSet::new(), load)
}

/// Like [`plan`], but leaves it to the caller to delete these [removed branches](super::Collection::removed_branches).
pub fn plan_except(
    old: Option<&Bytes>,
    new: Option<&Bytes>,
    branches: &BTreeSet<PageId>,
    load: Load,
) -> PageResult<Plan> {
    let (mut plan, mut shared) = (Plan::default(), Vec::with_capacity(SHARED_PAGES_USUAL));
    if let Some(new) = new {
        let Attachments(attached) = Attachments::of(new)?;
        let (slots, mut pages): (Vec<_>, Vec<_>) = attached.into_iter().map(|(slot, page)| (slot, Some(page))).unzip();
        plan.puts.reserve(slots.len());
        // A Bloom filter, because most references are to pages that are not attached.
        let mut may_be_attached = [false; 256];
        slots.iter().for_each(|slot| may_be_attached[usize::from(*slot as u8)] = true);
        walk(new, |Reference { id, .. }, _| {
            let index = may_be_attached[usize::from(id.slot as u8)].then(|| slots.binary_search(&id.slot).ok());
            let Some(page) = index.flatten().and_then(|index| pages[index].take()) else {
                shared.push(*id);
                return Ok(None);
            };
            let page = id.verify(Some(page)).map_err(|_| PageError::Corrupt)?;
            plan.puts.push((id.slot, page.clone()));
            Ok(Some(page))
        })?;
    }
    plan.puts.sort_unstable_by_key(|(slot, _)| *slot);
    let mut found = 0;
    if let Some(old) = old {
        let walked = walk(old, |Reference { id, bytes, .. }, is_leaf| {
            // No operation reorders pages, so both walks meet the shared ones in the same order.
            if shared.get(found) == Some(id) {
                found += 1;
                return Ok(None);
            }
            if branches.contains(id) {
                return Ok(None);
            }
            if plan.puts.binary_search_by_key(&id.slot, |(slot, _)| *slot).is_err() {
                plan.removals.push(id.slot);
            }
            plan.replaced_bytes += if is_leaf { *bytes } else { 0 };
            if is_leaf { Ok(None) } else { id.verify(load(id.slot)?).map(Some) }
        });
        plan.is_incomplete = walked.is_err();
    }
    if found != shared.len() && !mutant!(PatchWrongBase) {
        return Err(PageError::Missing);
    }
    Ok(plan)
}

/// The pages that a branch page refers to, each with whether it is a leaf.
pub fn children(branch: &[u8]) -> PageResult<Vec<(PageId, bool)>> {
    let mut children = vec![];
    descend(branch, None, &mut |reference, is_leaf| {
        children.push((reference.id, is_leaf));
        Ok(None)
    })?;
    Ok(children)
}

pub(crate) fn root_links(value: &[u8]) -> PageResult<Vec<PageLink>> {
    let trees = Parts::of(value)?.trees.into_iter().map(links);
    Ok(trees.collect::<PageResult<Vec<_>>>()?.concat())
}

/// Verifies the content of a slot, and returns it with its links.
pub(crate) fn open_page(link: PageLink, found: Option<Bytes>) -> PageResult<(Bytes, Vec<PageLink>)> {
    let page = PageId { slot: link.slot, hash: link.hash }.verify(found)?;
    let links = links(&page)?;
    Ok((page, links))
}

fn links(page: &[u8]) -> PageResult<Vec<PageLink>> {
    let height = page::open(page)?.0.saturating_sub(1);
    Ok(children(page)?.into_iter().map(|(PageId { slot, hash }, _)| PageLink { height, slot, hash }).collect())
}

/// The value with all pages attached.
pub fn attach_all(value: &Bytes, load: Load) -> PageResult<Bytes> {
    let (mut whole, mut leaves) = (root_of(value).to_vec(), vec![]);
    let mut attach = |id: PageId| {
        let page = id.verify(load(id.slot)?)?;
        put_number(&mut whole, id.slot);
        put_string(&mut whole, &page);
        Ok(page)
    };
    // Branches first: a later version has overwritten one of them, so an outdated root fails early.
    walk(value, |Reference { id, .. }, is_leaf| {
        leaves.extend(is_leaf.then_some(*id));
        (!is_leaf).then(|| attach(*id)).transpose()
    })?;
    leaves.into_iter().try_for_each(|id| attach(id).map(drop))?;
    Ok(whole.into())
}

/// Calls `visit` with each reference in the roots of `value`, and with whether it refers to a leaf. Descends into the
/// pages that `visit` returns.
pub(super) fn walk(
    value: &[u8],
    mut visit: impl FnMut(&Reference, bool) -> PageResult<Option<Bytes>>,
) -> PageResult<()> {
    Parts::of(value)?.trees.into_iter().try_for_each(|root| descend(root, None, &mut visit))
}

/// The leaves of the element tree, in order. `load` returns `None` to skip a page and all below it.
pub(super) fn element_leaves(
    value: &Bytes,
    mut load: impl FnMut(&Reference) -> PageResult<Option<Bytes>>,
) -> PageResult<Vec<Leaf>> {
    let root = Parts::of(value)?.trees[0];
    let mut leaves = Vec::from_iter((page::open(root)?.0 == 0).then(|| value.slice_ref(root)));
    descend(root, None, &mut |reference, is_leaf| {
        Ok(load(reference)?.inspect(|page| leaves.extend(is_leaf.then(|| page.clone()))))
    })?;
    leaves.into_iter().map(|page| Leaf::decode(page.slice(1..))).collect()
}

fn descend(
    page: &[u8],
    parent_height: Option<u8>,
    visit: &mut impl FnMut(&Reference, bool) -> PageResult<Option<Bytes>>,
) -> PageResult<()> {
    let (height, mut reader) = page::open(page)?;
    if parent_height.is_some_and(|parent| parent != height + 1) {
        return Err(PageError::Corrupt);
    }
    while height > 0 && !reader.is_empty() {
        if let Some(child) = visit(&Reference::read(&mut reader)?, height == 1)? {
            descend(&child, Some(height), visit)?;
        }
    }
    Ok(())
}
