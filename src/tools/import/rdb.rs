//! Reads RDB files. An import does so twice: once to check all of them, and once for their keys.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Seek};
use std::path::{Path, PathBuf};

use kv_cli_runtime::page_file::{CollectionBuilder, LARGE_BYTES};
use kv_cli_runtime::{CliError, Progress, note, now_ms};
use kv_rdb::{Error, Item, Reader, Value as Decoded};

use crate::dataset::{Emit, Found, Overview, ReadKeys};
use crate::entry::{Data, Value};
use crate::mapping::Mapping;
use crate::source::{AOF_ADVICE, Source};

/// The decoder counts more for each element than other readers do.
const PART_BYTES: usize = 2 * LARGE_BYTES;
const KEYS_PER_UPDATE: u64 = 64;
const SERVER_ADVICE: &str =
    "If Redis or Valkey loads this file, import from that server: kv-cli import redis://HOST:PORT";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    Whole,
    /// The commands of an AOF may follow.
    Preamble,
}

impl Layout {
    fn reader<'a>(self, input: impl BufRead + 'a) -> Result<Reader<'a>, Error> {
        let mut reader = Reader::new(input, PART_BYTES)?;
        if self == Layout::Preamble {
            reader.expect_commands();
        }
        Ok(reader)
    }
}

pub fn open(files: Vec<(Source, PathBuf)>, mapping: Mapping) -> Result<(Overview, ReadKeys), CliError> {
    let mut overview = Overview::new(mapping.clone());
    let mut inputs = vec![];
    for (source, path) in files {
        inputs.push((check_and_rewind(source, &path, &mut overview)?, path));
    }
    let read = move |emit: Emit| {
        for (input, path) in inputs {
            if !read_keys(input, &mapping, Layout::Whole, false, emit).map_err(|error| CliError::file(&path, error))? {
                break;
            }
        }
        Ok(())
    };
    Ok((overview, Box::new(read)))
}

fn check_and_rewind(
    mut source: Source,
    path: &Path,
    overview: &mut Overview,
) -> Result<Box<dyn BufRead + Send>, CliError> {
    if source.is_regular_file {
        // Opened now, because a server may replace its dump during the check.
        let second = Source::open(path)?;
        scan(source.text, source.bytes, path, Layout::Whole, overview, None)?;
        return Ok(second.text);
    }
    let mut copy = tempfile::tempfile().map_err(CliError::temporary_file)?;
    let bytes = io::copy(&mut source.text, &mut copy).map_err(|error| {
        CliError::file(path, format!("cannot copy the input into TMPDIR: {error}; nothing was written"))
    })?;
    copy.rewind().map_err(CliError::temporary_file)?;
    scan(BufReader::new(&copy), Some(bytes), path, Layout::Whole, overview, None)?;
    copy.rewind().map_err(CliError::temporary_file)?;
    Ok(Box::new(BufReader::new(copy)))
}

/// Emits the keys before the file is known to be intact. The overview is incomplete if `emit` has refused one.
pub fn read_once(path: &Path, emit: Emit) -> Result<Overview, CliError> {
    let source = Source::open(path)?;
    let mut overview = Overview::new(Mapping::default());
    scan(source.text, source.bytes, path, Layout::Whole, &mut overview, Some(emit))?;
    Ok(overview)
}

/// Returns the length of the RDB data. Without `emit`, it only checks the file.
pub(crate) fn scan(
    input: impl BufRead,
    bytes: Option<u64>,
    path: &Path,
    layout: Layout,
    overview: &mut Overview,
    mut emit: Option<Emit>,
) -> Result<u64, CliError> {
    let refuse = |offset: u64, error: Error| {
        let advice = match error {
            Error::TrailingData => {
                format!("\nGive several RDB files as separate arguments. For an append-only file (AOF), {AOF_ADVICE}")
            }
            Error::Page(_) => return CliError::file(path, error),
            Error::Io(_) | Error::Checksum | Error::Refused(_) => String::new(),
            _ => format!("\n{SERVER_ADVICE}"),
        };
        CliError::file(path, format!("invalid RDB file at byte {offset}: {error}; nothing was written{advice}"))
    };
    let mut reader = layout.reader(input).map_err(|error| refuse(0, error))?;
    let mut modules = BTreeSet::new();
    let mut indexes = vec![];
    let mut codes = vec![];
    let mut progress = Progress::of_bytes(bytes);
    let mut shown = 0;
    let now_ms = now_ms();
    loop {
        let mut builder = CollectionBuilder::default();
        let item = reader.next_item(&mut |part| if emit.is_some() { Ok(builder.add(part).map(drop)?) } else { Ok(()) });
        let Some(item) = item.map_err(|error| refuse(reader.offset(), error))? else { break };
        match item {
            Item::Key { database, name, expires_ms, value } => {
                overview.mapping.check_unambiguous(database)?;
                if overview.mapping.includes(database) {
                    overview.keys += 1;
                    overview.databases.insert(database);
                }
                if let Some(emit) = &mut emit {
                    let found =
                        found(value, builder, expires_ms, now_ms).map_err(|error| CliError::file(path, error))?;
                    if !emit(overview.mapping.key_of(database, name), found) {
                        return Ok(reader.offset());
                    }
                }
                if overview.keys.is_multiple_of(KEYS_PER_UPDATE) {
                    progress
                        .advance_by(reader.offset() - std::mem::replace(&mut shown, reader.offset()), KEYS_PER_UPDATE);
                }
            }
            Item::Library(code) => codes.push(code),
            Item::ModuleState(name) => _ = modules.insert(name),
            Item::Indexes(names) => indexes = names,
        }
    }
    progress.end();
    codes.into_iter().for_each(|code| overview.libraries.add(code));
    reader.warnings().for_each(|warning| note(format_args!("warning: {warning}")));
    for name in indexes.iter().filter(|_| overview.mapping.includes(0)) {
        note(format_args!("warning: index {name} is left out; run its FT.CREATE, or import from the running server"));
    }
    for name in modules {
        note(format_args!("warning: the data that the module type {name} keeps outside of keys is left out"));
    }
    Ok(reader.offset())
}

/// Returns whether `emit` took all keys.
pub(crate) fn read_keys(
    input: impl BufRead,
    mapping: &Mapping,
    layout: Layout,
    keeps_expired: bool,
    emit: Emit,
) -> Result<bool, Error> {
    let mut reader = layout.reader(input)?;
    loop {
        let mut builder = CollectionBuilder::default();
        let Some(item) = reader.next_item(&mut |part| Ok(builder.add(part).map(drop)?))? else {
            return Ok(true);
        };
        let Item::Key { database, name, expires_ms, value } = item else { continue };
        if !mapping.includes(database) {
            continue;
        }
        let found = found(value, builder, expires_ms, if keeps_expired { 0 } else { now_ms() })?;
        if !emit(mapping.key_of(database, name), found) {
            return Ok(false);
        }
    }
}

/// `earlier` has the other parts of a large collection.
fn found(value: Decoded, mut earlier: CollectionBuilder, expires_ms: Option<u64>, now_ms: u64) -> Result<Found, Error> {
    let live = |data| Found::Value(Value { data, expires_ms });
    Ok(match value {
        _ if expires_ms.is_some_and(|at_ms| at_ms <= now_ms) => Found::Gone,
        Decoded::String(bytes) => live(Data::String { bytes, metadata: None }),
        Decoded::Collection(contents) if !earlier.is_empty() => live(Data::Large(earlier.add(contents)?)),
        Decoded::Collection(contents) if contents.is_vacant(now_ms) => Found::Gone,
        Decoded::Collection(contents) => live(Data::Collection(contents)),
        Decoded::Unsupported(what) => Found::Skipped(format!("KV does not support {what}")),
    })
}
