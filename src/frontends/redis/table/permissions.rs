//! Checks a call against ACL rules, in the way that Redis does.

use std::borrow::Cow;

use bytes::Bytes;
use kv_core::access::acl::{KeyAccess, Permissions};
use kv_wire::peer::TopicKind;

use super::categories::{CATEGORIZED, Categorized, categorized_index};
use super::command::{Access, Control, Flag, Handler};
use super::definitions::HELP;
use super::lookup::Call;
use crate::store::acl::{Denial, DenialReason};

/// These reveal no value, so any pattern that matches the key allows them.
const METADATA: &str = "exists hexists hlen hstrlen llen memory|usage object|encoding object|freq object|idletime \
    object|refcount scard sismember strlen touch type watch xlen zcard";
/// The updates that Redis allows without the permission to read. Any other needs both permissions.
const WRITE_ONLY: &str = "append delex expire expireat geoadd hdel hexpire hexpireat hmset hpersist hpexpire \
    hpexpireat hset hsetex hsetnx linsert lpush lpushx lrem lset ltrim msetex msetnx persist pexpire pexpireat pfadd \
    restore restore-asking rpush rpushx sadd setnx setrange srem xack xackdel xadd xautoclaim xclaim xdel xdelex \
    xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid xnack xsetid xtrim zadd zrem \
    xcfgset xidmprecord zremrangebylex zremrangebyrank zremrangebyscore";

/// For a connection, whose commands share the compiled rules.
pub fn check_rules(call: &Call, permissions: &Permissions) -> Result<(), Denial> {
    check(call, permissions, |index| {
        let compile = || CATEGORIZED.iter().map(|command| is_allowed(command, permissions)).collect();
        permissions.compiled.0.get_or_init(compile)[index]
    })
}

/// For rules that serve too few commands to be worth compiling.
pub fn check_rules_once(call: &Call, permissions: &Permissions) -> Result<(), Denial> {
    check(call, permissions, |index| is_allowed(&CATEGORIZED[index], permissions))
}

fn is_allowed(command: &Categorized, permissions: &Permissions) -> bool {
    permissions.allows_command(&command.name, |category| command.categories.contains(&category))
}

fn check(call: &Call, permissions: &Permissions, allows_command: impl Fn(usize) -> bool) -> Result<(), Denial> {
    if call.command.access == Access::Open {
        return Ok(());
    }
    let name = requested_name(call);
    if !categorized_index(&name).is_some_and(allows_command) {
        return Err(Denial::new(DenialReason::Command, name.as_bytes()));
    }
    if !permissions.allows_key(b"", KeyAccess::BOTH) {
        check_keys(call, permissions)?;
    }
    match denied_channel(call, permissions) {
        Some(channel) => Err(Denial::new(DenialReason::Channel, channel)),
        None => Ok(()),
    }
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

fn check_keys(call: &Call, permissions: &Permissions) -> Result<(), Denial> {
    let (first, others) = key_access(call);
    let is_denied =
        |(index, key): &(usize, &Bytes)| !permissions.allows_key(key, if *index == 0 { first } else { others });
    let mut denied = call.declared_keys().enumerate().filter(is_denied);
    // Redis names the first such argument, and an optional destination follows its source.
    let named = if call.command.has(Flag::MayStore) { denied.last() } else { denied.next() };
    if let Some((_, key)) = named {
        return Err(Denial::new(DenialReason::Key, key));
    }
    // An index may cover any key.
    let for_all_keys = match call.command.access {
        _ if call.needs_access_to_all_keys() => KeyAccess::READ,
        _ if !call.command.name.starts_with("ft.") => return Ok(()),
        Access::Update => KeyAccess::BOTH,
        _ => KeyAccess::READ,
    };
    if permissions.allows_key(b"", for_all_keys) { Ok(()) } else { Err(Denial::new(DenialReason::Key, b"*")) }
}

/// For the first of [`Call::declared_keys`], and for the others.
fn key_access(call: &Call) -> (KeyAccess, KeyAccess) {
    let command = call.command;
    let is_among = |names: &str| names.split(' ').any(|name| name == command.name);
    let has_option = |start: usize, option: &str| {
        call.words.iter().skip(start).any(|word| word.eq_ignore_ascii_case(option.as_bytes()))
    };
    let access = match (command.name, command.access) {
        ("rename" | "renamenx", _) => return (KeyAccess::BOTH, KeyAccess::WRITE),
        ("copy", _) => return (KeyAccess::READ, KeyAccess::WRITE),
        ("pfmerge", _) => return (KeyAccess::BOTH, KeyAccess::READ),
        _ if command.has(Flag::Moves) => return (KeyAccess::BOTH, KeyAccess::WRITE),
        _ if command.has(Flag::Stores) => return (KeyAccess::WRITE, KeyAccess::READ),
        ("set", _) if has_option(3, "get") => KeyAccess::BOTH,
        ("bitfield", _) if !has_option(2, "set") && !has_option(2, "incrby") => KeyAccess::READ,
        ("xreadgroup", _) => KeyAccess::READ,
        ("kv.resolve", _) => KeyAccess::BOTH,
        (_, Access::Read) if is_among(METADATA) => KeyAccess::EITHER,
        (_, Access::Read) => KeyAccess::READ,
        (_, Access::Write) => KeyAccess::WRITE,
        _ if is_among(WRITE_ONLY) => KeyAccess::WRITE,
        _ => KeyAccess::BOTH,
    };
    (access, access)
}

fn denied_channel<'a>(call: &'a Call, permissions: &Permissions) -> Option<&'a Bytes> {
    let mut arguments = call.words[1..].iter();
    match (call.command.handler, call.command.flags) {
        (Handler::Control(Control::Subscribe(TopicKind::Pattern)), _) => {
            arguments.find(|pattern| !permissions.allows_channel_pattern(pattern))
        }
        (Handler::Control(Control::Subscribe(_)), _) => arguments.find(|channel| !permissions.allows_channel(channel)),
        (_, [Flag::Publishes(_)]) => arguments.next().filter(|channel| !permissions.allows_channel(channel)),
        _ => None,
    }
}
