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
    has_indexes: bool,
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
        let mut check =
            Check { options: &options, target, overview, commands: 0, origins: BTreeMap::new(), has_indexes: false };
        let mut preamble = None;
        let mut sections = vec![];
        for (index, path) in paths.iter().enumerate() {
            let in_file = |error| CliError::file(path, error);
            let mut start = 0;
            if index == 0 && has_preamble(path).map_err(in_file)? {
                let input = BufReader::new(File::open(path).map_err(in_file)?);
                start = rdb::check(input, None, path, Layout::Preamble, &mut check.overview)?;
                preamble = Some(path.clone());
            }
            let end = check.commands_of(path, start, index + 1 == paths.len())?;
            sections.push(Section { path: path.clone(), start, end });
        }
        let Check { mut overview, commands, origins, has_indexes, .. } = check;
        if has_indexes {
            note("warning: search indexes are left out; run their FT.CREATE again");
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
}

fn has_preamble(path: &Path) -> io::Result<bool> {
    let mut head = vec![];
    File::open(path)?.take(9).read_to_end(&mut head)?;
    Ok(kv_rdb::has_magic(&head))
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
                Err(ReadError::Invalid(reason)) => return Err(refuse(reason)),
            };
            match Role::of(&command[0]) {
                Role::Multi => is_in_transaction = true,
                Role::Exec => is_in_transaction = false,
                Role::Swap | Role::Function => deferred.push(command),
                role => self.note_command(role, &command).map_err(refuse)?,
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

    fn note_command(&mut self, role: Role, command: &Words) -> Result<(), String> {
        let databases: &mut BTreeSet<u32> = &mut self.overview.databases;
        match role {
            Role::Select => {
                databases.insert(database_at(command, 1)?);
                return Ok(());
            }
            Role::Move | Role::Copy => databases.extend(second_database(command)?),
            Role::Index => self.has_indexes = true,
            Role::Data if !self.target.supports(command) => {
                let name = command[0][..command[0].len().min(64)].escape_ascii();
                return Err(format!("the command '{name}' is unknown, or has the wrong number of arguments"));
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
