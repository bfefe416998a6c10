//! Keeps the pages of a large collection in a temporary file, whose index takes about 3% of their size in memory.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::{env, io};

use bytes::Bytes;
use kv_core::collection::{AnyContents, Collection, PageError, PageResult, PageSource, PagedCollection};
use kv_core::key::Key;
use kv_core::sync::lock;

/// A collection that takes more memory than this goes to a file.
pub const LARGE_BYTES: usize = 8 << 20;
/// A full leaf fits, so that most pages never move.
const CAPACITY_MIN: usize = 2304;

pub struct PageFile {
    file: File,
    index: Mutex<Index>,
}

#[derive(Default)]
struct Index {
    extents: HashMap<u64, Extent>,
    end: u64,
}

#[derive(Clone, Copy, Default)]
struct Extent {
    offset: u64,
    length: u32,
    capacity: u32,
}

/// Joins the parts of a collection.
#[derive(Default)]
pub struct CollectionBuilder(Option<(PagedCollection, Arc<PageFile>)>);

impl PageFile {
    pub fn create() -> PageResult<Arc<PageFile>> {
        Ok(Arc::new(PageFile { file: tempfile::tempfile().map_err(file_error)?, index: Mutex::default() }))
    }

    pub fn store(&self, slot: u64, page: &[u8]) -> PageResult<()> {
        let Index { extents, end } = &mut *lock(&self.index);
        let extent = extents.entry(slot).or_default();
        extent.length = page.len() as u32;
        if extent.length > extent.capacity {
            extent.offset = *end;
            extent.capacity = page.len().max(CAPACITY_MIN) as u32;
            *end += u64::from(extent.capacity);
        }
        self.file.write_all_at(page, extent.offset).map_err(file_error)
    }
}

impl PageSource for PageFile {
    fn page(&self, _: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        let index = lock(&self.index);
        let Some(extent) = index.extents.get(&slot) else { return Ok(None) };
        let mut page = vec![0; extent.length as usize];
        self.file.read_exact_at(&mut page, extent.offset).map_err(file_error)?;
        Ok(Some(page.into()))
    }
}

impl CollectionBuilder {
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the collection so far, which is valid until the next call.
    pub fn add(&mut self, part: AnyContents) -> PageResult<PagedCollection> {
        let (collection, file) = match &mut self.0 {
            Some(started) => started,
            None => {
                let root = Collection::new(part.kind()).encode();
                let file = PageFile::create()?;
                self.0.insert((PagedCollection { root, pages: file.clone() }, file))
            }
        };
        collection.append(part, &|slot, page| file.store(slot, page))?;
        Ok(collection.clone())
    }
}

pub fn describe_temporary_error(error: io::Error) -> String {
    let directory = tempfile::env::temp_dir();
    // A server chooses its own directory.
    let advice = if directory == env::temp_dir() { "; set TMPDIR to another directory" } else { "" };
    format!("cannot use a temporary file in {}: {error}{advice}", directory.display())
}

fn file_error(error: io::Error) -> PageError {
    PageError::Unreadable(describe_temporary_error(error))
}

#[cfg(test)]
mod tests {
    use kv_core::collection::Contents;

    use super::*;

    #[test]
    fn parts_give_the_same_collection_as_its_whole_contents() {
        let word = |number: u64| Bytes::from(format!("{:0600}", number % 2500));
        let kinds: [&dyn Fn(std::ops::Range<u64>) -> AnyContents; 4] = [
            &|range| AnyContents::Plain(Contents::List(range.map(word).collect())),
            &|range| AnyContents::Plain(Contents::Set(range.map(word).collect())),
            &|range| AnyContents::Plain(Contents::SortedSet(range.map(|i| (word(i), i as f64)).collect())),
            &|range| AnyContents::hash(range.map(|i| (word(i), word(i + 1), (i > 2900).then_some(i))).collect()),
        ];
        for contents in kinds {
            let mut builder = CollectionBuilder::default();
            let whole = contents(0..3000).to_collection().unwrap();
            let [_, built] = [0..2200, 2200..3000].map(|range| builder.add(contents(range)).unwrap());
            let expected = AnyContents::of(&whole, 0).unwrap();
            assert_eq!(AnyContents::of(&built.open().unwrap(), 0).unwrap(), expected);
            let parts = Vec::from_iter(built.parts(0).map(Result::unwrap));
            assert!(parts.len() > 1 && parts.iter().flat_map(AnyContents::strings).eq(expected.strings()));
        }
    }
}
