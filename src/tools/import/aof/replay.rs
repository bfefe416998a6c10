//! The second pass over an AOF, which runs its commands.
//!
//! No client sees the data meanwhile, so transactions need no atomicity, and each database has a batch of its own.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_cli_runtime::{CliError, CliFuture, count, note};
use kv_resp::Reply;

use super::reader::Reader;
use super::translation::{RECORD_MESSAGE, translate};
use super::{Aof, Role, Section, Target, Words, database_at, destination, second_database, swap};

/// For all databases together.
const BATCH_COMMANDS: usize = 2048;
const BATCH_BYTES: usize = 1 << 20;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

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
    pub fn replay<'a>(&'a self, target: &'a dyn Target, databases: &'a [u32]) -> CliFuture<'a, u64> {
        Box::pin(async move {
            if !self.has_commands() {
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
            target.set_replaying(false);
            for database in databases {
                replay.await_expiry(*database).await?;
            }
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
            Role::Multi | Role::Exec | Role::Function | Role::Index | Role::Bless | Role::WithoutEffect => {}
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
                self.add(database, command).await?;
            }
            Role::Data => {
                // Redis 6 and older can log a script instead of its effects.
                if command[0] == "eval" {
                    self.remember_script(&command[1]);
                }
                for translated in translate(command) {
                    self.add(database, translated).await?;
                }
            }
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

    /// Waits until the keys whose time has passed are deleted, which a leader does in turns between requests.
    async fn await_expiry(&self, database: u32) -> Result<(), CliError> {
        let mut previous = None;
        loop {
            let size = self.run(database, vec![vec!["dbsize".into()]]).await?.pop();
            if size == previous {
                return Ok(());
            }
            previous = size;
        }
    }
}

/// The part of an error reply that the node may log. Redis's errors put arguments in quotes, and a script's may have
/// anything after the code.
fn without_data<'e>(command: &[u8], error: &'e str) -> &'e str {
    let is_script = command.to_ascii_lowercase().starts_with(b"eval");
    let end = if is_script { error.find(' ') } else { error.find(['\'', '"']) };
    error[..end.unwrap_or(error.len())].trim_end()
}
