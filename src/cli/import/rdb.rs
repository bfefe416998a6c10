//! Reads an RDB file twice: once to check all of it, and once for its keys.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Seek};
use std::path::{Path, PathBuf};

use kv_rdb::{Error, Item, Reader, Value as Decoded};

use super::dataset::{Emit, Found, Overview, ReadKeys};
use super::entry::{Data, Value, now_ms};
use super::source::{AOF_ADVICE, Source};
use crate::databases::key_of;
use crate::exit::CliError;
use crate::output::note;
use crate::page_file::{CollectionBuilder, LARGE_BYTES, describe_temporary_error};
use crate::progress::Progress;

/// The decoder counts more for each element than other readers do.
const PART_BYTES: usize = 2 * LARGE_BYTES;

pub fn open(mut source: Source, path: PathBuf) -> Result<(Overview, ReadKeys), CliError> {
    let (overview, input): (_, Box<dyn BufRead + Send>) = if source.is_regular_file {
        // Opened now, because a server may replace its dump during the check.
        let second = Source::open(&path)?;
        (check(source.text, source.bytes, &path)?, second.text)
    } else {
        let file_error = |error| CliError::Usage(describe_temporary_error(error));
        let mut copy = tempfile::tempfile().map_err(file_error)?;
        let bytes = io::copy(&mut source.text, &mut copy).map_err(|error| {
            CliError::file(&path, format!("cannot copy the input into TMPDIR: {error}; nothing was written"))
        })?;
        copy.rewind().map_err(file_error)?;
        let overview = check(BufReader::new(&copy), Some(bytes), &path)?;
        copy.rewind().map_err(file_error)?;
        (overview, Box::new(BufReader::new(copy)))
    };
    let read = move |emit: Emit| read_keys(input, emit).map_err(|error| CliError::file(&path, error));
    Ok((overview, Box::new(read)))
}

fn check(input: impl BufRead, bytes: Option<u64>, path: &Path) -> Result<Overview, CliError> {
    let refuse = |offset: u64, error: Error| {
        let is_aof = matches!(error, Error::TrailingData);
        let advice =
            if is_aof { format!("\nIf this is an append-only file (AOF), {AOF_ADVICE}") } else { String::new() };
        CliError::file(path, format!("invalid RDB file at byte {offset}: {error}; nothing was written{advice}"))
    };
    let mut reader = Reader::new(input, PART_BYTES).map_err(|error| refuse(0, error))?;
    let (mut overview, mut modules, mut codes) = (Overview::default(), BTreeSet::new(), vec![]);
    let (mut progress, mut shown) = (Progress::of_bytes(bytes), 0);
    while let Some(item) = reader.next_item(&mut |_| Ok(())).map_err(|error| refuse(reader.offset(), error))? {
        match item {
            Item::Key { database, .. } => {
                overview.keys += 1;
                overview.databases.insert(database);
                progress.advance_by(reader.offset() - std::mem::replace(&mut shown, reader.offset()), 1);
            }
            Item::Library(code) => codes.push(code),
            Item::ModuleState(name) => _ = modules.insert(name),
        }
    }
    progress.end();
    codes.into_iter().for_each(|code| overview.libraries.add(code));
    reader.warnings().for_each(|warning| note(format_args!("warning: {warning}")));
    for name in modules {
        note(format_args!("warning: the data that the module type {name} keeps outside of keys is left out"));
    }
    Ok(overview)
}

fn read_keys(input: impl BufRead, emit: Emit) -> Result<(), Error> {
    let mut reader = Reader::new(input, PART_BYTES)?;
    loop {
        let mut builder = CollectionBuilder::default();
        let Some(item) = reader.next_item(&mut |part| Ok(builder.add(part).map(drop)?))? else { return Ok(()) };
        let Item::Key { database, name, expires_ms, value } = item else { continue };
        let live = |data| Found::Value(Value { data, expires_ms });
        let found = match value {
            _ if expires_ms.is_some_and(|at_ms| at_ms <= now_ms()) => Found::Gone,
            Decoded::String(bytes) => live(Data::String { bytes, metadata: None }),
            Decoded::Collection(contents) if builder.is_empty() => live(Data::Collection(contents)),
            Decoded::Collection(last) => live(Data::Large(builder.add(last)?)),
            Decoded::Unsupported(what) => Found::Skipped(format!("KV does not support {what}")),
        };
        if !emit(key_of(database, name), found) {
            return Ok(());
        }
    }
}
