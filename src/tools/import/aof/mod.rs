//! Loads the append-only file (AOF) of Redis 6 to 8 or Valkey into empty databases that no client uses yet.
//!
//! 1. The [`manifest`] names the files. The first one may start with an RDB file, the preamble.
//! 2. The `check` reads all files before anything is written. It finds a cut tail and unknown commands, and collects
//!    the function libraries.
//! 3. The caller copies the keys of the preamble, and the `replay` runs the commands, some after a `translation`.
//!
//! A later command may extend a TTL that has passed by now, so no key may expire during the load. The node is
//! therefore in its [replay mode](Target::set_replaying) during the third step.

mod check;
pub mod manifest;
mod reader;
mod replay;
mod translation;

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use kv_cli_runtime::CliFuture;
use kv_resp::Reply;

/// The name of a command and its arguments.
pub type Words = Vec<Bytes>;

/// The node that runs the commands.
pub trait Target {
    /// Whether a database can run this command by itself.
    fn supports(&self, command: &Words) -> bool;

    /// The name by which `EVALSHA` calls a script.
    fn digest_of(&self, script: &[u8]) -> String;

    /// While this is set, nothing expires, and a command may exceed the limits of a transaction. The caller sets it
    /// before it copies the preamble of an AOF that [has commands](Aof::has_commands), and the replay clears it.
    fn set_replaying(&self, is_replaying: bool);

    /// Returns a reply for each command. Creates the database if necessary, even for no commands.
    fn run(&self, database: u32, commands: Vec<Words>) -> CliFuture<'_, Vec<Reply>>;
}

#[derive(Clone, Default)]
pub struct AofOptions {
    /// `aof-load-truncated`.
    pub allows_cut_tail: bool,
    /// `aof-load-corrupt-tail-max-size`.
    pub corrupt_tail_bytes_max: u64,
    /// The original of each name that `rename-command` has given, in lower case. Redis logs the new name.
    pub original_names: BTreeMap<Vec<u8>, Bytes>,
}

/// An AOF that has passed the check.
pub struct Aof {
    options: AofOptions,
    sections: Vec<Section>,
    commands: u64,
    /// Where the keys of a database belong after all `SWAPDB` commands, for the databases that those name.
    destinations: BTreeMap<u32, u32>,
}

/// The complete commands of one file.
struct Section {
    path: PathBuf,
    start: u64,
    end: u64,
}

/// What a command of an AOF is to the load.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Select,
    Multi,
    Exec,
    Swap,
    Function,
    FlushAll,
    Move,
    Copy,
    Script,
    EvalSha,
    /// Concerns a search index, which is left out as from an RDB file.
    Index,
    /// Protects a key from eviction, which KV cannot do.
    Bless,
    WithoutEffect,
    Data,
}

impl Role {
    fn of(name: &[u8]) -> Role {
        match name {
            b"select" => Role::Select,
            b"multi" => Role::Multi,
            b"exec" => Role::Exec,
            b"swapdb" => Role::Swap,
            b"function" => Role::Function,
            b"flushall" => Role::FlushAll,
            b"move" => Role::Move,
            b"copy" => Role::Copy,
            b"script" => Role::Script,
            b"evalsha" => Role::EvalSha,
            b"bless" => Role::Bless,
            b"ping" | b"publish" | b"spublish" | b"pfdebug" => Role::WithoutEffect,
            _ if name.starts_with(b"ft.") || name.starts_with(b"_ft.") => Role::Index,
            _ => Role::Data,
        }
    }
}

fn number<N: std::str::FromStr>(word: &[u8]) -> Option<N> {
    str::from_utf8(word).ok()?.parse().ok()
}

fn database_at(command: &Words, position: usize) -> Result<u32, String> {
    let database = command.get(position).and_then(|word| number(word));
    database.ok_or_else(|| format!("the command {} has an invalid database", command[0].escape_ascii()))
}

/// The other database of `MOVE` or `COPY`.
fn second_database(command: &Words) -> Result<Option<u32>, String> {
    if Role::of(&command[0]) == Role::Move {
        return database_at(command, 2).map(Some);
    }
    let option = (3..command.len()).find(|at| command[*at].eq_ignore_ascii_case(b"db"));
    option.map(|at| database_at(command, at + 1)).transpose()
}

fn destination(destinations: &BTreeMap<u32, u32>, database: u32) -> u32 {
    destinations.get(&database).copied().unwrap_or(database)
}

fn swap(databases: &mut BTreeMap<u32, u32>, command: &Words) -> Result<(), String> {
    let first = database_at(command, 1)?;
    let second = database_at(command, 2)?;
    let swapped = [(first, destination(databases, second)), (second, destination(databases, first))];
    databases.extend(swapped);
    Ok(())
}
