//! The commands about a connection or the node that serves it.

use kv_core::access::Right;

use super::command::Class::{Cluster, Login, Open, Read};
use super::command::Handler::{self, Container, Session, Stateless, Task};
use super::command::{Command, Control, Flag, Introspection};
use super::streams::subcommand;
use crate::commands::{clients, config, connection, info, latency, pause, replication, server, slowlog, tracking};
use crate::semantics::keys;

const NO_ONE_NOTE: &str = "Accepts only `NO ONE`, which is always so.";

pub const CONNECTION: &[Command] = &[
    Command::new("ping", -1, Login, "[message]", Stateless(connection::ping)),
    Command::new("echo", 2, Login, "message", Stateless(connection::echo)),
    Command::new("hello", -1, Open, "[2 | 3 [AUTH user password] [SETNAME name]]", Session(connection::hello)),
    Command::new("auth", -2, Open, "[user] password", Session(connection::auth))
        .note("The password is the user's secret. The default user is `default`."),
    Command::new("select", 2, Login, "database", Session(connection::select)).flags(&[Flag::SelectsDatabase]),
    Command::new("client", -2, Login, "", Container(CLIENT)),
    Command::new("reset", 1, Open, "", Handler::Control(Control::Reset)),
    Command::new("quit", -1, Open, "", Handler::Control(Control::Quit)),
];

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
    Command::new("client|pause", -3, Cluster(Right::Admin), "timeout [WRITE | ALL]", Task(pause::pause))
        .note("Only on a single node. Keys still expire."),
    Command::new("client|unpause", 2, Cluster(Right::Admin), "", Task(pause::unpause)),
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

pub const SERVER: &[Command] = &[
    Command::new("command", -1, Login, "", Container(COMMAND)).flags(&[Flag::DescribesServer]),
    Command::new("config", -2, Login, "", Container(CONFIG)),
    Command::new("info", -1, Login, "[section ...]", Task(info::info))
        .note("Describes this node, and counts the cluster's keys.")
        .flags(&[Flag::DescribesServer]),
    Command::new("monitor", 1, Cluster(Right::Watch), "", Session(connection::monitor))
        .note("Shows the commands that this node receives."),
    Command::new("slowlog", -2, Login, "", Container(SLOWLOG)),
    Command::new("commandlog", -2, Login, "", Container(COMMANDLOG)),
    Command::new("latency", -2, Login, "", Container(LATENCY)),
    Command::new("module", -2, Login, "", Container(MODULE)),
    Command::new("memory", -2, Read, "", Container(MEMORY)).keys(2, 2, 1),
    Command::new("replicaof", 3, Cluster(Right::Admin), "NO ONE", Session(replication::replica_of)).note(NO_ONE_NOTE),
    Command::new("slaveof", 3, Cluster(Right::Admin), "NO ONE", Session(replication::replica_of)).note(NO_ONE_NOTE),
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
        Task(|args, session| slowlog::by_type(args, session, slowlog::get)),
    )
    .note("`SLOW` is the `SLOWLOG`. The other two types are an error."),
    Command::new(
        "commandlog|len",
        3,
        Cluster(Right::Watch),
        "type",
        Task(|args, session| slowlog::by_type(args, session, slowlog::len)),
    ),
    Command::new(
        "commandlog|reset",
        3,
        Cluster(Right::Admin),
        "type",
        Task(|args, session| slowlog::by_type(args, session, slowlog::reset)),
    ),
];

const LATENCY: &[Command] =
    &[Command::new("latency|histogram", -2, Cluster(Right::Watch), "[command ...]", Task(latency::histogram))];

const MODULE: &[Command] = &[Command::new("module|list", 2, Login, "", Stateless(|_, _| Ok(server::modules())))
    .note("Names the built-in JSON, Bloom and search. KV loads no modules.")];

const CONFIG: &[Command] = &[
    Command::new("config|get", -3, Cluster(Right::Watch), "pattern [pattern ...]", Task(config::get)),
    Command::new("config|set", -4, Cluster(Right::Admin), "name value [name value ...]", Task(config::set))
        .note("Accepts any current value. Its error lists the parameters that it can change. `MULTI` applies it last."),
    Command::new("config|resetstat", 2, Cluster(Right::Admin), "", Task(info::reset_statistics))
        .note("Resets this node's `INFO`, but not its metrics."),
];

const MEMORY: &[Command] = &[subcommand("memory|usage", -3, Read, "key [SAMPLES count]", keys::memory_usage)
    .note("The bytes of the key and its newest value.")
    .flags(&[Flag::Inspects])];
