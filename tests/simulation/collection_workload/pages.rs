//! Compares the pages in a store's engine with the roots that refer to them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use kv_checkers::history::What;
use kv_checkers::history::collections::Event;
use kv_core::collection::{self, Contents, patch};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::version::Record;
use kv_storage::{Ranges, Space};

use crate::recorder::Recorder;

const PREFIX: &[u8] = b"pages/";

/// Records each root that lacks a page, and the pages that no root refers to. A record and its pages are written in one
/// batch, so the engine must pass at any time.
pub fn audit(store: StoreId, engine: &dyn Ranges, recorder: &Recorder) {
    let report = |problem| recorder.record(What::Collections(Event::BadPages { store, problem }));
    let scan = |space, prefix: &[u8]| engine.scan(space, prefix, None, usize::MAX).expect("an open engine");
    let unused: RefCell<BTreeMap<Bytes, Bytes>> = RefCell::new(scan(Space::Pages, PREFIX).into_iter().collect());
    for (stored, record) in scan(Space::Objects, &[]) {
        let (_, key) = Key::from_stored(&stored).expect("a stored key");
        let Ok(record) = Record::decode(&record) else {
            report_invalid(store, &key, recorder);
            continue;
        };
        let Some(root) = collection::paged_value(&record.object) else { continue };
        let whole = patch::attach_all(root, &|slot| Ok(unused.borrow_mut().remove(&page_key(&key, slot)[..])));
        if let Err(error) = whole.and_then(|whole| Contents::from_whole(&whole)) {
            report(format!("the pages of {key} do not match its root: {error}"));
        }
    }
    if let Some((first, _)) = unused.borrow().first_key_value() {
        report(format!("{} pages are orphaned, such as {first:?}", unused.borrow().len()));
    }
}

/// No simulated fault damages a record, but a replica invalidates one whose pages it misses.
pub fn report_invalid(store: StoreId, key: &Key, recorder: &Recorder) {
    let problem = format!("the record of {key} is invalid");
    recorder.record(What::Collections(Event::BadPages { store, problem }));
}

fn page_key(Key { bucket, name }: &Key, slot: u64) -> Vec<u8> {
    let length = |part: &Bytes| (part.len() as u16).to_be_bytes();
    [PREFIX, &length(bucket), bucket, &length(name), name, &slot.to_be_bytes()].concat()
}
