//! Checks a call against ACL rules, in the way that Redis does.

use std::borrow::Cow;
use std::sync::LazyLock;

use bytes::Bytes;
use kv_core::access::acl::{CommandRule, KeyAccess, Permissions, Selector};
use kv_wire::peer::TopicKind;

use super::categories::{CATEGORIZED, Categorized, categorized_index};
use super::command::{Access, Command, Control, Flag, Handler};
use super::definitions::HELP;
use super::lookup::{Call, indexed, position};
use crate::arguments::parse_integer;
use crate::store::acl::{DatabaseChoice, Denial, DenialReason};

/// These reveal no value, so any pattern that matches the key allows them.
const METADATA: &str = "exists hexists hlen hstrlen llen memory|usage object|encoding object|freq object|idletime \
    object|refcount scard sismember strlen touch type watch xlen zcard";
/// The updates that Redis allows without the permission to read. Any other needs both permissions.
const WRITE_ONLY: &str = "append delex expire expireat geoadd hdel hexpire hexpireat hmset hpersist hpexpire \
    hpexpireat hset hsetex hsetnx linsert lpush lpushx lrem lset ltrim msetex msetnx persist pexpire pexpireat pfadd \
    restore restore-asking rpush rpushx sadd setnx setrange srem xack xackdel xadd xdel xdelex \
    xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid xnack xsetid xtrim zadd zrem \
    xcfgset xidmprecord zremrangebylex zremrangebyrank zremrangebyscore";

/// KV's own commands, with those of Redis that they stand for.
const STAND_FOR: [(&str, &[&str]); 4] =
    [("kv.get", &["get"]), ("kv.set", &["set"]), ("kv.del", &["del"]), ("kv.resolve", &["get", "set"])];

/// What rules need to know of a command, whatever its arguments.
struct RuleFacts {
    /// In [`CATEGORIZED`]. `None` for `HELP`.
    index: Option<usize>,
    /// For the first of [`Call::declared_keys`], and for the others. Options can only lower it.
    key_access: (KeyAccess, KeyAccess),
    uses_database: bool,
}

#[inline]
fn facts(command: &'static Command) -> &'static RuleFacts {
    static ALL: LazyLock<Vec<RuleFacts>> = LazyLock::new(|| {
        let facts_of = |command: &Command| {
            let index = categorized_index(command.name);
            let categories = index.map_or(&[][..], |index| &CATEGORIZED[index].categories);
            let uses_database = categories.iter().any(|category| ["keyspace", "read", "write"].contains(category));
            RuleFacts { index, key_access: most_key_access(command), uses_database }
        };
        indexed().map(facts_of).collect()
    });
    &ALL[position(command)]
}

/// A selector's denial, with the position of the word that it concerns.
type Objection<'a> = (DenialReason, usize, Cow<'a, [u8]>);

/// For a connection, whose commands share the compiled rules.
pub fn check_rules(call: &Call, permissions: &Permissions, databases: DatabaseChoice) -> Result<(), Denial> {
    check(call, permissions, databases, allows_compiled)
}

/// For rules that serve too few commands to be worth compiling.
pub fn check_rules_once(call: &Call, permissions: &Permissions, databases: DatabaseChoice) -> Result<(), Denial> {
    check(call, permissions, databases, |selector, index| allows(selector, &CATEGORIZED[index]))
}

/// Whether the rules allow a single-key command on this key, whatever its other arguments are.
#[inline]
pub fn allows_single_key(
    command: &'static Command,
    key: &[u8],
    permissions: &Permissions,
    databases: DatabaseChoice,
) -> bool {
    let RuleFacts { index: Some(index), key_access: (access, _), .. } = *facts(command) else { return false };
    permissions.selectors().any(|selector| {
        selector.allows_database(databases.selected)
            && allows_compiled(selector, index)
            && selector.allows_key(key, access)
    })
}

#[inline]
fn allows_compiled(selector: &Selector, index: usize) -> bool {
    selector.compiled.0.get_or_init(|| CATEGORIZED.iter().map(|command| allows(selector, command)).collect())[index]
}

fn allows(selector: &Selector, command: &Categorized) -> bool {
    let Some((_, originals)) = STAND_FOR.iter().find(|(name, _)| *name == command.name) else {
        return selector.allows_command(&command.name, &command.categories);
    };
    let is_denied_by_name = selector.commands.iter().any(|rule| rule.name == command.name && !rule.is_allowed);
    let allows_original =
        |name: &&str| categorized_index(name).is_some_and(|index| allows(selector, &CATEGORIZED[index]));
    !is_denied_by_name && originals.iter().all(allows_original)
}

fn check(
    call: &Call,
    permissions: &Permissions,
    databases: DatabaseChoice,
    allows_command: impl Fn(&Selector, usize) -> bool,
) -> Result<(), Denial> {
    if call.command.access == Access::Open {
        return Ok(());
    }
    // Like Redis, report the selector that has allowed the most.
    let progress = |(reason, position, _): &Objection| (*reason != DenialReason::Database, *reason, *position);
    let mut furthest: Option<Objection> = None;
    for selector in permissions.selectors() {
        let Err(objection) = check_selector(call, selector, databases, &allows_command) else { return Ok(()) };
        if furthest.as_ref().is_none_or(|furthest| progress(&objection) > progress(furthest)) {
            furthest = Some(objection);
        }
    }
    furthest.map_or(Ok(()), |(reason, _, object)| Err(Denial::new(reason, &object)))
}

fn check_selector<'a>(
    call: &'a Call,
    selector: &Selector,
    databases: DatabaseChoice,
    allows_command: impl Fn(&Selector, usize) -> bool,
) -> Result<(), Objection<'a>> {
    let objection = |reason, word: &'a Bytes| {
        let position = call.words.iter().position(|other| std::ptr::eq(other, word));
        (reason, position.unwrap_or_default(), Cow::Borrowed(&word[..]))
    };
    if selector.databases.is_some()
        && let Some(denied) = used_databases(call, databases).into_iter().find(|one| !selector.allows_database(*one))
    {
        return Err((DenialReason::Database, 0, denied.to_string().into_bytes().into()));
    }
    let name = requested_name(call);
    let index = categorized_index(&name);
    if !index.is_some_and(|index| allows_command(selector, index) || allows_first_argument(call, selector, index)) {
        return Err((DenialReason::Command, 0, name.into_owned().into_bytes().into()));
    }
    if !selector.allows_all_keys(KeyAccess::BOTH) {
        if let Some(key) = denied_key(call, selector) {
            return Err(objection(DenialReason::Key, key));
        }
        if access_to_all_keys(call).is_some_and(|access| !selector.allows_all_keys(access)) {
            return Err((DenialReason::Key, 0, Cow::Borrowed(b"*")));
        }
    }
    denied_channel(call, selector).map_or(Ok(()), |channel| Err(objection(DenialReason::Channel, channel)))
}

/// The name that the client has used. `SORT` runs as `SORT_RO` unless it stores, and all containers share one `HELP`.
fn requested_name(call: &Call) -> Cow<'static, str> {
    let first = || String::from_utf8_lossy(&call.words[0]).to_ascii_lowercase();
    match call.command.name {
        name if name == HELP.name => format!("{}|{name}", first()).into(),
        name if name.ends_with("_ro") => first().into(),
        name => name.into(),
    }
}

/// Whether a rule such as `+select|1` allows the call of a command that is otherwise denied.
#[cold]
fn allows_first_argument(call: &Call, selector: &Selector, index: usize) -> bool {
    let Categorized { name, categories } = &CATEGORIZED[index];
    let Some(Ok(argument)) = call.words.get(1).map(|argument| str::from_utf8(argument)) else { return false };
    let names_argument = |rule: &&CommandRule| {
        let parts = rule.name.split_once('|');
        parts.is_some_and(|(command, allowed)| command == name && allowed.eq_ignore_ascii_case(argument))
    };
    // A later rule on a category may have overridden it.
    selector.commands.iter().find(names_argument).is_some_and(|rule| selector.allows_command(&rule.name, categories))
}

/// A database that does not exist is left out, because the command then fails by itself.
fn used_databases(call: &Call, DatabaseChoice { selected, count }: DatabaseChoice) -> Vec<u32> {
    let existing = |word: &Bytes| u32::try_from(parse_integer(word).ok()?).ok().filter(|number| *number < count);
    let mut used = match call.command.name {
        "select" => return Vec::from_iter(existing(&call.words[1])),
        "flushall" => return Vec::from_iter(0..count),
        "move" => Vec::from_iter(existing(&call.words[2])),
        "copy" => {
            let options = call.words[3..].windows(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"db"));
            options.filter_map(|pair| existing(&pair[1])).collect()
        }
        _ => vec![],
    };
    // As in Valkey, a script counts even if it declares no key.
    let has_keys = call.command.handler.runs_script() || call.command.key_positions[0] > 0;
    if has_keys || facts(call.command).uses_database {
        used.push(selected);
    }
    used
}

fn denied_key<'a>(call: &'a Call, selector: &Selector) -> Option<&'a Bytes> {
    let (first, others) = key_access(call);
    let is_denied =
        |(index, key): &(usize, &Bytes)| !selector.allows_key(key, if *index == 0 { first } else { others });
    let mut denied = call.declared_keys().enumerate().filter(is_denied);
    // Redis names the first such argument, and an optional destination follows its source.
    let named = if call.command.has(Flag::MayStore) { denied.last() } else { denied.next() };
    named.map(|(_, key)| key)
}

/// For a command that may use any key, such as one on an index.
fn access_to_all_keys(call: &Call) -> Option<KeyAccess> {
    match call.command.access {
        _ if call.needs_access_to_all_keys() => Some(KeyAccess::READ),
        _ if !call.command.name.starts_with("ft.") => None,
        Access::Update => Some(KeyAccess::BOTH),
        _ => Some(KeyAccess::READ),
    }
}

/// For the first of [`Call::declared_keys`], and for the others.
fn key_access(call: &Call) -> (KeyAccess, KeyAccess) {
    let has_option = |start: usize, option: &str| {
        call.words.iter().skip(start).any(|word| word.eq_ignore_ascii_case(option.as_bytes()))
    };
    let access = match call.command.name {
        "set" if !has_option(3, "get") => KeyAccess::WRITE,
        // Without this option the reply contains entries, so unlike Redis, KV also requires read access.
        "xclaim" | "xautoclaim" if has_option(5, "justid") => KeyAccess::WRITE,
        "bitfield" if !has_option(2, "set") && !has_option(2, "incrby") => KeyAccess::READ,
        _ => return facts(call.command).key_access,
    };
    (access, access)
}

fn most_key_access(command: &Command) -> (KeyAccess, KeyAccess) {
    let is_among = |names: &str| names.split(' ').any(|name| name == command.name);
    let access = match (command.name, command.access) {
        ("rename" | "renamenx", _) => return (KeyAccess::BOTH, KeyAccess::WRITE),
        ("copy", _) => return (KeyAccess::READ, KeyAccess::WRITE),
        ("pfmerge", _) => return (KeyAccess::BOTH, KeyAccess::READ),
        _ if command.has(Flag::Moves) => return (KeyAccess::BOTH, KeyAccess::WRITE),
        _ if command.has(Flag::Stores) => return (KeyAccess::WRITE, KeyAccess::READ),
        ("set" | "kv.resolve", _) => KeyAccess::BOTH,
        ("xreadgroup", _) => KeyAccess::READ,
        (_, Access::Read) if is_among(METADATA) => KeyAccess::EITHER,
        (_, Access::Read) => KeyAccess::READ,
        (_, Access::Write) => KeyAccess::WRITE,
        _ if is_among(WRITE_ONLY) => KeyAccess::WRITE,
        _ => KeyAccess::BOTH,
    };
    (access, access)
}

fn denied_channel<'a>(call: &'a Call, selector: &Selector) -> Option<&'a Bytes> {
    let mut arguments = call.words[1..].iter();
    match (call.command.handler, call.command.flags) {
        (Handler::Control(Control::Subscribe(TopicKind::Pattern)), _) => {
            arguments.find(|pattern| !selector.allows_channel_pattern(pattern))
        }
        (Handler::Control(Control::Subscribe(_)), _) => arguments.find(|channel| !selector.allows_channel(channel)),
        (_, [Flag::Publishes(_)]) => arguments.next().filter(|channel| !selector.allows_channel(channel)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_commands_that_stand_for_other_requests_have_the_categories_of_the_table() {
        for (name, categories) in kv_core::access::stand_ins() {
            let expected = &CATEGORIZED[categorized_index(name).unwrap()].categories;
            assert_eq!(BTreeSet::from_iter(categories), BTreeSet::from_iter(expected), "{name}");
        }
    }

    #[test]
    fn each_own_command_on_keys_stands_for_one_of_redis() {
        for command in indexed().filter(|command| command.name.starts_with("kv.") && command.access != Access::Login) {
            assert!(STAND_FOR.iter().any(|(name, _)| *name == command.name), "{}", command.name);
        }
    }
}
