//! Finds the pages of another replica's collection that the local one lacks.
//!
//! A page's hash covers all pages below it, so the search descends only into the pages that differ. After one missed
//! write, those are the pages that the write changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::page::{self, PageId, Reference, put_number, put_string};
use super::patch::{self, walk};
use super::tree::Load;
use super::{PageError, PageResult, paged_value};
use crate::version::Object;

/// A collection of up to this size travels whole, which saves several round trips.
const WHOLE_BYTES_MAX: usize = 16 << 10;
/// The usual size of a branch page. Its parent does not record it.
const BRANCH_BYTES: usize = 1024;

/// Whether a collection is too large to travel whole.
pub fn is_large(value: &[u8]) -> bool {
    patch::whole_bytes(value) > WHOLE_BYTES_MAX
}

/// Whether an encoded object has a collection that is too large to travel whole.
pub fn has_large_collection(encoded: &Bytes) -> bool {
    Object::decode(encoded).is_ok_and(|object| paged_value(&object).is_some_and(|value| is_large(value)))
}

/// Whether an encoded object has a collection with pages, none of which is attached.
pub fn lacks_pages(encoded: &Bytes) -> bool {
    let is_root = |value: &Bytes| patch::root_of(value).len() == value.len();
    Object::decode(encoded).is_ok_and(|object| paged_value(&object).is_some_and(is_root))
}

pub struct PageDiff {
    theirs: Bytes,
    local: BTreeSet<PageId>,
    /// The pages to request, each with its expected size.
    wanted: VecDeque<(PageId, usize)>,
    received: BTreeMap<u64, Bytes>,
}

impl PageDiff {
    /// Compares two roots. Reads the branch pages of `ours`; if one is unreadable, no local page is used.
    pub fn new(ours: Option<&Bytes>, theirs: Bytes, load: Load) -> PageResult<PageDiff> {
        let mut local = BTreeSet::new();
        let visit = |Reference { id, .. }: &Reference, is_leaf: bool| {
            local.insert(*id);
            (!is_leaf).then(|| id.verify(load(id.slot)?)).transpose()
        };
        if ours.is_some_and(|ours| walk(ours, visit).is_err()) {
            local.clear();
        }
        let mut diff = PageDiff { theirs: theirs.clone(), local, wanted: VecDeque::new(), received: BTreeMap::new() };
        walk(&theirs, |reference, is_leaf| {
            diff.want(reference, is_leaf);
            Ok(None)
        })?;
        Ok(diff)
    }

    fn want(&mut self, reference: &Reference, is_leaf: bool) {
        if !self.local.contains(&reference.id) {
            self.wanted.push_back((reference.id, if is_leaf { reference.bytes } else { BRANCH_BYTES }));
        }
    }

    /// The slots and hashes of about `bytes_max` of pages. Once it is empty with no request outstanding, all have
    /// arrived.
    pub fn next_request(&mut self, bytes_max: usize) -> Vec<(u64, u64)> {
        let (mut request, mut total) = (vec![], 0);
        while let Some((id, bytes)) = self.wanted.pop_front_if(|_| total < bytes_max) {
            request.push((id.slot, id.hash));
            total += bytes;
        }
        request
    }

    /// Takes the first pages of a request, at least one. The others are requested again.
    pub fn on_pages(&mut self, request: Vec<(u64, u64)>, pages: Vec<Bytes>) -> PageResult<()> {
        if pages.is_empty() {
            return Err(PageError::Missing);
        }
        let mut ids = request.into_iter().map(|(slot, hash)| PageId { slot, hash });
        for (page, id) in pages.into_iter().zip(&mut ids) {
            let page = id.verify(Some(page))?;
            let (height, mut reader) = page::open(&page)?;
            while height > 0 && !reader.is_empty() {
                self.want(&Reference::read(&mut reader)?, height == 1);
            }
            self.received.insert(id.slot, page);
        }
        self.wanted.extend(ids.map(|id| (id, BRANCH_BYTES)));
        Ok(())
    }

    pub fn received_bytes(&self) -> usize {
        self.received.values().map(Bytes::len).sum()
    }

    /// Their root with the pages that it needs in order to replace `ours`.
    pub fn patch(&self, ours: Option<&Bytes>, load: Load) -> PageResult<Bytes> {
        let mut patch = self.theirs.to_vec();
        patch.reserve(self.received_bytes() + self.received.len() * 2 * size_of::<u32>());
        for (slot, page) in &self.received {
            put_number(&mut patch, *slot);
            put_string(&mut patch, page);
        }
        let patch = Bytes::from(patch);
        // Unrelated trees may have equal pages in another order, which a patch cannot express.
        if patch::plan(ours, Some(&patch), load).is_ok() { Ok(patch) } else { self.whole(load) }
    }

    /// Their root with all its pages.
    pub fn whole(&self, load: Load) -> PageResult<Bytes> {
        let load = |slot| self.received.get(&slot).map_or_else(|| load(slot), |page| Ok(Some(page.clone())));
        patch::attach_all(&self.theirs, &load)
    }
}

/// Reads the first of the requested pages, about `bytes_max` of them.
pub fn read_pages(request: &[(u64, u64)], bytes_max: usize, load: Load) -> PageResult<Vec<Bytes>> {
    let (mut pages, mut total) = (vec![], 0);
    for &(slot, hash) in request {
        let page = PageId { slot, hash }.verify(load(slot)?)?;
        total += page.len();
        pages.push(page);
        if total >= bytes_max {
            break;
        }
    }
    Ok(pages)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::collection::patch::Attachments;
    use crate::collection::{Collection, Contents, PageSource};
    use crate::key::Key;

    fn member(number: u32) -> Bytes {
        format!("member-{number:060}").into()
    }

    fn sorted_set(members: std::ops::Range<u32>) -> Bytes {
        Collection::from_contents(&Contents::SortedSet(members.map(|n| (member(n), n.into())).collect())).encode()
    }

    fn loader(whole: &Bytes) -> impl Fn(u64) -> PageResult<Option<Bytes>> + use<> {
        let pages = Attachments::of(whole).unwrap();
        move |slot| pages.page(&Key::bare(""), slot)
    }

    /// The result of storing `patch` on a replica that has `whole`.
    fn apply(whole: &Bytes, patch: &Bytes) -> Bytes {
        patch::plan(Some(&patch::root_of(whole)), Some(patch), &loader(whole)).unwrap();
        let (new, old) = (loader(patch), loader(whole));
        patch::attach_all(patch, &|slot| Ok(new(slot)?.or(old(slot)?))).unwrap()
    }

    /// Adds the members that are absent and removes the others.
    fn toggle(whole: &Bytes, members: &[u32]) -> Bytes {
        let pages: Arc<dyn PageSource> = Arc::new(Attachments::of(whole).unwrap());
        let mut set = Collection::decode(whole, || Some((pages, Key::bare("")))).unwrap();
        for member in members.iter().copied().map(member) {
            if !set.remove_member(&member).unwrap() {
                set.set_score(&member, 0.5).unwrap();
            }
        }
        apply(whole, &set.encode())
    }

    /// Returns the bytes of the pages that were transferred.
    fn catch_up(ours: &Bytes, theirs: &Bytes) -> usize {
        let (root, load_ours, load_theirs) = (patch::root_of(ours), loader(ours), loader(theirs));
        let mut diff = PageDiff::new(Some(&root), patch::root_of(theirs), &load_ours).unwrap();
        while let request @ [_, ..] = &diff.next_request(20_000)[..] {
            diff.on_pages(request.to_vec(), read_pages(request, 8_000, &load_theirs).unwrap()).unwrap();
        }
        assert!(apply(ours, &diff.patch(Some(&root), &load_ours).unwrap()) == apply(theirs, theirs));
        assert!(diff.whole(&load_ours).unwrap() == apply(theirs, theirs));
        diff.received_bytes()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn the_transfer_follows_the_number_of_missed_writes(missed in prop::collection::vec(0..6000_u32, 0..12)) {
            let ours = sorted_set(0..3000);
            let theirs = missed.iter().fold(ours.clone(), |set, member| toggle(&set, &[*member]));
            prop_assert!(catch_up(&ours, &theirs) <= 12_000 * missed.len());
        }
    }

    #[test]
    fn an_unrelated_collection_is_replaced() {
        let theirs = sorted_set(0..1000);
        assert!(catch_up(&sorted_set(500..2000), &theirs) > theirs.len() / 2);
    }

    #[test]
    fn a_page_of_another_version_is_refused() {
        let mut diff = PageDiff::new(None, patch::root_of(&sorted_set(0..1000)), &|_| Ok(None)).unwrap();
        let request = diff.next_request(1);
        assert_eq!(diff.on_pages(request, vec![Bytes::from_static(&[0])]), Err(PageError::Missing));
    }
}
