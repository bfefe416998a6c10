//! Repairs a table whose data blocks are intact, but whose index, filter, description or trailer is damaged.
//!
//! Those parts are derived from the data blocks, so writing the table again loses nothing.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use lsm_tree::CompressionType;
use lsm_tree::table::Writer;
use xxhash_rust::xxh3::Xxh3;

use super::super::opening::hold;
use super::super::{cut, manifest};
use super::blocks::{DataBlocks, Found, LenientFile};
use super::tables::listed_tables;
use crate::directory::ENGINE;
use crate::{StorageError, disk};

const READ_BYTES: u64 = 1 << 20;

pub struct TableRepair {
    database: PathBuf,
    id: u64,
    pub table: PathBuf,
}

impl TableRepair {
    /// Reads all tables of a data directory whose engine is closed.
    pub fn find(directory: &Path) -> Vec<TableRepair> {
        let database = directory.join(ENGINE);
        let mut repairs = vec![];
        for tree in fs::read_dir(database.join(manifest::TREES)).into_iter().flatten().flatten() {
            for (id, checksum) in listed_tables(&tree.path()).unwrap_or_default() {
                let table = tree.path().join("tables").join(id.to_string());
                let has_changed = checksum_of(&table).is_ok_and(|found| found != checksum);
                if has_changed && for_each_block(&table, |_| Ok(())).is_ok() {
                    repairs.push(TableRepair { database: database.clone(), id, table });
                }
            }
        }
        repairs
    }

    /// Keeps a copy of the damaged file. Safe to repeat after an interruption.
    pub fn carry_out(&self) -> Result<(), StorageError> {
        let _held = hold(&self.database)?;
        let at_table = |error| StorageError::io(&self.table, error);
        let damaged = LenientFile::open(&self.table).and_then(|file| file.read(0..file.length)).map_err(at_table)?;
        cut::keep_copy(&self.database, &self.table, &damaged)?;
        drop(damaged);
        self.rewrite().map_err(at_table)
    }

    fn rewrite(&self) -> io::Result<()> {
        let unfinished = self.database.join(cut::COPIES).join(format!("table{}", disk::UNFINISHED));
        // The writer refuses an existing file, which an interruption may have left.
        File::create(&unfinished).and_then(|_| fs::remove_file(&unfinished))?;
        let writer = Writer::new(unfinished.clone(), self.id, 0).map_err(io::Error::other)?;
        let mut writer = writer.use_data_block_compression(CompressionType::Lz4).use_partitioned_index();
        for_each_block(&self.table, |entries| {
            entries.into_iter().try_for_each(|entry| writer.write(entry)).map_err(io::Error::other)
        })?;
        writer.finish().map_err(io::Error::other)?;
        fs::rename(&unfinished, &self.table)?;
        disk::sync_directory(self.table.parent().unwrap_or(&self.database))
    }
}

/// Fails unless all data blocks are intact.
fn for_each_block(
    table: &Path,
    mut visit: impl FnMut(Vec<lsm_tree::InternalValue>) -> io::Result<()>,
) -> io::Result<()> {
    let mut blocks = DataBlocks::open(table, 0)?;
    while let Some(found) = blocks.read_next()? {
        match found {
            Found::Block { entries, .. } => visit(entries)?,
            Found::Damage { at } => return Err(io::Error::other(format!("the data block at byte {at} is damaged"))),
        }
    }
    Ok(())
}

fn checksum_of(table: &Path) -> io::Result<u128> {
    let file = LenientFile::open(table)?;
    let mut checksum = Xxh3::new();
    for start in (0..file.length).step_by(READ_BYTES as usize) {
        checksum.update(&file.read(start..start + READ_BYTES)?);
    }
    Ok(checksum.digest128())
}
