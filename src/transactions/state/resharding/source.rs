//! Reads what the children of a shard must change to get from one view of it to a later one.
//!
//! A rename moves a tree of pages to another name, which may belong to the same child. So all trees that a name no
//! longer has must be removed ([`Work::DropTrees`]) before any is added ([`Work::Update`]).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kv_core::collection::PageResult;
use kv_core::shard::{SlotRange, hash_slot};
use kv_core::value::page_diff::{PageDiff, PageWalk};

use super::{PAGE, RECORD};
use crate::state::indexes::{self, Definitions};
use crate::state::{Header, Pairs, Settings, SharedLayers, StoredRecord, Transaction, keys, strings};

const SCAN_STEP: usize = 512;
/// What a change occupies in a child's transaction besides its bytes, including an entry of the expiry index.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// A [pinned](SharedLayers::pin) state of the parent.
pub struct View {
    layers: Arc<SharedLayers>,
    settings: Arc<Settings>,
    pub header: Header,
}

impl View {
    pub fn new(layers: Arc<SharedLayers>, settings: Arc<Settings>) -> View {
        let header = layers.lock().header();
        View { layers, settings, header }
    }

    pub fn definitions(&self) -> PageResult<Definitions> {
        let mut transaction = Transaction::new(self.settings.clone(), self.layers.clone(), 0);
        transaction.header = self.header;
        transaction.stored_catalog()
    }

    /// The XOR of the checksums of some index entries, and the key to continue after.
    pub fn index_digest(&self, after: &[u8]) -> PageResult<(u64, Option<Bytes>)> {
        let (pairs, next) = self.scan(keys::INDEX, after)?;
        let mut checksums = pairs.iter().map(|(key, value)| indexes::checksum_of(key, value));
        Ok((checksums.try_fold(0, |digest, checksum| checksum.map(|checksum| digest ^ checksum))?, next))
    }

    fn scan(&self, kind: u8, after: &[u8]) -> PageResult<(Pairs, Option<Bytes>)> {
        self.layers.lock().scan_range(&keys::section(self.header.namespace, kind), after, SCAN_STEP)
    }

    /// Empty if the key is absent.
    fn encoded_record(&self, name: &[u8]) -> PageResult<Bytes> {
        let key = keys::record(self.header.namespace, self.settings.partition_of(name), name);
        Ok(self.layers.lock().get(&key)?.unwrap_or_default())
    }

    fn page(&self, tree: u64, slot: u64) -> PageResult<Option<Bytes>> {
        self.layers.lock().get(&keys::page(&keys::tree(self.header.namespace, tree), slot))
    }
}

/// `None` unless the record has pages. It also verifies the record.
fn pages_of(name: &[u8], encoded: &Bytes) -> PageResult<Option<(u64, PageWalk)>> {
    if encoded.is_empty() {
        return Ok(None);
    }
    let record = StoredRecord::decode(name, encoded.clone())?;
    let Some(tree) = record.tree else { return Ok(None) };
    Ok(Some((tree, PageWalk::of(&record.value)?)).filter(|(_, walk)| !walk.is_empty()))
}

pub enum Work {
    /// Copies all records after this stored key. The children must be empty.
    CopyAll(Bytes),
    DropTrees(Vec<Bytes>),
    Update(Vec<Bytes>),
}

/// The next step of one child.
#[derive(Default)]
pub struct ChildChanges {
    pub pairs: BytesMut,
    weight: usize,
}

impl ChildChanges {
    fn put(&mut self, kind: u8, key: &[u8], value: &[u8]) {
        strings::put_with(&mut self.pairs, |out| {
            out.extend_from_slice(&[kind]);
            out.extend_from_slice(key);
        });
        strings::put(&mut self.pairs, value);
        self.weight += CHANGE_OVERHEAD_BYTES + key.len() + value.len();
    }
}

/// A key whose pages are being read.
struct PagedKey {
    name: Bytes,
    /// Follows the pages.
    record: Bytes,
    tree: u64,
    diff: PageDiff,
}

pub struct Source {
    /// What the children have. It is the same as `new` while they have nothing.
    old: Arc<View>,
    new: Arc<View>,
    children: Vec<SlotRange>,
    work: Option<Work>,
    /// Names and records that a scan has read ahead.
    scanned: VecDeque<(Bytes, Bytes)>,
    paged: Option<PagedKey>,
    /// The records that have been read.
    pub keys: u64,
}

impl Source {
    pub fn new(old: Arc<View>, new: Arc<View>, children: Vec<SlotRange>, work: Work) -> Source {
        Source { old, new, children, work: Some(work), scanned: VecDeque::new(), paged: None, keys: 0 }
    }

    pub fn is_done(&self) -> bool {
        self.work.is_none() && self.scanned.is_empty() && self.paged.is_none()
    }

    /// Reads until one child's changes weigh `step_bytes`, or all of them `total_bytes`.
    pub fn read(&mut self, step_bytes: usize, total_bytes: usize) -> PageResult<Vec<ChildChanges>> {
        let mut steps = Vec::from_iter(self.children.iter().map(|_| ChildChanges::default()));
        let mut weight = 0;
        while !self.is_done() && weight < total_bytes {
            let Some((name, record)) = self.next_key()? else { continue };
            let step = &mut steps[self.child_of(&name)];
            let earlier_weight = step.weight;
            // A large record needs a transaction of its own.
            if step.weight > 0 && step.weight + record.len() > step_bytes {
                if self.paged.is_none() {
                    self.scanned.push_front((name, record));
                }
                break;
            }
            self.add_key(name, record, step, step_bytes)?;
            weight += step.weight - earlier_weight;
            if self.paged.is_some() {
                break;
            }
        }
        Ok(steps)
    }

    fn child_of(&self, name: &[u8]) -> usize {
        let slot = hash_slot(name);
        self.children.partition_point(|slots| slots.last < slot)
    }

    /// The name and the new record of the next key that changes. Sets `paged` if its pages do.
    fn next_key(&mut self) -> PageResult<Option<(Bytes, Bytes)>> {
        if let Some(paged) = &self.paged {
            return Ok(Some((paged.name.clone(), paged.record.clone())));
        }
        if let Some((name, record)) = self.scanned.pop_front() {
            if let Some((tree, new)) = pages_of(&name, &record)? {
                let diff = PageDiff::new(self.old_pages(&name, tree)?, new);
                self.paged = Some(PagedKey { name: name.clone(), record: record.clone(), tree, diff });
            }
            return Ok(Some((name, record)));
        }
        match &mut self.work {
            Some(Work::CopyAll(after)) => {
                let (pairs, next) = self.new.scan(keys::RECORD, after)?;
                self.scanned.extend(pairs.into_iter().map(|(key, record)| (keys::parse_record(&key).1, record)));
                match next {
                    Some(next) => *after = next,
                    None => self.work = None,
                }
            }
            Some(Work::Update(names)) if !names.is_empty() => {
                let name = names.pop().unwrap_or_default();
                self.scanned.push_back((name.clone(), self.new.encoded_record(&name)?));
            }
            Some(Work::DropTrees(names)) if !names.is_empty() => {
                let name = names.pop().unwrap_or_default();
                let Some((tree, old)) = pages_of(&name, &self.old.encoded_record(&name)?)? else { return Ok(None) };
                if pages_of(&name, &self.new.encoded_record(&name)?)?.is_none_or(|(kept, _)| kept != tree) {
                    let diff = PageDiff::new(old, PageWalk::default());
                    self.paged = Some(PagedKey { name, record: Bytes::new(), tree, diff });
                }
            }
            _ => self.work = None,
        }
        Ok(None)
    }

    /// The pages of this tree that the child has.
    fn old_pages(&self, name: &[u8], tree: u64) -> PageResult<PageWalk> {
        if Arc::ptr_eq(&self.old, &self.new) {
            return Ok(PageWalk::default());
        }
        let old = pages_of(name, &self.old.encoded_record(name)?)?;
        Ok(old.filter(|(old_tree, _)| *old_tree == tree).map(|(_, walk)| walk).unwrap_or_default())
    }

    fn add_key(&mut self, name: Bytes, record: Bytes, step: &mut ChildChanges, step_bytes: usize) -> PageResult<()> {
        if let Some(PagedKey { tree, diff, .. }) = &mut self.paged {
            let tree = *tree;
            while let Some((slot, page)) =
                diff.next(&|slot| self.old.page(tree, slot), &|slot| self.new.page(tree, slot))?
            {
                step.put(PAGE, [tree, slot].map(u64::to_be_bytes).as_flattened(), &page);
                if step.weight >= step_bytes {
                    // Between two steps, no record of the child may refer to pages that have changed.
                    step.put(RECORD, &name, b"");
                    return Ok(());
                }
            }
        }
        self.paged = None;
        self.keys += 1;
        step.put(RECORD, &name, &record);
        Ok(())
    }
}
