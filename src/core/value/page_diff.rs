//! Finds the pages in which two versions of a collection or a paged string differ. A page has the hashes of its
//! children, so equal subtrees are not read.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::paged_string::{self, Load, StringRoot};
use crate::collection::{PageResult, patch};

/// One version of a page. A leaf has the height zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageLink {
    pub height: u8,
    pub slot: u64,
    pub hash: u64,
}

/// The pages of one value that have yet to be compared.
#[derive(Default)]
pub struct PageWalk {
    is_string: bool,
    pending: BTreeSet<PageLink>,
}

impl PageWalk {
    pub fn of(root: &Bytes) -> PageResult<PageWalk> {
        let string = StringRoot::decode(root);
        let links = match &string {
            Some(string) => string.links(),
            None => patch::root_links(root)?,
        };
        Ok(PageWalk { is_string: string.is_some(), pending: links.into_iter().collect() })
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Verifies the page, and adds its children.
    fn visit(&mut self, link: PageLink, load: Load) -> PageResult<Bytes> {
        let found = load(link.slot)?;
        let (page, links) = match self.is_string {
            true => paged_string::open_page(link, found)?,
            false => patch::open_page(link, found)?,
        };
        self.pending.extend(links);
        Ok(page)
    }
}

/// Yields the changes that turn the stored pages of `old` into those of `new`, one at a time.
pub struct PageDiff {
    old: PageWalk,
    new: PageWalk,
    /// The slots that `new` has written. They are remembered only while `old` may still have them.
    written: BTreeSet<u64>,
    /// The slots of `old` that `new` may still write.
    replaced: BTreeSet<u64>,
}

impl PageDiff {
    pub fn new(old: PageWalk, new: PageWalk) -> PageDiff {
        PageDiff { old, new, written: BTreeSet::new(), replaced: BTreeSet::new() }
    }

    /// A slot and its content, which is empty for a removal.
    pub fn next(&mut self, load_old: Load, load_new: Load) -> PageResult<Option<(u64, Bytes)>> {
        loop {
            let highest_old = self.old.pending.last().copied();
            let highest_new = self.new.pending.last().copied();
            // Comparing needs the highest pages first. One tree alone is walked depth first, in little memory.
            let is_alone = highest_old.is_none() || highest_new.is_none();
            let take = if is_alone { BTreeSet::pop_first } else { BTreeSet::pop_last };
            if highest_old == highest_new {
                if self.old.pending.pop_last().and(self.new.pending.pop_last()).is_none() {
                    return Ok(self.replaced.pop_first().map(|slot| (slot, Bytes::new())));
                }
            } else if highest_new > highest_old {
                let link = take(&mut self.new.pending).expect("it has the highest page");
                if !self.replaced.remove(&link.slot) && !is_alone {
                    self.written.insert(link.slot);
                }
                return Ok(Some((link.slot, self.new.visit(link, load_new)?)));
            } else {
                let link = take(&mut self.old.pending).expect("it has the highest page");
                if link.height > 0 {
                    self.old.visit(link, load_old)?;
                }
                match self.written.remove(&link.slot) {
                    true => {}
                    false if is_alone => return Ok(Some((link.slot, Bytes::new()))),
                    false => _ = self.replaced.insert(link.slot),
                }
            }
        }
    }
}
