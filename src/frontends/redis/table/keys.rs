//! The commands that apply to keys of any type, to several keys or to all keys, and those of siblings.

use super::collections::PARTIAL_NOTE;
use super::command::Class::{Login, Read, Update, Write};
use super::command::Growth::{Adds, AddsNothing};
use super::command::Handler::{Container, Key, PerKey, Session, Task};
use super::command::{Command, Flag, Gather, Handler, Join, key, multi};
use super::streams::subcommand;
use crate::commands::copying::Existing;
use crate::commands::cross_key;
use crate::commands::multi::per_key::msetex;
use crate::commands::multi::sort::sort;
use crate::commands::{atomic, flush, keyspace, lcs, scan, siblings, wait};
use crate::semantics::events::Event;
use crate::semantics::expiry::{self, EX, EXAT, PX, PXAT, expire, ttl};
use crate::semantics::{dump, keys};

const RESTORE_USAGE: &str = "key ms payload [REPLACE] [ABSTTL] [IDLETIME s | FREQ n]";

pub const GENERIC: &[Command] = &[
    Command::new("type", 2, Read, "key", Key(keys::type_of)).flags(&[Flag::Inspects]),
    Command::new("ttl", 2, Read, "key", Key(|_, entry| ttl(entry, EX))).flags(&[Flag::Inspects]),
    Command::new("pttl", 2, Read, "key", Key(|_, entry| ttl(entry, PX))).flags(&[Flag::Inspects]),
    Command::new("expiretime", 2, Read, "key", Key(|_, entry| ttl(entry, EXAT))).flags(&[Flag::Inspects]),
    Command::new("pexpiretime", 2, Read, "key", Key(|_, entry| ttl(entry, PXAT))).flags(&[Flag::Inspects]),
    set_ttl("expire", "key seconds [NX | XX | GT | LT]", key!(expire, EX)),
    set_ttl("pexpire", "key ms [NX | XX | GT | LT]", key!(expire, PX)),
    set_ttl("expireat", "key time [NX | XX | GT | LT]", key!(expire, EXAT)),
    set_ttl("pexpireat", "key time [NX | XX | GT | LT]", key!(expire, PXAT)),
    Command::new("persist", 2, Update(AddsNothing), "key", Key(expiry::persist))
        .flags(&[Flag::Merges])
        .event(Event::Ttl),
    Command::new(
        "sort_ro",
        -2,
        Read,
        "key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]",
        multi!(sort),
    )
    .keys(1, 1, 1)
    .flags(&[Flag::Sorts])
    .note("A pattern needs the read permission for the whole database."),
    Command::new("sort", -2, Update(Adds), "key [option ...] [STORE destination]", multi!(sort))
        .keys(1, 1, 1)
        .flags(&[Flag::Sorts, Flag::MayStore, Flag::Stores])
        .note("A read unless it stores.")
        .event(Event::Named("sortstore")),
    Command::new("dump", 2, Read, "key", Key(dump::dump)),
    Command::new("restore", -4, Update(Adds), RESTORE_USAGE, Key(dump::restore))
        .note("For eviction the key counts as just used, whatever `IDLETIME` and `FREQ` say.")
        .event(Event::Restore),
    Command::new("restore-asking", -4, Update(Adds), RESTORE_USAGE, Key(dump::restore)).event(Event::Restore),
    Command::new("object", -2, Read, "", Container(OBJECT)).keys(2, 2, 1),
    Command::new("wait", 3, Login, "replicas ms", Task(wait::queued))
        .flags(&[Flag::Waits, Flag::DescribesServer])
        .note("Counts the copies besides the first."),
    Command::new("waitaof", 4, Login, "local replicas ms", Task(wait::queued))
        .flags(&[Flag::Waits, Flag::DescribesServer])
        .note("Needs `storage.sync = \"always\"`."),
];

const OBJECT: &[Command] = &[
    subcommand("object|encoding", 3, Read, "key", keys::object_encoding)
        .note("What Redis would use for a new value with these contents.")
        .flags(&[Flag::Inspects]),
    subcommand("object|refcount", 3, Read, "key", keys::object_usage)
        .note("Always 1: keys share no values.")
        .flags(&[Flag::Inspects]),
    subcommand("object|idletime", 3, Read, "key", keys::object_usage)
        .note("An error, because KV does not store the time of reads.")
        .flags(&[Flag::Inspects]),
    subcommand("object|freq", 3, Read, "key", keys::object_usage)
        .note("An error, as in Redis without LFU eviction.")
        .flags(&[Flag::Inspects]),
];

pub const SEVERAL_KEYS: &[Command] = &[
    Command::new("mget", -2, Read, "key [key ...]", PerKey("get", Join::Array))
        .note("Fails if any key cannot be read."),
    Command::new("mset", -3, Write(Adds), "key value [key value ...]", PerKey("set", Join::Any))
        .keys(1, -1, 2)
        .note("If one key fails, others may still be written."),
    Command::new("msetnx", -3, Update(Adds), "key value [key value ...]", Task(cross_key::msetnx))
        .atomic(atomic::msetnx)
        .flags(&[Flag::SingleKeyForm("setnx")])
        .keys(1, -1, 2)
        .note(PARTIAL_NOTE),
    Command::new(
        "msetex",
        -4,
        Update(Adds),
        "numkeys key value [key value ...] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]",
        multi!(msetex),
    )
    .flags(&[Flag::KeyCountAt(1), Flag::CountsPairs])
    .note(PARTIAL_NOTE),
    Command::new("exists", -2, Read, "key [key ...]", PerKey("type", Join::CountExisting)).flags(&[Flag::Inspects]),
    Command::new("touch", -2, Read, "key [key ...]", PerKey("type", Join::CountExisting)).flags(&[Flag::Touches]),
    Command::new("del", -2, Write(AddsNothing), "key [key ...]", PerKey("delex", Join::Sum)),
    Command::new("unlink", -2, Write(AddsNothing), "key [key ...]", PerKey("delex", Join::Sum)),
    Command::new(
        "rename",
        3,
        Write(AddsNothing),
        "key newkey",
        Task(|args, s| cross_key::rename(args, s, Existing::Replace)),
    )
    .atomic(|args, database| atomic::rename(args, database, Existing::Replace))
    .keys(1, 2, 1)
    .note("Both keys exist for a moment. Writes to the old key wait meanwhile."),
    Command::new(
        "renamenx",
        3,
        Update(AddsNothing),
        "key newkey",
        Task(|args, s| cross_key::rename(args, s, Existing::Keep)),
    )
    .atomic(|args, database| atomic::rename(args, database, Existing::Keep))
    .keys(1, 2, 1)
    .note("Like `RENAME`."),
    Command::new("move", 3, Update(AddsNothing), "key database", Task(cross_key::move_key))
        .keys(1, 1, 1)
        .note("Atomic between transactional databases. Not in `MULTI` there, and not in scripts.")
        .flags(&[Flag::WritesOtherDatabases]),
    Command::new("copy", -3, Update(Adds), "key newkey [DB database] [REPLACE]", Task(cross_key::copy))
        .atomic(atomic::copy)
        .flags(&[Flag::AuthorizesKeys])
        .keys(1, 2, 1),
    Command::new("lcs", -3, Read, "key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]", Task(lcs::lcs))
        .atomic(atomic::lcs)
        .keys(1, 2, 1)
        .note("The product of the two lengths is limited to about 16 million."),
];

pub const ALL_KEYS: &[Command] = &[
    Command::new("scan", -2, Read, "cursor [MATCH pattern] [COUNT count] [TYPE type]", Task(scan::scan))
        .all_keys(atomic::scan, Gather::Cursor)
        .note("Returns each key once, even during failures and rebalancing. Cursors work on every node."),
    Command::new("keys", 2, Read, "pattern", Task(keyspace::keys))
        .all_keys(atomic::keys, Gather::Listing)
        .note("Slow on a large database; prefer `SCAN`."),
    Command::new("randomkey", 1, Read, "", Task(keyspace::randomkey)).all_keys(atomic::randomkey, Gather::Sample),
    Command::new("dbsize", 1, Read, "", Task(keyspace::dbsize))
        .all_keys(atomic::dbsize, Gather::Count)
        .note("Asks one primary per partition, so it may lag behind writes."),
    Command::new("flushdb", -1, Write(AddsNothing), "[ASYNC | SYNC]", Task(flush::flushdb))
        .all_keys(flush::flushdb_in_shard, Gather::Task)
        .note("Deletes key by key; concurrent writes may survive."),
    Command::new("flushall", -1, Write(AddsNothing), "[ASYNC | SYNC]", Task(flush::flushall))
        .note("Leaves buckets that are not Redis databases alone.")
        .flags(&[Flag::WritesOtherDatabases]),
];

pub const KV: &[Command] = &[
    Command::new("kv.get", -2, Read, "key [R n] [PR n] [STRICT]", Task(siblings::get))
        .keys(1, 1, 1)
        .note("Replies the context and all siblings, newest first."),
    Command::new(
        "kv.set",
        -3,
        Write(Adds),
        "key value [CONTEXT context] [EX s | PX ms] [W n] [PW n] [STRICT]",
        Task(siblings::set),
    )
    .keys(1, 1, 1)
    .note("Replaces the values that the context covers. Replies the new context and the number of siblings."),
    Command::new(
        "kv.del",
        -2,
        Write(AddsNothing),
        "key [CONTEXT context] [W n] [PW n] [STRICT]",
        Task(siblings::delete),
    )
    .keys(1, 1, 1)
    .note("Like `KV.SET`."),
    Command::new("kv.resolve", -2, Write(Adds), "key [value]", Task(siblings::resolve))
        .keys(1, 1, 1)
        .note("Replaces all siblings with this value, or with the newest."),
    Command::new(
        "kv.quorum",
        -1,
        Login,
        "[R n] [W n] [PR n] [PW n] [STRICT | SLOPPY] [LOCALITY ZONE | CLUSTER]",
        Session(siblings::quorum),
    )
    .note("Sets the quorums for this connection's later commands."),
];

const fn set_ttl(name: &'static str, usage: &'static str, handler: Handler) -> Command {
    Command::new(name, -3, Update(AddsNothing), usage, handler).flags(&[Flag::Merges]).event(Event::Ttl)
}
