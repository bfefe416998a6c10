//! The stream commands.

use kv_core::collection::End::{Back, Front};
use kv_core::collection::Kind::Stream;

use super::command::Access::{Read, Update};
use super::command::Flag::{ReadsStreams, ReturnsValue};
use super::command::Handler::{Container, Key};
use super::command::{Access, Command, KeyFunction, key, multi};
use crate::commands::multi::streams;
use crate::semantics::elements;
use crate::semantics::streams::{claims, entries, groups, info};

pub const COMMANDS: &[Command] = &[
    Command::new(
        "xadd",
        -5,
        Update,
        "key [NOMKSTREAM] [MAXLEN | MINID [= | ~] threshold [LIMIT count]] id field value [field value ...]",
        Key(entries::xadd),
    ),
    Command::new("xtrim", -4, Update, "key MAXLEN | MINID [= | ~] threshold [LIMIT count]", Key(entries::xtrim))
        .note("`~` removes 100 entries or about 6 KiB at a time."),
    Command::new("xdel", -3, Update, "key id [id ...]", Key(entries::xdel)),
    Command::new("xsetid", -3, Update, "key id [ENTRIESADDED count] [MAXDELETEDID id]", Key(entries::xsetid)),
    Command::new("xlen", 2, Read, "key", Key(|_, entry| elements::len(entry, Stream))),
    Command::new("xrange", -4, Read, "key start end [COUNT count]", key!(entries::range, Front)),
    Command::new("xrevrange", -4, Read, "key end start [COUNT count]", key!(entries::range, Back)),
    Command::new(
        "xread",
        -4,
        Read,
        "[COUNT count] [BLOCK ms] STREAMS key [key ...] id [id ...]",
        multi!(streams::read),
    )
    .flags(&[ReadsStreams])
    .note(READ_NOTE),
    Command::new(
        "xreadgroup",
        -7,
        Update,
        "GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key [key ...] id [id ...]",
        multi!(streams::read),
    )
    .flags(&[ReadsStreams, ReturnsValue])
    .note(READ_NOTE),
    Command::new("xack", -4, Update, "key group id [id ...]", Key(groups::xack)),
    Command::new("xpending", -3, Read, "key group [[IDLE ms] start end count [consumer]]", Key(claims::xpending)),
    Command::new(
        "xclaim",
        -6,
        Update,
        "key group consumer ms id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]",
        Key(claims::xclaim),
    )
    .flags(&[ReturnsValue]),
    Command::new(
        "xautoclaim",
        -6,
        Update,
        "key group consumer ms start [COUNT count] [JUSTID]",
        Key(claims::xautoclaim),
    )
    .flags(&[ReturnsValue]),
    Command::new("xgroup", -2, Update, "", Container(XGROUP)).keys(2, 2, 1),
    Command::new("xinfo", -2, Read, "", Container(XINFO)).keys(2, 2, 1),
];

const READ_NOTE: &str = "Reads the keys one after another.";

const XGROUP: &[Command] = &[
    subcommand("xgroup|create", -5, Update, "key group id [MKSTREAM] [ENTRIESREAD count]", groups::create),
    subcommand("xgroup|setid", -5, Update, "key group id [ENTRIESREAD count]", groups::set_id),
    subcommand("xgroup|destroy", 4, Update, "key group", groups::destroy),
    subcommand("xgroup|createconsumer", 5, Update, "key group consumer", groups::create_consumer),
    subcommand("xgroup|delconsumer", 5, Update, "key group consumer", groups::delete_consumer),
];

const XINFO: &[Command] = &[
    subcommand("xinfo|stream", -3, Read, "key [FULL [COUNT count]]", info::stream)
        .note("The `radix-tree` fields are 0."),
    subcommand("xinfo|groups", 3, Read, "key", info::groups),
    subcommand("xinfo|consumers", 4, Read, "key group", info::consumers),
];

pub const fn subcommand(
    name: &'static str,
    arity: i64,
    access: Access,
    usage: &'static str,
    function: KeyFunction,
) -> Command {
    Command::new(name, arity, access, usage, Key(function)).keys(2, 2, 1)
}
