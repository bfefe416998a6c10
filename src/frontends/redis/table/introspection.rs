//! The `COMMAND` command.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::glob::Pattern;
use kv_resp::Reply;

use super::categories::{CATEGORIZED, categorized_index, commands_in};
use super::command::{Access, Command, Flag, Introspection};
use super::definitions::{GROUPS, all};
use super::lookup::{Call, find};
use crate::arguments::{Arguments, check_pattern_length};
use crate::error::{CommandError, CommandResult};
use crate::store::acl::Renames;

/// A description is about a hundred times the size of the name that requests it.
const NAMES_MAX: usize = 10_000;

/// `None` is `COMMAND` without a subcommand.
pub fn introspect(subcommand: Option<Introspection>, call: &Call, renames: &Renames) -> CommandResult {
    let names = call.arguments().rest();
    if names.len() > NAMES_MAX && subcommand != Some(Introspection::GetKeys) {
        return Err(CommandError::other(format!("COMMAND takes at most {NAMES_MAX} names")));
    }
    let named = names.iter().map(|name| match renames.get(name) {
        Some(original) => find(original?.as_bytes()),
        None => find(name),
    });
    let enabled = || all().filter(|command| !renames.disables(command.name));
    Ok(match subcommand.unwrap_or(Introspection::Info) {
        Introspection::GetKeys => keys_of(names, renames)?,
        Introspection::Help => find(&call.words[0]).map_or(Reply::Null, help),
        Introspection::Count => Reply::count(enabled().count()),
        Introspection::List => list(names, renames)?,
        Introspection::Info if names.is_empty() => Reply::Array(enabled().map(describe).collect()),
        Introspection::Info => Reply::Array(named.map(|command| command.map_or(Reply::Null, describe)).collect()),
        Introspection::Docs => {
            let named: BTreeSet<_> = named.flatten().map(|command| command.name).collect();
            Reply::map(GROUPS.iter().flat_map(|(group, commands)| {
                let wanted = commands.iter().filter(|command| names.is_empty() || named.contains(command.name));
                wanted
                    .filter(|command| !renames.disables(command.name))
                    .map(|command| (command.name, document(command, group)))
            }))
        }
    })
}

fn list(arguments: &[Bytes], renames: &Renames) -> CommandResult {
    let lowercase = Vec::from_iter(arguments.iter().map(|argument| argument.to_ascii_lowercase()));
    let pattern: &[u8] = match Vec::from_iter(lowercase.iter().map(Vec::as_slice))[..] {
        [] => b"*",
        [b"filterby", b"pattern", pattern] => pattern,
        [b"filterby", b"module", b"rejson"] => b"json.*",
        [b"filterby", b"module", b"bf"] => b"bf.*",
        [b"filterby", b"module", b"search"] => b"ft.*",
        [b"filterby", b"module", _] => return Ok(Reply::Array(vec![])),
        [b"filterby", b"aclcat", category] => {
            let category = str::from_utf8(category).unwrap_or_default();
            return Ok(Reply::Array(commands_in(category, renames).map(Reply::text).collect()));
        }
        _ => return Err(CommandError::Syntax),
    };
    check_pattern_length(pattern.len())?;
    let pattern = Pattern::new(pattern);
    let names = all().chain(all().flat_map(Command::subcommands)).map(|command| command.name);
    let names = names.filter(|name| !renames.disables(name));
    Ok(Reply::Array(names.filter(|name| pattern.matches(name.as_bytes())).map(Reply::text).collect()))
}

fn keys_of(words: &[Bytes], renames: &Renames) -> CommandResult {
    let call = renames.resolve(words.to_vec()).map_err(|error| match error {
        CommandError::Arity(_) => CommandError::other("Invalid number of arguments specified for command"),
        _ => CommandError::other("Invalid command specified"),
    })?;
    let mut keys = Vec::from_iter(call.keys().cloned().map(Reply::Bulk));
    if call.command.handler.runs_script() {
        let mut arguments = Arguments::new("", &words[2..]);
        let declared = arguments.clamped().and_then(|count| arguments.take(count)).unwrap_or_default();
        keys = declared.iter().cloned().map(Reply::Bulk).collect();
    } else if keys.is_empty() {
        return Err(CommandError::other("The command has no key arguments"));
    } else if call.command.has(Flag::MayStore) {
        keys.reverse();
    }
    Ok(Reply::Array(keys))
}

fn help(container: &Command) -> Reply {
    let mut lines = vec![format!("{} <subcommand> [<arg> ...]. Subcommands are:", container.name.to_uppercase())];
    for subcommand in container.subcommands() {
        lines.push(synopsis(subcommand).split_off(container.name.len() + 1));
        lines.extend((!subcommand.note.is_empty()).then(|| format!("    {}", subcommand.note)));
    }
    Reply::Array(lines.into_iter().chain(["HELP".into()]).map(|line| Reply::Status(line.into())).collect())
}

fn describe(command: &Command) -> Reply {
    let flags: &[&str] = match command.access {
        Access::Open => &["fast", "no_auth"],
        Access::Login | Access::Cluster(_) => &["fast"],
        Access::Read => &["readonly"],
        Access::Write | Access::Update if command.adds_data => &["write", "denyoom"],
        Access::Write | Access::Update => &["write"],
    };
    let is_movable = command.handler.runs_script()
        || command.flags.iter().any(|flag| matches!(flag, Flag::KeyCountAt(_) | Flag::ReadsStreams | Flag::MayStore));
    // Cluster clients route these by their channel.
    let is_pubsub = super::pubsub::COMMANDS.iter().any(|other| other.name == command.name);
    let flags = flags.iter().chain(is_movable.then_some(&"movablekeys")).chain(is_pubsub.then_some(&"pubsub"));
    let flags = flags.map(|flag| Reply::status(flag)).collect();
    let head = [Reply::text(command.name), Reply::Integer(command.arity), Reply::Array(flags)];
    let categories = categorized_index(command.name).into_iter().flat_map(|index| &CATEGORIZED[index].categories);
    let categories = categories.map(|category| Reply::Status(format!("@{category}").into())).collect();
    Reply::Array(
        head.into_iter().chain(command.key_positions.map(Reply::Integer)).chain([Reply::Array(categories)]).collect(),
    )
}

/// What redis-cli needs for `HELP` and for its hints.
fn document(command: &Command, group: &str) -> Reply {
    let subcommands = command.subcommands().iter().map(|sub| synopsis(sub).split_off(command.name.len() + 1));
    let usage = subcommands.collect::<Vec<_>>().join(" | ") + command.usage;
    let argument = [("name", &usage[..]), ("type", "string"), ("display_text", &usage)];
    let argument = (!usage.is_empty()).then(|| Reply::map(argument.map(|(name, text)| (name, Reply::text(text)))));
    Reply::map([
        ("summary", Reply::text(if command.note.is_empty() { "As in Redis." } else { command.note })),
        ("group", Reply::text(group)),
        ("arguments", Reply::Array(argument.into_iter().collect())),
    ])
}

fn synopsis(command: &Command) -> String {
    format!("{} {}", command.name.to_uppercase().replace('|', " "), command.usage).trim_end().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One command for each note that does not hold in a transactional bucket.
    const NON_TRANSACTIONAL_NOTES: &str =
        "bitop pfcount pfmerge smove blpop xread mget mset msetnx rename renamenx scan dbsize flushdb exec watch eval";

    fn holds_in_every_bucket(note: &str) -> bool {
        NON_TRANSACTIONAL_NOTES.split(' ').all(|name| find(name.as_bytes()).unwrap().note != note)
    }

    fn class(command: &Command) -> &'static str {
        match command.access {
            Access::Open | Access::Login | Access::Cluster(_) => "",
            Access::Read => "read",
            Access::Write => "write",
            Access::Update if command.has(Flag::Merges) => "merge",
            Access::Update if command.is_conditional.is_some() => "merge; update with a condition",
            Access::Update => "update",
        }
    }

    /// The subcommands, or else the command itself.
    fn leaves(command: &Command) -> &[Command] {
        if command.subcommands().is_empty() { std::slice::from_ref(command) } else { command.subcommands() }
    }

    /// The manual has a page or a section that says what the notes of these commands say.
    const DESCRIBED_ELSEWHERE: &str = "wait waitaof monitor info slowlog script acl sentinel cluster role readonly \
                                       auth save bgsave bgrewriteaof lastsave shutdown sync replicaof slaveof exec \
                                       watch eval";

    /// Each distinct value of `property`, with the names of the commands that have it.
    fn names_by<'a>(
        commands: impl Iterator<Item = &'a Command>,
        property: fn(&Command) -> &'static str,
    ) -> Vec<(&'static str, String)> {
        let mut rows: Vec<(&'static str, String)> = vec![];
        for command in commands.flat_map(leaves) {
            let name = command.name.to_uppercase().replace('|', " ");
            match rows.iter().position(|row| row.0 == property(command)) {
                Some(index) => rows[index].1 += &format!(", `{name}`"),
                None => rows.push((property(command), format!("`{name}`"))),
            }
        }
        rows
    }

    #[test]
    fn a_filter_is_applied_or_rejected() {
        let filtered = |filter| list(&crate::arguments::split(filter), &Renames::default()).ok();
        assert_eq!(filtered("FILTERBY PATTERN LP?P"), Some(Reply::Array(vec![Reply::text("lpop")])));
        assert_eq!(filtered("FILTERBY MODULE ReJSON"), filtered("FILTERBY PATTERN json.*"));
        assert_eq!(filtered("FILTERBY MODULE search"), filtered("FILTERBY PATTERN ft.*"));
        assert_eq!(filtered("FILTERBY MODULE other"), Some(Reply::Array(vec![])));
        assert_eq!(filtered("FILTERBY ACLCAT HyperLogLog"), filtered("FILTERBY PATTERN pf*"));
        assert_eq!(filtered("FILTERBY"), None);
    }

    #[test]
    fn the_manual_has_every_command() {
        let mut classes = String::from("| Group | Class | Commands |\n|---|---|---|\n");
        for (group, commands) in GROUPS {
            for (class, names) in names_by(commands.iter(), class) {
                classes += &format!("| {group} | {class} | {names} |\n");
            }
        }
        let mut general = String::from("| Commands | Note |\n|---|---|\n");
        let mut non_transactional = String::from("| Commands | In an ordinary or merging bucket |\n|---|---|\n");
        let (own, standard): (Vec<&Command>, Vec<&Command>) = all().partition(|each| each.name.starts_with("kv."));
        let noted = standard.into_iter().filter(|command| !DESCRIBED_ELSEWHERE.split(' ').any(|it| it == command.name));
        for (note, names) in names_by(noted, |command| command.note) {
            if !note.is_empty() {
                let table = if holds_in_every_bucket(note) { &mut general } else { &mut non_transactional };
                *table += &format!("| {names} | {note} |\n");
            }
        }
        let mut extensions = String::from("| Syntax | Effect |\n|---|---|\n");
        for command in own {
            extensions += &format!("| `{}` | {} |\n", synopsis(command).replace('|', "\\|"), command.note);
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/redis.md");
        let mut page = std::fs::read_to_string(path).unwrap();
        for table in [classes, general, non_transactional, extensions] {
            let is_same_table = |block: &&str| block.lines().next() == table.lines().next();
            let written = page.trim_end().split("\n\n").find(is_same_table).unwrap();
            if written != table.trim_end() {
                assert!(std::env::var_os("KV_UPDATE_DOCS").is_some(), "redis.md is outdated; set KV_UPDATE_DOCS=1");
                page = page.replace(written, table.trim_end());
                std::fs::write(path, &page).unwrap();
            }
        }
    }
}
