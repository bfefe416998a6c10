//! The redb schema of a replica's Raft storage.
//!
//! | table    | key   | value                                              |
//! |----------|-------|----------------------------------------------------|
//! | `format` | -     | the version of everything else                     |
//! | `log`    | index | the entry                                          |
//! | `slots`  | name  | the snapshot, and the value of each [`Slot`]       |
//!
//! Values are [records](super::record). An update of several tables is one transaction.

use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::{Arc, Weak};

use openraft::{Entry, LogId, SnapshotMeta, Vote};
use redb::{Database, Durability, KeyRange, ReadableDatabase, ReadableTable, Table, TableDefinition};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::record;
use crate::nookeeper::types::{Endpoint, RaftId, Types};

/// The format version, raised when older releases could not read the file.
const FORMAT: u64 = 1;

const FORMATS: TableDefinition<(), u64> = TableDefinition::new("format");
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const SLOTS: TableDefinition<&str, &[u8]> = TableDefinition::new("slots");

/// The slot for the bytes of [`State::snapshot`](crate::state::State::snapshot).
const SNAPSHOT: &str = "snapshot";

pub type Meta = SnapshotMeta<RaftId, Endpoint>;

/// A typed key in the `slots` table.
pub struct Slot<T>(&'static str, PhantomData<fn() -> T>);

impl<T> Slot<T> {
    const fn new(name: &'static str) -> Slot<T> {
        Slot(name, PhantomData)
    }
}

pub const VOTE: Slot<Vote<RaftId>> = Slot::new("vote");
/// The last entry known to be committed. May lag after a power failure.
pub const COMMITTED: Slot<Option<LogId<RaftId>>> = Slot::new("committed");
/// The last entry purged from the start of the log.
pub const PURGED: Slot<LogId<RaftId>> = Slot::new("purged");
pub const SNAPSHOT_META: Slot<Meta> = Slot::new("snapshot meta");
/// Whether the next start must discard the log and the snapshot.
pub const IS_DIVERGED: Slot<bool> = Slot::new("diverged");
/// Whether they were discarded, and the node has yet to report that.
pub const HAS_DISCARDED_HISTORY: Slot<bool> = Slot::new("discarded history");

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// A value is corrupt or invalid for this format.
    #[error("{what} is damaged: {detail}")]
    Damaged { what: String, detail: String },
    #[error(transparent)]
    Database(redb::Error),
}

impl<E: Into<redb::Error>> From<E> for FileError {
    fn from(error: E) -> FileError {
        FileError::Database(error.into())
    }
}

/// Why a file could not be opened. The file is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("it has format {found}; this release supports formats up to {known}, so use a newer release")]
    NewerFormat { found: u64, known: u64 },
    #[error("it is not a Nookeeper database: it has tables but no format table")]
    Foreign,
    #[error(transparent)]
    File(#[from] FileError),
}

/// A shared handle to one replica's database.
#[derive(Clone)]
pub struct File(Arc<Database>);

/// A handle that does not keep the database open.
pub struct WeakFile(Weak<Database>);

impl WeakFile {
    pub fn upgrade(&self) -> Result<File, FileError> {
        self.0.upgrade().map(File).ok_or(FileError::Database(redb::Error::DatabaseClosed))
    }
}

impl File {
    /// Opens a Nookeeper database, or initializes an empty one.
    pub fn open(database: Database) -> Result<File, OpenError> {
        match format_of(&database)? {
            Some(FORMAT) => {}
            Some(found) if found > FORMAT => return Err(OpenError::NewerFormat { found, known: FORMAT }),
            Some(found) => {
                let detail = format!("unknown format {found}");
                return Err(FileError::Damaged { what: "the format".to_owned(), detail }.into());
            }
            None => make(&database)?,
        }
        Ok(File(Arc::new(database)))
    }

    pub fn downgrade(&self) -> WeakFile {
        WeakFile(Arc::downgrade(&self.0))
    }

    pub fn get<T: DeserializeOwned>(&self, slot: Slot<T>) -> Result<Option<T>, FileError> {
        let slots = self.0.begin_read()?.open_table(SLOTS)?;
        get(&slots, slot)
    }

    /// Reads the entries in `range`, stopping after the one that brings the total to `bytes_max`.
    pub fn entries(&self, range: impl RangeBounds<u64>, bytes_max: u64) -> Result<Vec<Entry<Types>>, FileError> {
        let log = self.0.begin_read()?.open_table(LOG)?;
        let (mut entries, mut bytes) = (vec![], 0);
        for item in log.range((range.start_bound(), range.end_bound()))? {
            let (index, record) = item?;
            entries.push(entry(index.value(), record.value())?);
            bytes += record.value().len() as u64;
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    pub fn last_entry(&self) -> Result<Option<Entry<Types>>, FileError> {
        let log = self.0.begin_read()?.open_table(LOG)?;
        log.last()?.map(|(index, record)| entry(index.value(), record.value())).transpose()
    }

    pub fn snapshot(&self) -> Result<Option<(Meta, Vec<u8>)>, FileError> {
        let slots = self.0.begin_read()?.open_table(SLOTS)?;
        let Some(meta) = get(&slots, SNAPSHOT_META)? else { return Ok(None) };
        match slots.get(SNAPSHOT)? {
            Some(record) => Ok(Some((meta, record::unseal_bytes(SNAPSHOT, record.value())?.to_vec()))),
            None => Err(FileError::Damaged { what: SNAPSHOT.to_owned(), detail: "it is missing".to_owned() }),
        }
    }

    /// Runs `change` in a transaction. With [`Durability::Immediate`], it and all earlier ones are durable on return.
    pub fn change(
        &self,
        durability: Durability,
        change: impl FnOnce(&mut Changes) -> Result<(), FileError>,
    ) -> Result<(), FileError> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(durability)?;
        // Otherwise redb takes corruption of the last commit for a torn write, and silently returns to the one before.
        transaction.set_two_phase_commit(true);
        change(&mut Changes { log: transaction.open_table(LOG)?, slots: transaction.open_table(SLOTS)? })?;
        Ok(transaction.commit()?)
    }
}

/// An open write transaction.
pub struct Changes<'a> {
    log: Table<'a, u64, &'static [u8]>,
    slots: Table<'a, &'static str, &'static [u8]>,
}

impl Changes<'_> {
    /// Reads a slot, including this transaction's writes.
    pub fn get<T: DeserializeOwned>(&self, slot: Slot<T>) -> Result<Option<T>, FileError> {
        get(&self.slots, slot)
    }

    pub fn put<T: Serialize>(&mut self, slot: Slot<T>, value: &T) -> Result<(), FileError> {
        self.slots.insert(slot.0, record::seal(slot.0, value).as_slice())?;
        Ok(())
    }

    pub fn append(&mut self, entry: &Entry<Types>) -> Result<(), FileError> {
        let index = entry.log_id.index;
        self.log.insert(index, record::seal(&entry_name(index), entry).as_slice())?;
        Ok(())
    }

    pub fn remove(&mut self, range: impl KeyRange<u64>) -> Result<(), FileError> {
        Ok(self.log.retain_in(range, |_, _| false)?)
    }

    pub fn remove_all_but_vote(&mut self) -> Result<(), FileError> {
        self.remove(..)?;
        Ok(self.slots.retain(|name, _| name == VOTE.0)?)
    }

    /// Removes the log up to and including `to`.
    pub fn purge(&mut self, to: LogId<RaftId>) -> Result<(), FileError> {
        self.remove(..=to.index)?;
        self.put(PURGED, &to)
    }

    pub fn put_snapshot(&mut self, meta: &Meta, bytes: &[u8]) -> Result<(), FileError> {
        self.put(SNAPSHOT_META, meta)?;
        self.slots.insert(SNAPSHOT, record::seal_bytes(SNAPSHOT, bytes).as_slice())?;
        Ok(())
    }
}

/// The file's format version, or `None` if the database is empty.
fn format_of(database: &Database) -> Result<Option<u64>, OpenError> {
    let format = || {
        let tables = database.begin_read()?;
        match tables.open_table(FORMATS) {
            Ok(formats) => Ok(Ok(formats.get(())?.map_or(0, |format| format.value()))),
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(Err(tables.list_tables()?.next().is_some())),
            Err(error) => Err(FileError::from(error)),
        }
    };
    match format()? {
        Ok(format) => Ok(Some(format)),
        Err(false) => Ok(None),
        Err(true) => Err(OpenError::Foreign),
    }
}

fn make(database: &Database) -> Result<(), FileError> {
    let transaction = database.begin_write()?;
    transaction.open_table(LOG)?;
    transaction.open_table(SLOTS)?;
    transaction.open_table(FORMATS)?.insert((), FORMAT)?;
    Ok(transaction.commit()?)
}

fn get<T: DeserializeOwned>(
    slots: &impl ReadableTable<&'static str, &'static [u8]>,
    slot: Slot<T>,
) -> Result<Option<T>, FileError> {
    slots.get(slot.0)?.map(|record| record::unseal(slot.0, record.value())).transpose()
}

/// Decodes an entry into owned memory, since it may be kept for a long time.
fn entry(index: u64, record: &[u8]) -> Result<Entry<Types>, FileError> {
    record::unseal(&entry_name(index), record)
}

fn entry_name(index: u64) -> String {
    format!("entry {index}")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn corruption_of_the_last_commit_before_a_crash_is_refused() {
        const SLOT: Slot<String> = Slot::new("test");
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("open");
        let file = File::open(Database::create(&path).unwrap()).unwrap();
        for value in ["earlier", "acknowledged"] {
            file.change(Durability::Immediate, |changes| changes.put(SLOT, &value.to_owned())).unwrap();
        }
        let mut content = fs::read(&path).unwrap();
        let at = content.windows(12).position(|bytes| bytes == b"acknowledged").unwrap();
        content[at] ^= 1;
        let crashed = directory.path().join("crashed");
        fs::write(&crashed, content).unwrap();
        assert!(Database::open(crashed).is_err());
    }
}
