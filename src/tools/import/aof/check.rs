//! The first pass over an AOF, which writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kv_cli_runtime::{CliError, note};
use kv_core::key::Key;
use kv_lua::Library;
use kv_rdb::payload::decode_libraries;
use kv_wire::tree::FUNCTIONS_BYTES_MAX;

use super::reader::{ReadError, Reader};
use super::translation::translate;
use super::{Aof, AofOptions, Role, Section, Target, Words, database_at, destination, second_database, swap};
use crate::dataset::{Emit, Libraries, Overview, ReadKeys};
use crate::mapping::Mapping;
use crate::rdb::{self, Layout};

struct Check<'a> {
    options: &'a AofOptions,
    target: &'a dyn Target,
    overview: Overview,
    commands: u64,
    /// The database in which the keys of each swapped one started.
    origins: BTreeMap<u32, u32>,
    warnings: BTreeSet<&'static str>,
}

impl Aof {
    /// Also returns the keys of the preamble. The overview has the final libraries, and every database that is used.
    pub fn check(
        paths: &[PathBuf],
        options: AofOptions,
        target: &dyn Target,
    ) -> Result<(Aof, Overview, ReadKeys), CliError> {
        let mapping = Mapping::default();
        let overview = Overview::new(mapping.clone());
        let mut check = Check {
            options: &options,
            target,
            overview,
            commands: 0,
            origins: BTreeMap::new(),
            warnings: BTreeSet::new(),
        };
        let mut preamble = None;
        let mut sections = vec![];
        for (index, path) in paths.iter().enumerate() {
            let in_file = |error| CliError::file(path, error);
            let mut start = 0;
            let head = head_of(path).map_err(in_file)?;
            if index == 0 && kv_rdb::has_magic(&head) {
                let input = BufReader::new(File::open(path).map_err(in_file)?);
                start = rdb::scan(input, None, path, Layout::Preamble, &mut check.overview, None)?;
                if kv_rdb::is_compressed(&head) {
                    start = path.metadata().map_err(in_file)?.len();
                }
                preamble = Some(path.clone());
            }
            let end = check.commands_of(path, start, index + 1 == paths.len())?;
            sections.push(Section { path: path.clone(), start, end });
        }
        let Check { mut overview, commands, origins, warnings, .. } = check;
        for warning in warnings {
            note(format_args!("warning: {warning}"));
        }
        let destinations = BTreeMap::from_iter(origins.into_iter().map(|(database, origin)| (origin, database)));
        overview.databases.extend(destinations.keys());
        let aof = Aof { options, sections, commands, destinations: destinations.clone() };
        let read = move |emit: Emit| {
            let Some(path) = preamble else { return Ok(()) };
            let input = BufReader::new(File::open(&path).map_err(|error| CliError::file(&path, error))?);
            let mut emit_swapped = |mut key: Key, found| {
                if let Some(database) = mapping.database_of(&key.bucket).filter(|it| destinations.contains_key(it)) {
                    key.bucket = mapping.bucket_of(destination(&destinations, database)).into();
                }
                emit(key, found)
            };
            let result = rdb::read_keys(input, &mapping, Layout::Preamble, commands > 0, &mut emit_swapped);
            result.map(drop).map_err(|error| CliError::file(&path, error))
        };
        Ok((aof, overview, Box::new(read)))
    }

    /// If so, even the expired keys of the preamble must be loaded.
    pub fn has_commands(&self) -> bool {
        self.commands > 0
    }
}

fn head_of(path: &Path) -> io::Result<Vec<u8>> {
    let mut head = vec![];
    File::open(path)?.take(9).read_to_end(&mut head)?;
    Ok(head)
}

impl Check<'_> {
    /// Returns the end of the last complete command or transaction.
    fn commands_of(&mut self, path: &Path, start: u64, is_last: bool) -> Result<u64, CliError> {
        let mut reader = Reader::open(path, start, self.options).map_err(|error| CliError::file(path, error))?;
        let mut end = start;
        let mut is_in_transaction = false;
        // These take effect only if their transaction is complete.
        let mut deferred = vec![];
        loop {
            let offset = reader.offset;
            let refuse = |reason| CliError::file(path, format!("at byte {offset}: {reason}; nothing was loaded"));
            let command = match reader.next_command() {
                Ok(Some(command)) => command,
                Ok(None) if !is_in_transaction => return Ok(end),
                Ok(None) | Err(ReadError::Cut) => return self.accept_cut(path, end, is_last),
                Err(ReadError::Malformed) => return self.accept_corrupt_tail(path, offset, is_last).map(|()| end),
                Err(ReadError::Other(reason)) => return Err(refuse(reason)),
            };
            match Role::of(&command[0]) {
                Role::Multi => is_in_transaction = true,
                Role::Exec => is_in_transaction = false,
                Role::Swap | Role::Function => deferred.push(command),
                role => self.note_command(role, command).map_err(refuse)?,
            }
            if !is_in_transaction {
                end = reader.offset;
                for command in deferred.drain(..) {
                    self.apply(&command).map_err(refuse)?;
                }
            }
        }
    }

    fn accept_cut(&self, path: &Path, end: u64, is_last: bool) -> Result<u64, CliError> {
        let finding = format!("it ends within a command or a transaction that starts at byte {end}");
        if !is_last {
            return Err(CliError::file(path, format!("{finding}, but another file follows; nothing was loaded")));
        }
        if !self.options.allows_cut_tail {
            return Err(CliError::file(path, format!("{finding}; set aof-load-truncated yes to load the rest")));
        }
        note(format_args!("warning: {}: {finding}, which aof-load-truncated leaves out", path.display()));
        Ok(end)
    }

    /// `offset` is the start of the malformed command.
    fn accept_corrupt_tail(&self, path: &Path, offset: u64, is_last: bool) -> Result<(), CliError> {
        let tail = path.metadata().map_err(|error| CliError::file(path, error))?.len().saturating_sub(offset);
        let finding = format!("the format is invalid at byte {offset}, {tail} bytes before its end");
        if is_last && tail < self.options.corrupt_tail_bytes_max {
            let directive = "aof-load-corrupt-tail-max-size";
            note(format_args!("warning: {}: {finding}, which {directive} leaves out", path.display()));
            return Ok(());
        }
        let mut reason = format!("{finding}; nothing was loaded. redis-check-aof can repair a copy of the file");
        if is_last {
            reason += &format!(", and `aof-load-corrupt-tail-max-size {}` loads what precedes the damage", tail + 1);
        }
        Err(CliError::file(path, reason))
    }

    fn note_command(&mut self, role: Role, command: Words) -> Result<(), String> {
        let databases: &mut BTreeSet<u32> = &mut self.overview.databases;
        match role {
            Role::Select => {
                databases.insert(database_at(&command, 1)?);
                return Ok(());
            }
            Role::Move | Role::Copy => databases.extend(second_database(&command)?),
            Role::Index => _ = self.warnings.insert("search indexes are left out; run their FT.CREATE again"),
            Role::Bless => _ = self.warnings.insert("the marks of BLESS are left out, so those keys can be evicted"),
            Role::Data => {
                let name = command[0].slice(..command[0].len().min(64));
                if !translate(command).all(|translated| self.target.supports(&translated)) {
                    return Err(format!(
                        "the command '{}' is unknown, or has arguments that KV does not support. Delete the keys whose \
                         type or feature KV lacks, and send BGREWRITEAOF to Redis",
                        name.escape_ascii()
                    ));
                }
            }
            _ => {}
        }
        self.commands += 1;
        Ok(())
    }

    fn apply(&mut self, command: &Words) -> Result<(), String> {
        if Role::of(&command[0]) == Role::Swap {
            return swap(&mut self.origins, command);
        }
        let libraries = &mut self.overview.libraries;
        let subcommand = command.get(1).map(|word| word.to_ascii_lowercase()).unwrap_or_default();
        match (&subcommand[..], command.get(2..).unwrap_or_default()) {
            (b"load", [.., code]) => replace_library(libraries, code.clone()),
            (b"delete", [name]) => libraries.loaded.retain(|library| library.name.as_bytes() != name),
            (b"flush", _) => *libraries = Libraries::default(),
            (b"restore", [payload, policy @ ..]) => {
                if policy.iter().any(|policy| policy.eq_ignore_ascii_case(b"flush")) {
                    *libraries = Libraries::default();
                }
                for code in decode_libraries(payload, FUNCTIONS_BYTES_MAX).map_err(|error| error.to_string())? {
                    replace_library(libraries, code);
                }
            }
            _ => return Err("this form of the command 'function' is unknown".into()),
        }
        Ok(())
    }
}

fn replace_library(libraries: &mut Libraries, code: Bytes) {
    if let Ok(new) = Library::load(code.clone()) {
        libraries.loaded.retain(|library| library.name != new.name);
    }
    libraries.add(code);
}
