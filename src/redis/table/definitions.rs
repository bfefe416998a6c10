//! Every command: name, arity, access class, usage and handler.

use kv_core::access::Right;
use kv_resp::Reply;

use super::collections::{HASHES, LISTS, PARTIAL_NOTE, SETS, SORTED_SETS};
use super::command::Class::{Cluster, Login, Open, Read, Update, Write};
use super::command::Growth::{Adds, AddsNothing};
use super::command::Handler::{self, Container, Key, PerKey, Session, Stateless, Task};
use super::command::{Command, Control, Flag, Gather, Introspection, Join, Scripting, multi};
use super::streams::subcommand;
use super::strings::{BITMAPS, HYPERLOGLOGS, NUMBERS, STRINGS};
use crate::commands::cross_key::{self, Existing};
use crate::commands::multi::per_key::msetex;
use crate::commands::multi::sort::sort;
use crate::commands::{
    atomic, clients, config, connection, functions, keyspace, lcs, server, siblings, slowlog, tracking, wait,
};
use crate::semantics::events::Event;
use crate::semantics::expiry::{self, EX, EXAT, PX, PXAT, expire, ttl};
use crate::semantics::{dump, keys};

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
    ("failover", super::topology::COMMANDS),
    ("kv", KV),
];

/// Without subcommands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}

const RESTORE_USAGE: &str = "key ms payload [REPLACE] [ABSTTL] [IDLETIME s | FREQ n]";

const GENERIC: &[Command] = &[
    Command::new("type", 2, Read, "key", Key(keys::type_of)).flags(&[Flag::Inspects]),
    Command::new("ttl", 2, Read, "key", Key(|_, entry| ttl(entry, EX))).flags(&[Flag::Inspects]),
    Command::new("pttl", 2, Read, "key", Key(|_, entry| ttl(entry, PX))).flags(&[Flag::Inspects]),
    Command::new("expiretime", 2, Read, "key", Key(|_, entry| ttl(entry, EXAT))).flags(&[Flag::Inspects]),
    Command::new("pexpiretime", 2, Read, "key", Key(|_, entry| ttl(entry, PXAT))).flags(&[Flag::Inspects]),
    Command::new(
        "expire",
        -3,
        Update(AddsNothing),
        "key seconds [NX | XX | GT | LT]",
        Key(|args, entry| expire(args, entry, EX)),
    )
    .flags(&[Flag::Merges])
    .event(Event::Ttl),
    Command::new(
        "pexpire",
        -3,
        Update(AddsNothing),
        "key ms [NX | XX | GT | LT]",
        Key(|args, entry| expire(args, entry, PX)),
    )
    .flags(&[Flag::Merges])
    .event(Event::Ttl),
    Command::new(
        "expireat",
        -3,
        Update(AddsNothing),
        "key time [NX | XX | GT | LT]",
        Key(|args, entry| expire(args, entry, EXAT)),
    )
    .flags(&[Flag::Merges])
    .event(Event::Ttl),
    Command::new(
        "pexpireat",
        -3,
        Update(AddsNothing),
        "key time [NX | XX | GT | LT]",
        Key(|args, entry| expire(args, entry, PXAT)),
    )
    .flags(&[Flag::Merges])
    .event(Event::Ttl),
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
        .note("Ignores `IDLETIME` and `FREQ`.")
        .event(Event::Restore),
    Command::new("restore-asking", -4, Update(Adds), RESTORE_USAGE, Key(dump::restore)).event(Event::Restore),
    Command::new("object", -2, Read, "", Container(OBJECT)).keys(2, 2, 1),
    Command::new("wait", 3, Login, "replicas ms", Task(wait::queued))
        .flags(&[Flag::Waits])
        .note("Counts the copies besides the first."),
    Command::new("waitaof", 4, Login, "local replicas ms", Task(wait::queued))
        .flags(&[Flag::Waits])
        .note("Needs `storage.sync = \"always\"`."),
];

const OBJECT: &[Command] = &[
    subcommand("object|encoding", 3, Read, "key", keys::object_encoding)
        .note("What Redis would use for a new value with these contents.")
        .flags(&[Flag::Inspects]),
    subcommand("object|refcount", 3, Read, "key", keys::object_usage).note("Always 1.").flags(&[Flag::Inspects]),
    subcommand("object|idletime", 3, Read, "key", keys::object_usage)
        .note("Always 0: reads are not recorded.")
        .flags(&[Flag::Inspects]),
    subcommand("object|freq", 3, Read, "key", keys::object_usage)
        .note("An error, as in Redis without LFU eviction.")
        .flags(&[Flag::Inspects]),
];

const SEVERAL_KEYS: &[Command] = &[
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
        .note("Both keys exist for a moment, also in transactional buckets.")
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

const ALL_KEYS: &[Command] = &[
    Command::new("scan", -2, Read, "cursor [MATCH pattern] [COUNT count] [TYPE type]", Task(keyspace::scan))
        .all_keys(atomic::scan, Gather::Cursor)
        .note("Returns each key once, even during failures and rebalancing. Cursors work on every node."),
    Command::new("keys", 2, Read, "pattern", Task(keyspace::keys))
        .all_keys(atomic::keys, Gather::Listing)
        .note("Slow on a large database; prefer `SCAN`."),
    Command::new("randomkey", 1, Read, "", Task(keyspace::randomkey)).all_keys(atomic::randomkey, Gather::Sample),
    Command::new("dbsize", 1, Read, "", Task(keyspace::dbsize))
        .all_keys(atomic::dbsize, Gather::Count)
        .note("Asks one primary per partition, so it may lag behind writes."),
    Command::new("flushdb", -1, Write(AddsNothing), "[ASYNC | SYNC]", Task(keyspace::flushdb))
        .all_keys(atomic::flushdb, Gather::Status)
        .note("Deletes key by key; concurrent writes may survive."),
    Command::new("flushall", -1, Write(AddsNothing), "[ASYNC | SYNC]", Task(keyspace::flushall))
        .note("Leaves buckets that are not Redis databases alone.")
        .flags(&[Flag::WritesOtherDatabases]),
];

const TRANSACTIONS: &[Command] = &[
    Command::new("multi", 1, Login, "", Handler::Control(Control::Multi)),
    Command::new("exec", 1, Update(AddsNothing), "", Handler::Control(Control::Exec))
        .note("Atomic per key, not across keys."),
    Command::new("discard", 1, Login, "", Handler::Control(Control::Discard)),
    Command::new("watch", -2, Read, "key [key ...]", Handler::Control(Control::Watch))
        .keys(1, -1, 1)
        .note("The transaction may use only the watched key."),
    Command::new("unwatch", 1, Login, "", Handler::Control(Control::Unwatch)),
];

const SCRIPTING: &[Command] = &[
    Command::new(
        "eval",
        -3,
        Update(AddsNothing),
        "script numkeys [key] [arg ...]",
        Handler::Scripting(Scripting::Eval),
    )
    .note("At most one key. A failed script changes nothing."),
    Command::new(
        "evalsha",
        -3,
        Update(AddsNothing),
        "sha1 numkeys [key] [arg ...]",
        Handler::Scripting(Scripting::EvalSha),
    ),
    Command::new("eval_ro", -3, Read, "script numkeys [key] [arg ...]", Handler::Scripting(Scripting::Eval)),
    Command::new("evalsha_ro", -3, Read, "sha1 numkeys [key] [arg ...]", Handler::Scripting(Scripting::EvalSha)),
    Command::new("script", -2, Login, "", Container(SCRIPT)),
    Command::new(
        "fcall",
        -3,
        Update(AddsNothing),
        "function numkeys [key] [arg ...]",
        Handler::Scripting(Scripting::Function),
    ),
    Command::new("fcall_ro", -3, Read, "function numkeys [key] [arg ...]", Handler::Scripting(Scripting::Function)),
    Command::new("function", -2, Login, "", Container(FUNCTION)),
];

const FUNCTION: &[Command] = &[
    Command::new("function|load", -3, Cluster(Right::Admin), "[REPLACE] code", Task(functions::load))
        .flags(&[Flag::NotInTransaction]),
    Command::new("function|delete", 3, Cluster(Right::Admin), "library", Task(functions::delete))
        .flags(&[Flag::NotInTransaction]),
    Command::new("function|flush", -2, Cluster(Right::Admin), "[ASYNC | SYNC]", Task(functions::flush))
        .flags(&[Flag::NotInTransaction]),
    Command::new("function|list", -2, Login, "[LIBRARYNAME pattern] [WITHCODE]", Task(functions::list)),
    Command::new("function|dump", 2, Login, "", Task(functions::dump)),
    Command::new(
        "function|restore",
        -3,
        Cluster(Right::Admin),
        "payload [APPEND | REPLACE | FLUSH]",
        Task(functions::restore),
    )
    .flags(&[Flag::NotInTransaction]),
    Command::new("function|stats", 2, Login, "", Task(functions::stats)).note("Shows no running function."),
    Command::new("function|kill", 2, Login, "", Handler::Scripting(Scripting::Kill)).note("Always `NOTBUSY`."),
];

const SCRIPT: &[Command] = &[
    Command::new("script|load", 3, Login, "script", Handler::Scripting(Scripting::Load)),
    Command::new("script|exists", -3, Login, "sha1 [sha1 ...]", Handler::Scripting(Scripting::Exists)),
    Command::new("script|show", 3, Cluster(Right::Admin), "sha1", Handler::Scripting(Scripting::Show)),
    Command::new("script|flush", -2, Cluster(Right::Admin), "[ASYNC | SYNC]", Handler::Scripting(Scripting::Flush)),
    Command::new("script|kill", 2, Login, "", Handler::Scripting(Scripting::Kill))
        .note("Always `NOTBUSY`: scripts stop at their limits."),
];

const CONNECTION: &[Command] = &[
    Command::new("ping", -1, Login, "[message]", Stateless(connection::ping)),
    Command::new("echo", 2, Login, "message", Stateless(connection::echo)),
    Command::new("hello", -1, Open, "[2 | 3 [AUTH user password] [SETNAME name]]", Session(connection::hello)),
    Command::new("auth", -2, Open, "[user] password", Session(connection::auth))
        .note("The password is the user's secret. The default user is `default`."),
    Command::new("acl", -2, Login, "", Container(ACL)),
    Command::new("select", 2, Login, "database", Session(connection::select)).flags(&[Flag::SelectsDatabase]),
    Command::new("client", -2, Login, "", Container(CLIENT)),
    Command::new("reset", 1, Open, "", Handler::Control(Control::Reset)),
    Command::new("quit", -1, Open, "", Handler::Control(Control::Quit)),
];

const ACL: &[Command] =
    &[Command::new("acl|whoami", 2, Login, "", Session(connection::whoami)).note("Manage users with `kv-cli user`.")];

const CLIENT: &[Command] = &[
    Command::new("client|id", 2, Login, "", Session(connection::client_id)),
    Command::new("client|getname", 2, Login, "", Session(connection::client_getname)),
    Command::new("client|setname", 3, Login, "name", Session(connection::client_setname)),
    Command::new("client|setinfo", 4, Login, "attribute value", Session(connection::client_setinfo)),
    Command::new("client|info", 2, Login, "", Session(clients::info)),
    Command::new("client|list", -2, Login, "[ID id [id ...] | filter value ...]", Task(clients::list))
        .note("Covers all nodes. Another user's connections need the watch or admin permission."),
    Command::new("client|kill", -3, Login, "address | filter value ...", Task(clients::kill))
        .note("Covers all nodes. Another user's connections need the admin permission."),
    Command::new("client|reply", 3, Login, "ON | OFF | SKIP", Session(connection::client_reply)),
    Command::new("client|unblock", -3, Login, "id [TIMEOUT | ERROR]", Task(connection::client_unblock))
        .note("Only on this node. Another user's connection needs the admin permission."),
    Command::new(
        "client|tracking",
        -3,
        Login,
        "ON | OFF [REDIRECT id] [BCAST] [PREFIX prefix ...] [OPTIN | OPTOUT] [NOLOOP]",
        Handler::Control(Control::Tracking),
    )
    .note("Needs a transactional bucket."),
    Command::new("client|caching", 3, Login, "YES | NO", Session(tracking::caching)),
    Command::new("client|getredir", 2, Login, "", Session(tracking::get_redirect)),
    Command::new("client|trackinginfo", 2, Login, "", Session(tracking::info)),
    Command::new("client|no-evict", 3, Login, "mode", Session(connection::client_no_evict)).note("Ignored."),
    Command::new("client|no-touch", 3, Login, "ON | OFF", Session(connection::client_no_touch)),
    Command::new("client|capa", -3, Login, "capability [capability ...]", Session(connection::client_capa))
        .note("Ignored."),
    Command::new("client|import-source", 3, Login, "ON | OFF", Session(connection::client_import_source))
        .note("KV has no import mode, so `ON` is an error."),
];

const SERVER: &[Command] = &[
    Command::new("command", -1, Login, "", Container(COMMAND)).flags(&[Flag::DescribesServer]),
    Command::new("config", -2, Login, "", Container(CONFIG)),
    Command::new("info", -1, Login, "[section ...]", Task(server::info))
        .note("Describes this node, and counts the cluster's keys.")
        .flags(&[Flag::DescribesServer]),
    Command::new("shutdown", -1, Cluster(Right::Admin), "[NOSAVE | SAVE] [NOW] [FORCE]", Task(server::shutdown))
        .flags(&[Flag::NotInTransaction])
        .note("Only for `kv-server redis`."),
    Command::new("monitor", 1, Cluster(Right::Watch), "", Session(connection::monitor))
        .note("Shows the commands that this node receives."),
    Command::new("slowlog", -2, Login, "", Container(SLOWLOG)),
    Command::new("commandlog", -2, Login, "", Container(COMMANDLOG)),
    Command::new("module", -2, Login, "", Container(MODULE)),
    Command::new("memory", -2, Read, "", Container(MEMORY)).keys(2, 2, 1),
    Command::new("time", 1, Login, "", Stateless(server::time)),
];

const COMMAND: &[Command] = &[
    Command::new("command|count", 2, Login, "", Handler::Introspection(Introspection::Count)),
    Command::new(
        "command|list",
        -2,
        Login,
        "[FILTERBY MODULE name | PATTERN pattern]",
        Handler::Introspection(Introspection::List),
    ),
    Command::new("command|info", -2, Login, "[name ...]", Handler::Introspection(Introspection::Info)),
    Command::new("command|docs", -2, Login, "[name ...]", Handler::Introspection(Introspection::Docs)),
    Command::new("command|getkeys", -3, Login, "command [arg ...]", Handler::Introspection(Introspection::GetKeys)),
];

const SLOWLOG: &[Command] = &[
    Command::new("slowlog|get", -2, Cluster(Right::Watch), "[count]", Task(slowlog::get))
        .note("Shows this node's slow requests of every API.")
        .flags(&[Flag::DescribesServer]),
    Command::new("slowlog|len", 2, Cluster(Right::Watch), "", Task(slowlog::len)).flags(&[Flag::DescribesServer]),
    Command::new("slowlog|reset", 2, Cluster(Right::Admin), "", Task(slowlog::reset)),
];

const COMMANDLOG: &[Command] = &[
    Command::new(
        "commandlog|get",
        4,
        Cluster(Right::Watch),
        "count type",
        Task(|args, session| slowlog::by_type(args, session, slowlog::get, Reply::Array(vec![]))),
    )
    .note("`SLOW` is the `SLOWLOG`. The other two logs are always empty."),
    Command::new(
        "commandlog|len",
        3,
        Cluster(Right::Watch),
        "type",
        Task(|args, session| slowlog::by_type(args, session, slowlog::len, Reply::Integer(0))),
    ),
    Command::new(
        "commandlog|reset",
        3,
        Cluster(Right::Admin),
        "type",
        Task(|args, session| slowlog::by_type(args, session, slowlog::reset, Reply::OK)),
    ),
];

const MODULE: &[Command] = &[Command::new("module|list", 2, Login, "", Stateless(|_, _| Ok(server::modules())))
    .note("Names the built-in JSON, Bloom and search. KV loads no modules.")];

const CONFIG: &[Command] = &[
    Command::new("config|get", -3, Cluster(Right::Watch), "pattern [pattern ...]", Task(config::get)),
    Command::new("config|set", -4, Cluster(Right::Admin), "name value [name value ...]", Task(config::set))
        .note("Sets `slowlog-*` for this node, or `notify-keyspace-events` for a transactional database."),
    Command::new("config|resetstat", 2, Cluster(Right::Admin), "", Task(server::reset_statistics))
        .note("Resets this node's `INFO`, but not its metrics."),
];

/// A subcommand of every container.
pub static HELP: Command = Command::new("help", 2, Login, "", Handler::Introspection(Introspection::Help));

const MEMORY: &[Command] = &[Command::new("memory|usage", -3, Read, "key [SAMPLES count]", Key(keys::memory_usage))
    .keys(2, 2, 1)
    .note("The bytes of the key and its newest value.")
    .flags(&[Flag::Inspects])];

const KV: &[Command] = &[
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
