//! The progress reports that a store publishes during a rebalance. All are idempotent.

use std::collections::BTreeSet;

use kv_core::id::{Partition, Start, StoreId};
use kv_core::ring::change::Marks;
use kv_wire::boxed;

use super::super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::super::error::Error;
use super::super::paths;
use super::records::TransferRecord;
use crate::api::Session;

const CONFIRMED_START: &str = "confirmed_start";

/// Reports that a store has durably copied these partitions, each as of the given
/// [`Slice::since`](kv_core::ring::Slice::since). Adds to earlier reports.
#[boxed]
pub async fn report_arrived(session: &dyn Session, store: StoreId, partitions: &Marks) -> Result<(), Error> {
    edit(session, store, |record| record.arrived.extend(partitions)).await
}

/// Reports that a draining store has emptied these partitions. If a slice's `since` changes, the store must check and
/// report again.
#[boxed]
pub async fn report_drained(session: &dyn Session, store: StoreId, partitions: &Marks) -> Result<(), Error> {
    edit(session, store, |record| record.drained.extend(partitions)).await
}

/// Reports that a store leaving in rebalance `change` is empty and accepts no more data. This must remain true despite
/// late messages and restarts.
#[boxed]
pub async fn report_emptied(session: &dyn Session, store: StoreId, change: u64) -> Result<(), Error> {
    edit(session, store, |record| record.emptied = Some(change)).await
}

/// Replaces the set of the store's partitions that need repair.
#[boxed]
pub async fn report_unsynced(
    session: &dyn Session,
    store: StoreId,
    partitions: &BTreeSet<Partition>,
) -> Result<(), Error> {
    edit(session, store, |record| record.needs_sync.clone_from(partitions)).await
}

/// Confirms that the store has opened, and that the registry has all marks with which it did. Removes no mark, because
/// a concurrent [`report_unsynced`] may be newer.
#[boxed]
pub async fn confirm_unsynced(
    session: &dyn Session,
    start: Start,
    partitions: &BTreeSet<Partition>,
) -> Result<(), Error> {
    let confirm = |record: &mut TransferRecord| {
        record.needs_sync.extend(partitions);
        record.rest.insert(CONFIRMED_START.into(), start.number.into());
    };
    edit(session, start.store, confirm).await
}

impl TransferRecord {
    /// The start number of the latest [`confirm_unsynced`].
    pub(crate) fn confirmed_start(&self) -> Option<u64> {
        self.rest.get(CONFIRMED_START)?.as_u64()
    }
}

async fn edit(session: &dyn Session, store: StoreId, edit: impl Fn(&mut TransferRecord)) -> Result<(), Error> {
    let path = paths::transfers(store)?;
    for _ in 0..ATTEMPTS_MAX {
        let (before, stat) = access::read_or_default::<TransferRecord>(session, &path).await?;
        let mut record = before.clone();
        edit(&mut record);
        if record == before {
            return Ok(());
        }
        let change = access::put(path.clone(), &record, stat.as_ref())?;
        if access::write(session, vec![change]).await? == WriteOutcome::Applied {
            return Ok(());
        }
    }
    Err(Error::Contended { path: paths::TRANSFERS })
}
