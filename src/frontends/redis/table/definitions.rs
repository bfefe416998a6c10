//! Every command, in the groups of the reference.

use super::collections::{HASHES, LISTS, SETS, SORTED_SETS};
use super::command::Class::Login;
use super::command::{Command, Handler, Introspection};
use super::keys::{ALL_KEYS, GENERIC, KV, SEVERAL_KEYS};
use super::scripting::{SCRIPTING, TRANSACTIONS};
use super::server::{CONNECTION, SERVER};
use super::strings::{BITMAPS, HYPERLOGLOGS, NUMBERS, STRINGS};

pub static GROUPS: &[(&str, &[Command])] = &[
    ("string", STRINGS),
    ("number", NUMBERS),
    ("bitmap", BITMAPS),
    ("hyperloglog", HYPERLOGLOGS),
    ("hash", HASHES),
    ("set", SETS),
    ("sorted set", SORTED_SETS),
    ("list", LISTS),
    ("stream", super::streams::COMMANDS),
    ("geo", super::geo::COMMANDS),
    ("json", super::modules::JSON),
    ("bloom filter", super::modules::BLOOM),
    ("search", super::search::COMMANDS),
    ("generic", GENERIC),
    ("several keys", SEVERAL_KEYS),
    ("all keys", ALL_KEYS),
    ("pub/sub", super::pubsub::COMMANDS),
    ("transactions", TRANSACTIONS),
    ("scripting", SCRIPTING),
    ("connection", CONNECTION),
    ("server", SERVER),
    ("users", super::acl::COMMANDS),
    ("persistence", super::persistence::COMMANDS),
    ("failover", super::topology::COMMANDS),
    ("kv", KV),
];

/// A subcommand of every container.
pub static HELP: Command = Command::new("help", 2, Login, "", Handler::Introspection(Introspection::Help));

/// Without subcommands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}
