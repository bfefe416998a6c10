//! The commands of transactions, scripts and functions.

use kv_core::access::Right;

use super::command::Class::{Cluster, Login, Read, Update};
use super::command::Growth::AddsNothing;
use super::command::Handler::{self, Container, Task};
use super::command::{Class, Command, Control, Flag, Scripting};
use crate::commands::functions;

pub const TRANSACTIONS: &[Command] = &[
    Command::new("multi", 1, Login, "", Handler::Control(Control::Multi)),
    Command::new("exec", 1, Update(AddsNothing), "", Handler::Control(Control::Exec))
        .note("Atomic per key, not across keys."),
    Command::new("discard", 1, Login, "", Handler::Control(Control::Discard)),
    Command::new("watch", -2, Read, "key [key ...]", Handler::Control(Control::Watch))
        .keys(1, -1, 1)
        .note("The transaction may use only the watched key."),
    Command::new("unwatch", 1, Login, "", Handler::Control(Control::Unwatch)),
];

pub const SCRIPTING: &[Command] = &[
    script_call("eval", Update(AddsNothing), "script numkeys [key] [arg ...]", Scripting::Eval)
        .note("At most one key. A failed script changes nothing."),
    script_call("evalsha", Update(AddsNothing), "sha1 numkeys [key] [arg ...]", Scripting::EvalSha),
    script_call("eval_ro", Read, "script numkeys [key] [arg ...]", Scripting::Eval),
    script_call("evalsha_ro", Read, "sha1 numkeys [key] [arg ...]", Scripting::EvalSha),
    Command::new("script", -2, Login, "", Container(SCRIPT)),
    script_call("fcall", Update(AddsNothing), "function numkeys [key] [arg ...]", Scripting::Function),
    script_call("fcall_ro", Read, "function numkeys [key] [arg ...]", Scripting::Function),
    Command::new("function", -2, Login, "", Container(FUNCTION)),
];

const FUNCTION: &[Command] = &[
    Command::new("function|load", -3, Cluster(Right::Admin), "[REPLACE] code", Task(functions::load))
        .flags(&[Flag::ChangesFunctions]),
    Command::new("function|delete", 3, Cluster(Right::Admin), "library", Task(functions::delete))
        .flags(&[Flag::ChangesFunctions]),
    Command::new("function|flush", -2, Cluster(Right::Admin), "[ASYNC | SYNC]", Task(functions::flush))
        .flags(&[Flag::ChangesFunctions]),
    Command::new("function|list", -2, Login, "[LIBRARYNAME pattern] [WITHCODE]", Task(functions::list)),
    Command::new("function|dump", 2, Login, "", Task(functions::dump)),
    Command::new(
        "function|restore",
        -3,
        Cluster(Right::Admin),
        "payload [APPEND | REPLACE | FLUSH]",
        Task(functions::restore),
    )
    .flags(&[Flag::ChangesFunctions]),
    Command::new("function|stats", 2, Login, "", Task(functions::stats))
        .note("Replies as if between two calls: no function is running."),
    Command::new("function|kill", 2, Login, "", Handler::Scripting(Scripting::Kill))
        .note("`NOTBUSY`, as between two calls. Functions stop at their limits."),
];

const SCRIPT: &[Command] = &[
    Command::new("script|load", 3, Login, "script", Handler::Scripting(Scripting::Load)),
    Command::new("script|exists", -3, Login, "sha1 [sha1 ...]", Handler::Scripting(Scripting::Exists)),
    Command::new("script|show", 3, Cluster(Right::Admin), "sha1", Handler::Scripting(Scripting::Show)),
    Command::new("script|flush", -2, Cluster(Right::Admin), "[ASYNC | SYNC]", Handler::Scripting(Scripting::Flush)),
    Command::new("script|kill", 2, Login, "", Handler::Scripting(Scripting::Kill))
        .note("Always `NOTBUSY`: scripts stop at their limits."),
];

const fn script_call(name: &'static str, class: Class, usage: &'static str, kind: Scripting) -> Command {
    Command::new(name, -3, class, usage, Handler::Scripting(kind))
}
