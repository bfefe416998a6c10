//! The second pass over an AOF, which runs its commands.
//!
//! No client sees the data meanwhile, so transactions need no atomicity, and each database has a batch of its own.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_backup::snapshot::{Snapshot, Stored};
use kv_cli_runtime::{CliError, CliFuture, count, key_names, note, now_ms};
use kv_client::{AnyContents, Builder, TypedValue};
use kv_core::collection::Kind;
use kv_core::database::database_number;
use kv_resp::Reply;

use super::reader::Reader;
use super::times::{original, postpone_after_script, postpone_command};
use super::{Aof, Role, Section, Target, Words, database_at, destination, second_database, swap};

/// For all databases together.
const BATCH_COMMANDS: usize = 2048;
const BATCH_BYTES: usize = 1 << 20;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const RECORD_MESSAGE: &str = "xidmprecord";

struct Replay<'a> {
    target: &'a dyn Target,
    /// Where the commands of each swapped database go at this point of the AOF.
    destinations: BTreeMap<u32, u32>,
    /// The databases that the AOF uses.
    databases: &'a [u32],
    batches: BTreeMap<u32, Vec<Words>>,
    batch_commands: usize,
    batch_bytes: usize,
    /// By SHA-1 digest.
    scripts: HashMap<Vec<u8>, Bytes>,
}

impl Aof {
    /// Call it after the keys of the preamble are written. Returns the number of commands.
    pub fn replay<'a>(&'a self, target: &'a dyn Target, databases: &'a [u32], client: Builder) -> CliFuture<'a, u64> {
        Box::pin(async move {
            if self.commands == 0 {
                return Ok(0);
            }
            let mut replay = Replay {
                target,
                destinations: self.destinations.clone(),
                databases,
                batches: BTreeMap::new(),
                batch_commands: 0,
                batch_bytes: 0,
                scripts: HashMap::new(),
            };
            for section in &self.sections {
                self.replay_section(section, &mut replay).await?;
            }
            replay.flush().await?;
            replay.restore_times(client).await?;
            Ok(self.commands)
        })
    }

    async fn replay_section(&self, section: &Section, replay: &mut Replay<'_>) -> Result<(), CliError> {
        let Section { path, start, end } = section;
        let mut reader = Reader::open(path, *start, &self.options).map_err(|error| CliError::file(path, error))?;
        let mut selected = 0;
        let mut logged = Instant::now();
        while reader.offset < *end {
            let Ok(Some(command)) = reader.next_command() else {
                return Err(CliError::file(path, "it has changed during the load; stop the server that writes it"));
            };
            replay.apply(command, &mut selected).await?;
            if logged.elapsed() >= LOG_INTERVAL {
                logged = Instant::now();
                note(format_args!("progress: {} of {} of {}", reader.offset, count(*end, "byte"), path.display()));
            }
        }
        Ok(())
    }
}

impl Replay<'_> {
    async fn apply(&mut self, mut command: Words, selected: &mut u32) -> Result<(), CliError> {
        let database = destination(&self.destinations, *selected);
        match Role::of(&command[0]) {
            Role::Select => *selected = database_at(&command, 1).map_err(CliError::Usage)?,
            Role::Swap => swap(&mut self.destinations, &command).map_err(CliError::Usage)?,
            Role::Multi | Role::Exec | Role::Function | Role::Index | Role::WithoutEffect => {}
            Role::FlushAll => {
                for database in self.databases {
                    self.add(*database, vec!["flushdb".into()]).await?;
                }
            }
            Role::Move | Role::Copy => match second_database(&command).map_err(CliError::Usage)? {
                Some(second) => self.transfer(&command, database, destination(&self.destinations, second)).await?,
                None => self.add(database, command).await?,
            },
            Role::Script => {
                if let [_, _, source] = &command[..] {
                    self.remember_script(source);
                }
            }
            Role::EvalSha => {
                let source = command.get(1).and_then(|digest| self.scripts.get(&digest.to_ascii_lowercase()));
                command[1] = source.cloned().ok_or(CliError::Usage("the AOF calls a script that it lacks".into()))?;
                command[0] = "eval".into();
                self.add_script(database, command).await?;
            }
            Role::Data => {
                match &command[0][..] {
                    b"eval" => {
                        self.remember_script(&command[1]);
                        return self.add_script(database, command).await;
                    }
                    b"xadd" => return self.add_entry(database, command).await,
                    b"xtrim" => _ = remove_options(&mut command),
                    _ => postpone_command(&mut command, now_ms()),
                }
                self.add(database, command).await?;
            }
        }
        Ok(())
    }

    /// Redis 6 and older can log a script instead of its effects.
    async fn add_script(&mut self, database: u32, eval: Words) -> Result<(), CliError> {
        let postponement = postpone_after_script(&eval);
        self.add(database, eval).await?;
        match postponement {
            Some(command) => self.add(database, command).await,
            None => Ok(()),
        }
    }

    /// Redis logs `XADD IDMP` with the entry's ID, which a client could not send.
    async fn add_entry(&mut self, database: u32, mut command: Words) -> Result<(), CliError> {
        let RemovedOptions { idempotency, end } = remove_options(&mut command);
        let id = command.get(end).cloned().unwrap_or_default();
        let key = command[1].clone();
        // Only a repeated message, which has added nothing, is logged without its ID.
        if !idempotency.is_empty() && id == "*" {
            return Ok(());
        }
        self.add(database, command).await?;
        // KV derives other message IDs for `IDMPAUTO` than Redis does, so those are of no use.
        if let [_, producer, message] = &idempotency[..] {
            self.add(database, vec![RECORD_MESSAGE.into(), key, producer.clone(), message.clone(), id]).await?;
        }
        Ok(())
    }

    fn remember_script(&mut self, source: &Bytes) {
        let digest = self.target.digest_of(source);
        self.scripts.insert(digest.into_bytes(), source.clone());
    }

    /// Runs `MOVE`, or `COPY` with a database. Redis logs them only if they succeed.
    async fn transfer(&mut self, command: &Words, from: u32, to: u32) -> Result<(), CliError> {
        self.flush().await?;
        let is_move = Role::of(&command[0]) == Role::Move;
        let name = &command[1];
        let reads = ["dump", "pexpiretime"].map(|read| vec![read.into(), name.clone()]);
        let [Reply::Bulk(payload), Reply::Integer(at_ms)] = &self.run(from, reads.into()).await?[..] else {
            return Ok(());
        };
        let new_name = if is_move { name } else { &command[2] };
        let at_ms = at_ms.max(&0).to_string().into();
        let restore =
            vec!["restore".into(), new_name.clone(), at_ms, payload.clone(), "absttl".into(), "replace".into()];
        if is_move {
            self.add(from, vec!["del".into(), name.clone()]).await?;
        }
        self.add(to, restore).await
    }

    async fn add(&mut self, database: u32, command: Words) -> Result<(), CliError> {
        let bytes = command.iter().map(|word| size_of::<Bytes>() + word.len()).sum::<usize>();
        if self.batch_commands >= BATCH_COMMANDS || self.batch_bytes + bytes > BATCH_BYTES {
            self.flush().await?;
        }
        self.batch_commands += 1;
        self.batch_bytes += bytes;
        self.batches.entry(database).or_default().push(command);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), CliError> {
        self.batch_commands = 0;
        self.batch_bytes = 0;
        for (database, commands) in std::mem::take(&mut self.batches) {
            self.run(database, commands).await?;
        }
        Ok(())
    }

    /// Redis logs no command that fails, so an error means that the data would differ.
    async fn run(&self, database: u32, commands: Vec<Words>) -> Result<Vec<Reply>, CliError> {
        let replies = self.target.run(database, commands.clone()).await?;
        for (command, reply) in commands.iter().zip(&replies) {
            // A message cannot be recorded if its own `XADD` has trimmed it, or while an earlier one is remembered.
            if let Reply::Error(error) = reply
                && command[0] != RECORD_MESSAGE
            {
                return Err(CliError::Usage(format!(
                    "the AOF's command `{}` fails in database {database}: {}",
                    command[0].escape_ascii(),
                    without_data(&command[0], error)
                )));
            }
        }
        Ok(replies)
    }

    /// This deletes the keys and fields whose time has passed.
    async fn restore_times(&mut self, client: Builder) -> Result<(), CliError> {
        let mut snapshot = Snapshot::take(&client.connect().await?).await?;
        while let Some(page) = snapshot.next_page(&|_| true).await? {
            for (key, stored) in page.items {
                let Some(database) = database_number(&key.bucket) else { continue };
                let expires_ms = match &stored {
                    Stored::Large { collection, expires_ms, .. } => {
                        let unreadable = |error| CliError::Usage(format!("{}: {error}", key_names::show(&key)));
                        if collection.open().map_err(unreadable)?.kind() == Kind::Hash {
                            for part in collection.parts(0) {
                                self.restore_fields(database, &key.name, &part.map_err(unreadable)?).await?;
                            }
                        }
                        *expires_ms
                    }
                    Stored::Values(values) => match &values[0] {
                        TypedValue::String(value) => value.expires_ms,
                        TypedValue::Collection { contents, expires_ms, .. } => {
                            if let Some(contents) = contents {
                                self.restore_fields(database, &key.name, contents).await?;
                            }
                            *expires_ms
                        }
                    },
                };
                if let Some(at_ms) = expires_ms.and_then(original) {
                    self.add(database, vec!["pexpireat".into(), key.name, at_ms.to_string().into()]).await?;
                }
            }
        }
        self.flush().await
    }

    async fn restore_fields(&mut self, database: u32, name: &Bytes, contents: &AnyContents) -> Result<(), CliError> {
        let AnyContents::ExpiringHash(fields) = contents else { return Ok(()) };
        for (field, _, at_ms) in fields {
            if let Some(at_ms) = at_ms.and_then(original) {
                let at_ms = at_ms.to_string().into();
                let command =
                    vec!["hpexpireat".into(), name.clone(), at_ms, "fields".into(), "1".into(), field.clone()];
                self.add(database, command).await?;
            }
        }
        Ok(())
    }
}

struct RemovedOptions {
    /// `IDMP` or `IDMPAUTO` with its arguments, if there was one.
    idempotency: Words,
    /// The position after the remaining options.
    end: usize,
}

/// Removes those options of `XADD` or `XTRIM` that are valid only in an AOF. Redis logs an approximate trim as an exact
/// one, but keeps its `LIMIT`, which only an approximate one may have.
fn remove_options(command: &mut Words) -> RemovedOptions {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let mut idempotency = vec![];
    let mut is_approximate = false;
    let mut at = 2;
    while at + 1 < command.len() {
        let word = &command[at];
        if is(word, "limit") && is_approximate {
            at += 2;
        } else if is(word, "limit") {
            command.drain(at..at + 2);
        } else if is(word, "maxlen") || is(word, "minid") {
            is_approximate = command[at + 1] == "~";
            at += if is_approximate || command[at + 1] == "=" { 3 } else { 2 };
        } else if is(word, "idmp") && at + 2 < command.len() {
            idempotency = command.drain(at..at + 3).collect();
        } else if is(word, "idmpauto") {
            idempotency = command.drain(at..at + 2).collect();
        } else if word.first().is_some_and(u8::is_ascii_alphabetic) {
            at += 1;
        } else {
            // The entry's ID ends the options.
            break;
        }
    }
    RemovedOptions { idempotency, end: at }
}

/// The part of an error reply that the node may log. Redis's errors put arguments in quotes, and a script's may have
/// anything after the code.
fn without_data<'e>(command: &[u8], error: &'e str) -> &'e str {
    let is_script = command.to_ascii_lowercase().starts_with(b"eval");
    let end = if is_script { error.find(' ') } else { error.find(['\'', '"']) };
    error[..end.unwrap_or(error.len())].trim_end()
}
