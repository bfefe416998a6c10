//! Finds the command that a list of words names.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use kv_core::hash::HashMap;
use kv_node::NodeHandle;
use kv_node::redis::Feature;
use kv_wire::capabilities::{ACL_SELECTORS, Capabilities};

use super::collections::INTERNAL;
use super::command::{Command, Flag, Handler};
use super::definitions::{HELP, all};
use super::hints::hint;
use crate::arguments::{Arguments, Keyword, parse_integer};
use crate::commands::multi;
use crate::commands::multi::sort::Sort;
use crate::commands::multi::streams::StreamRead;
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};

static BY_NAME: LazyLock<HashMap<Vec<u8>, &'static Command>> = LazyLock::new(|| {
    let commands = all().chain(all().flat_map(Command::subcommands));
    commands.map(|command| (command.name.to_uppercase().into_bytes(), command)).collect()
});

/// Every command that [`resolve`] can return.
pub fn indexed() -> impl Iterator<Item = &'static Command> {
    all().chain(all().flat_map(Command::subcommands)).chain([&HELP])
}

/// The commands and limits of a node.
pub fn capabilities(node: &NodeHandle) -> Capabilities {
    let mut commands = Vec::from_iter(indexed().map(|command| command.name.into()));
    if node.redis.gate.allows(Feature::Version10) {
        commands.push(ACL_SELECTORS.into());
    }
    let ordinary = node.config.limits(false);
    let transactional = node.config.limits(true);
    Capabilities { commands, databases: node.config.node.resp.databases, ordinary, transactional }
}

/// The command's index in [`indexed`].
pub fn position(command: &'static Command) -> usize {
    static BY_ADDRESS: LazyLock<HashMap<usize, usize>> =
        LazyLock::new(|| indexed().map(|command| std::ptr::from_ref(command).addr()).zip(0..).collect());
    BY_ADDRESS[&std::ptr::from_ref(command).addr()]
}

/// Looks up a command, or `container|subcommand`, in either case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    BY_NAME.get(Keyword::new(name).as_bytes()).copied()
}

/// Like [`find`], but includes the commands that are valid only in programs.
pub fn find_step(name: &[u8]) -> Option<&'static Command> {
    find(name).or_else(|| INTERNAL.iter().find(|command| name.eq_ignore_ascii_case(command.name.as_bytes())))
}

impl Command {
    /// Whether the command or its container has the flag.
    pub fn inherits(&self, flag: Flag) -> bool {
        let container = self.name.split_once('|').and_then(|(name, _)| find(name.as_bytes()));
        self.has(flag) || container.is_some_and(|container| container.has(flag))
    }
}

/// A command with a valid number of arguments.
#[derive(Clone)]
pub struct Call {
    pub command: &'static Command,
    /// Including the name.
    pub words: Vec<Bytes>,
}

impl Call {
    pub fn arguments(&self) -> Arguments<'_> {
        self.command.arguments(&self.words)
    }

    /// A destination comes first.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let [first, last, step] = match self.command.handler {
            handler if handler.runs_script() && parse_integer(&self.words[2]) == Ok(1) => [3, 3, 1],
            _ => self.command.key_positions,
        };
        let end = if last < 0 { self.words.len() as i64 + last } else { last } + 1;
        let fixed = self.words.iter().take(end as usize).skip(first.max(1) as usize).step_by(step.max(1) as usize);
        let stride = 1 + usize::from(self.command.has(Flag::CountsPairs));
        let counted = self.counted_keys(stride).unwrap_or_default().iter().step_by(stride);
        self.optional_destination().into_iter().chain(fixed).chain(counted)
    }

    /// Like [`Call::keys`], but also for a script with several keys.
    pub fn declared_keys(&self) -> impl Iterator<Item = &Bytes> {
        let is_script = self.command.handler.runs_script();
        let count = is_script.then(|| parse_integer(&self.words[2]).unwrap_or(0)).filter(|count| *count > 1);
        self.keys().chain(self.words.iter().skip(3).take(count.unwrap_or(0) as usize))
    }

    /// Whether all its arguments concern one key.
    pub fn is_single_key(&self) -> bool {
        matches!((self.command.handler, self.words.len()), (Handler::Key(_), _) | (Handler::PerKey(..), 2))
    }

    fn optional_destination(&self) -> Option<&Bytes> {
        match self.command.has(Flag::MayStore) {
            false => None,
            true if self.command.has(Flag::Sorts) => Sort::parse(self.arguments()).ok()?.1.destination,
            true => multi::algebra::radius_destination(&self.arguments()),
        }
    }

    /// Whether it reads keys besides [`Call::keys`].
    pub fn reads_any_key(&self) -> bool {
        self.command.has(Flag::Sorts) && Sort::parse(self.arguments()).is_ok_and(|(_, sort)| sort.has_patterns())
    }

    pub fn needs_access_to_all_keys(&self) -> bool {
        self.command.has(Flag::Sorts) && Sort::parse(self.arguments()).is_ok_and(|(_, sort)| sort.needs_all_keys())
    }

    pub fn stream_read(&self) -> Option<StreamRead<'_>> {
        self.command.has(Flag::ReadsStreams).then(|| StreamRead::parse(self.arguments()).ok())?
    }

    /// Whether it waits for keys.
    #[inline]
    pub fn blocks(&self) -> bool {
        !self.command.flags.is_empty()
            && (self.command.awaited_kind().is_some() || self.stream_read().is_some_and(|read| read.blocks))
    }

    /// `None` if the count is invalid. The command then fails before it uses any key.
    fn counted_keys(&self, stride: usize) -> Option<&[Bytes]> {
        if let Some(read) = self.stream_read() {
            return Some(read.keys);
        }
        let position = |flag: &Flag| if let Flag::KeyCountAt(position) = flag { Some(*position) } else { None };
        let (count, rest) = self.words[self.command.flags.iter().find_map(position)?..].split_first()?;
        rest.get(..usize::try_from(parse_integer(count).ok()?).ok()?.checked_mul(stride)?)
    }

    /// For a blocking command: the keys to wait on, and the timeout, which is `None` for forever.
    ///
    /// # Errors
    /// The command's own reply to invalid arguments.
    pub fn blocking(&self) -> CommandResult<Option<(Vec<Bytes>, Option<Duration>)>> {
        self.blocks().then(|| multi::blocking(self.arguments())).transpose()
    }
}

pub fn resolve(words: Vec<Bytes>) -> CommandResult<Call> {
    let (name, arguments) = words.split_first().ok_or(CommandError::Syntax)?;
    let mut command = find(name).filter(|_| !name.contains(&b'|')).ok_or_else(|| unknown_command(name, arguments))?;
    if let (Handler::Container(subcommands), Some(name)) = (command.handler, arguments.first()) {
        let is_named = |sub: &&Command| sub.name.as_bytes()[command.name.len() + 1..].eq_ignore_ascii_case(name);
        let help = name.eq_ignore_ascii_case(b"help").then_some(&HELP);
        if help.is_some() && arguments.len() > 1 {
            return Err(CommandError::other(format!("wrong number of arguments for '{}|help' command", command.name)));
        }
        command = subcommands.iter().find(is_named).or(help).ok_or_else(|| unknown_subcommand(command, name))?;
    }
    if !command.accepts(words.len()) {
        return Err(CommandError::Arity(command.name));
    }
    let mut call = Call { command, words };
    if command.has(Flag::MayStore) && call.optional_destination().is_none() {
        call.command = find(format!("{}_ro", command.name).as_bytes()).unwrap_or(command);
    }
    Ok(call)
}

fn unknown_command(name: &[u8], arguments: &[Bytes]) -> CommandError {
    let shown = quote(name, QUOTE_BYTES_MAX);
    match hint(&shown) {
        Some(hint) => CommandError::other(format!("unknown command '{shown}': {hint}")),
        None => unknown_name(name, arguments),
    }
}

pub(super) fn unknown_name(name: &[u8], arguments: &[Bytes]) -> CommandError {
    let name = quote(name, QUOTE_BYTES_MAX);
    let mut shown = String::new();
    for argument in arguments {
        let Some(room @ 1..) = QUOTE_BYTES_MAX.checked_sub(shown.len()) else { break };
        shown.extend(["'", &quote(argument, room), "' "]);
    }
    CommandError::other(format!("unknown command '{name}', with args beginning with: {shown}"))
}

fn unknown_subcommand(container: &Command, name: &[u8]) -> CommandError {
    let name = quote(name, QUOTE_BYTES_MAX);
    CommandError::other(match hint(&format!("{}|{name}", container.name)) {
        Some(hint) => format!("unknown subcommand '{name}': {hint}"),
        None => {
            let known: Vec<_> =
                container.subcommands().iter().map(|sub| &sub.name[container.name.len() + 1..]).collect();
            format!("unknown subcommand '{name}'. Try one of {}.", known.join(", ").to_uppercase())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::split;

    #[test]
    fn the_table_is_consistent() {
        for command in all().chain(all().flat_map(Command::subcommands)) {
            let name = command.name;
            assert!(find(name.as_bytes()).is_some_and(|found| std::ptr::eq(found, command)), "{name} is not unique");
            assert_eq!(name, name.to_lowercase());
            // One pattern gives the hint for all search commands that are missing.
            assert!(hint(name).is_none() || name.starts_with("ft."), "{name}");
            assert!(command.subcommands().iter().all(|sub| sub.name.starts_with(&format!("{name}|"))), "{name}");
            assert_eq!(command.uses_all_keys(), command.atomic.is_some() && command.key_positions[0] == 0, "{name}");
            if let Handler::PerKey(single, _) = command.handler {
                assert!(matches!(find(single.as_bytes()).unwrap().handler, Handler::Key(_)), "{name}");
            }
        }
    }

    #[test]
    fn keys_are_found_among_the_arguments() {
        for (line, keys) in [
            ("PING a", ""),
            ("mSet a 1 b 2", "a b"),
            ("MEMORY usage a", "a"),
            ("EVAL s 1 a b", "a"),
            ("EVAL s 0 a", ""),
            ("MSETEX 2 a 1 b 2 NX", "a b"),
            ("JSON.MSET a $ 1 b $ 2", "a b"),
            ("BLPOP a b 0", "a b"),
            ("BLMPOP 0 2 a b LEFT", "a b"),
            ("ZUNIONSTORE a 2 b c WEIGHTS 1 2", "a b c"),
            ("ZUNIONSTORE a 3 b c", "a"),
        ] {
            assert_eq!(Vec::from_iter(resolve(split(line)).unwrap().keys().cloned()), split(keys), "{line}");
        }
        assert!(resolve(split("memory|usage a b")).is_err() && resolve(split("kv.dump a")).is_err());
    }

    #[test]
    fn blocking_commands_name_their_sources_and_timeout() {
        let blocking = |line| resolve(split(line)).unwrap().blocking();
        assert_eq!(blocking("BLMOVE a b LEFT LEFT 0.5"), Ok(Some((split("a"), Some(Duration::from_millis(500))))));
        assert_eq!(blocking("BZMPOP 0 2 a b MIN"), Ok(Some((split("a b"), None))));
        assert_eq!(blocking("LPOP a"), Ok(None));
        assert!(blocking("BRPOP a -1").is_err());
    }
}
