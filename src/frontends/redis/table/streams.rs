//! The stream commands.

use kv_core::collection::End::{Back, Front};
use kv_core::collection::Kind::Stream;

use super::command::Class::{Read, Update};
use super::command::Flag::{Consumes, ReadsStreams, ReturnsValue};
use super::command::Growth::{Adds, AddsNothing};
use super::command::Handler::{Container, Key};
use super::command::{Class, Command, KeyFunction, key, multi};
use crate::commands::multi::streams;
use crate::semantics::elements;
use crate::semantics::events::Event;
use crate::semantics::streams::{claims, entries, groups, idempotency, info, removal};

pub const COMMANDS: &[Command] = &[
    Command::new(
        "xadd",
        -5,
        Update(Adds),
        "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMP producer message | IDMPAUTO producer] \
         [MAXLEN | MINID [= | ~] threshold [LIMIT count]] id field value [field value ...]",
        Key(entries::xadd),
    ),
    Command::new(
        "xtrim",
        -4,
        Update(AddsNothing),
        "key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        Key(removal::xtrim),
    )
    .note("`~` removes 100 entries or about 6 KiB at a time.")
    .flags(&[Consumes]),
    Command::new("xdel", -3, Update(AddsNothing), "key id [id ...]", Key(removal::xdel)).flags(&[Consumes]),
    Command::new(
        "xdelex",
        -5,
        Update(AddsNothing),
        "key [KEEPREF | DELREF | ACKED] IDS count id [id ...]",
        Key(removal::xdelex),
    )
    .flags(&[Consumes])
    .event(Event::None),
    Command::new(
        "xackdel",
        -6,
        Update(AddsNothing),
        "key group [KEEPREF | DELREF | ACKED] IDS count id [id ...]",
        Key(removal::xackdel),
    )
    .flags(&[Consumes])
    .event(Event::None),
    Command::new(
        "xcfgset",
        -2,
        Update(AddsNothing),
        "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]",
        Key(idempotency::xcfgset),
    )
    .event(Event::None),
    Command::new("xidmprecord", 5, Update(Adds), "key producer message id", Key(idempotency::xidmprecord))
        .event(Event::None),
    Command::new("xsetid", -3, Update(Adds), "key id [ENTRIESADDED count] [MAXDELETEDID id]", Key(entries::xsetid)),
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
        Update(AddsNothing),
        "GROUP group consumer [COUNT count] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS key [key ...] id [id ...]",
        multi!(streams::read),
    )
    .flags(&[Consumes, ReadsStreams, ReturnsValue])
    .note(READ_NOTE),
    Command::new("xack", -4, Update(AddsNothing), "key group id [id ...]", Key(groups::xack))
        .event(Event::None)
        .flags(&[Consumes]),
    Command::new(
        "xnack",
        -7,
        Update(AddsNothing),
        "key group SILENT | FAIL | FATAL IDS count id [id ...] [RETRYCOUNT count] [FORCE]",
        Key(claims::xnack),
    )
    .event(Event::None)
    .note("`XREADGROUP CLAIM` delivers released entries in the order of their IDs."),
    Command::new("xpending", -3, Read, "key group [[IDLE ms] start end count [consumer]]", Key(claims::xpending)),
    Command::new(
        "xclaim",
        -6,
        Update(AddsNothing),
        "key group consumer ms id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]",
        Key(claims::xclaim),
    )
    .flags(&[Consumes, ReturnsValue])
    .event(Event::None),
    Command::new(
        "xautoclaim",
        -6,
        Update(AddsNothing),
        "key group consumer ms start [COUNT count] [JUSTID]",
        Key(claims::xautoclaim),
    )
    .flags(&[Consumes, ReturnsValue])
    .event(Event::None),
    Command::new("xgroup", -2, Update(AddsNothing), "", Container(XGROUP)).keys(2, 2, 1),
    Command::new("xinfo", -2, Read, "", Container(XINFO)).keys(2, 2, 1),
];

const READ_NOTE: &str = "Reads the keys one after another.";

const XGROUP: &[Command] = &[
    subcommand("xgroup|create", -5, Update(Adds), "key group id [MKSTREAM] [ENTRIESREAD count]", groups::create),
    subcommand("xgroup|setid", -5, Update(AddsNothing), "key group id [ENTRIESREAD count]", groups::set_id),
    subcommand("xgroup|destroy", 4, Update(AddsNothing), "key group", groups::destroy),
    subcommand("xgroup|createconsumer", 5, Update(Adds), "key group consumer", groups::create_consumer),
    subcommand("xgroup|delconsumer", 5, Update(AddsNothing), "key group consumer", groups::delete_consumer),
];

const XINFO: &[Command] = &[
    subcommand("xinfo|stream", -3, Read, "key [FULL [COUNT count]]", info::stream)
        .note("KV has no radix tree. Its two sizes are estimates of those in Redis."),
    subcommand("xinfo|groups", 3, Read, "key", info::groups),
    subcommand("xinfo|consumers", 4, Read, "key group", info::consumers),
];

pub const fn subcommand(
    name: &'static str,
    arity: i64,
    class: Class,
    usage: &'static str,
    function: KeyFunction,
) -> Command {
    Command::new(name, arity, class, usage, Key(function)).keys(2, 2, 1)
}
