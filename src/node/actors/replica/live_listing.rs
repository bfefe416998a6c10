//! Reads listing pages without the tombstones, and looks up the keys on which such pages disagree.

use bytes::Bytes;
use kv_core::listing::PAGE_KEYS_MAX;
use kv_core::version::Record;
use kv_storage::{ScanPage, Space};
use kv_wire::list::{Scan, Scanned};
use kv_wire::message::ReplicaError;

use super::exchange::durable_record;
use super::gaps::Gaps;
use super::listing::Page;
use super::records::RecordStore;
use super::turn::{malformed, unreadable};

/// Tombstones read per page, which bounds its time on the event loop.
const SKIPPED_MAX: usize = 4096;
/// A shorter run of tombstones is cheaper to read again than to remember.
const GAP_MIN: usize = 16;
/// Entries per engine scan: few at first, because a known gap may follow.
pub(super) const FIRST_STEP: usize = 8;
const STEP_MAX: usize = 128;

/// Consecutive keys without a value.
struct Run {
    /// The position before the first.
    start: Option<Bytes>,
    length: usize,
}

impl Run {
    /// Ends the run before `end`, and starts the next one after it.
    fn end_at(&mut self, end: Option<&Bytes>, gaps: &mut Gaps) {
        let Run { start, length } = std::mem::replace(self, Run { start: end.cloned(), length: 0 });
        if let Some((start, end)) = start.zip(end).filter(|_| length >= GAP_MIN) {
            gaps.insert(&start, end);
        }
    }
}

/// Reads the keys of a range that store a value, expired or not.
pub(super) fn read_page(records: &mut RecordStore, scan: &Scan) -> Result<Scanned, ReplicaError> {
    let prefix = scan.stored(&scan.prefix);
    let name_at = prefix.len() - scan.prefix.len();
    let mut after = scan.after.as_ref().map(|after| scan.stored(after)).filter(|after| *after >= prefix);
    let (mut page, mut run) = (Page::new(scan), Run { start: after.clone(), length: 0 });
    let (mut last, mut skipped, mut step) = (None::<Bytes>, 0, FIRST_STEP);
    loop {
        let (found, until) = match after.as_ref().and_then(|after| records.gaps.end_after(after)).cloned() {
            Some(end) if !end.starts_with(&prefix) => (vec![], None),
            Some(end) => {
                (run.length, step) = (run.length + GAP_MIN, FIRST_STEP);
                (Vec::from_iter(durable_record(records, &end)?.map(|record| (end.clone(), record))), Some(end))
            }
            None => {
                let (_, bytes_left) = page.room();
                let limit = (step, bytes_left);
                step = (2 * step).min(STEP_MAX);
                let ScanPage { entries: found, next: until } = records
                    .engine()
                    .scan_bytes(Space::Objects, &prefix, after.as_deref(), limit)
                    .map_err(unreadable)?;
                (records.cache().durable_among(found, &prefix, after.as_deref(), until.as_deref()), until)
            }
        };
        for (key, record) in found {
            if page.is_full() || skipped >= SKIPPED_MAX {
                run.end_at(last.as_ref(), &mut records.gaps);
                return Ok(page.until(last.map(|last| last.slice(name_at..))));
            }
            let has_value = has_value(&record)?;
            if has_value || run.start.is_none() {
                run.end_at(Some(&key), &mut records.gaps);
            }
            if has_value {
                page.add(key.slice(name_at..), record)?;
            } else {
                (skipped, run.length) = (skipped + 1, run.length + 1);
            }
            last = Some(key);
        }
        if until.is_none() {
            run.end_at(last.max(after).as_ref(), &mut records.gaps);
            return Ok(page.until(None));
        }
        after = until;
    }
}

/// Reads the keys with these sorted names, tombstones included.
pub(super) fn read_names(records: &RecordStore, scan: &Scan, names: Vec<Bytes>) -> Result<Scanned, ReplicaError> {
    if names.len() > PAGE_KEYS_MAX as usize {
        return Err(ReplicaError::Malformed(format!("a lookup of {} keys", names.len())));
    }
    let mut page = Page::new(scan);
    for name in names {
        if page.is_full() {
            return Ok(page.end());
        }
        if let Some(record) = durable_record(records, &scan.stored(&name))? {
            page.add(name, record)?;
        }
    }
    Ok(page.until(None))
}

fn has_value(record: &Bytes) -> Result<bool, ReplicaError> {
    Ok(Record::fading_since_ms(record).is_none() || Record::decode(record).map_err(malformed)?.object.has_value())
}
