//! The commands of strings, and of the numbers, bitmaps and HyperLogLogs that are stored as strings.

use super::collections::{READS_NOTE, STORE_NOTE};
use super::command::Class::{Read, Update, Write};
use super::command::Growth::{Adds, AddsNothing};
use super::command::Handler::Key;
use super::command::{Command, Flag, key, multi};
use crate::commands::multi::strings::{bitop, pfcount, pfmerge};
use crate::semantics::events::Event;
use crate::semantics::expiry::{EX, PX};
use crate::semantics::{bitfields, bits, hyperloglog, increx, keys, numbers, strings};

pub const STRINGS: &[Command] = &[
    Command::new("get", 2, Read, "key", Key(strings::get)),
    Command::new(
        "set",
        -3,
        Write(Adds),
        "key value [NX | XX | IFEQ v | IFNE v | IFDEQ d | IFDNE d] [GET] [EX | PX | EXAT | PXAT time | KEEPTTL]",
        Key(strings::set),
    )
    .note("An update with a condition, `GET` or `KEEPTTL`."),
    Command::new("setnx", 3, Update(Adds), "key value", Key(strings::setnx)).event(Event::Named("set")),
    Command::new("setex", 4, Write(Adds), "key seconds value", key!(strings::setex, EX)).event(Event::Named("set")),
    Command::new("psetex", 4, Write(Adds), "key milliseconds value", key!(strings::setex, PX))
        .event(Event::Named("set")),
    Command::new("getset", 3, Update(Adds), "key value", Key(strings::getset))
        .flags(&[Flag::ReturnsValue])
        .event(Event::Named("set")),
    Command::new("getdel", 2, Update(AddsNothing), "key", Key(strings::getdel))
        .flags(&[Flag::ReturnsValue])
        .event(Event::None),
    Command::new(
        "getex",
        -2,
        Update(AddsNothing),
        "key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]",
        Key(strings::getex),
    )
    .flags(&[Flag::ReturnsValue, Flag::ReadsWithoutOptions])
    .event(Event::Ttl),
    Command::new("delex", -2, Update(AddsNothing), "key [IFEQ v | IFNE v | IFDEQ d | IFDNE d]", Key(keys::delete))
        .merges_unless(|condition| !condition.is_empty())
        .note("Releases a lock without a script.")
        .event(Event::None),
    Command::new("delifeq", 3, Update(AddsNothing), "key value", Key(keys::delifeq)).event(Event::None),
    Command::new("digest", 2, Read, "key", Key(strings::digest)),
    Command::new("append", 3, Update(Adds), "key value", Key(strings::append)),
    Command::new("strlen", 2, Read, "key", Key(strings::strlen)),
    Command::new("getrange", 4, Read, "key start end", Key(strings::getrange)),
    Command::new("substr", 4, Read, "key start end", Key(strings::getrange)),
    Command::new("setrange", 4, Update(Adds), "key offset value", Key(strings::setrange)),
];

pub const NUMBERS: &[Command] = &[
    Command::new("incr", 2, Update(Adds), "key", Key(numbers::increment))
        .flags(&[Flag::Merges])
        .event(Event::Named("incrby")),
    Command::new("decr", 2, Update(Adds), "key", Key(numbers::decrement))
        .flags(&[Flag::Merges])
        .event(Event::Named("incrby")),
    Command::new("incrby", 3, Update(Adds), "key increment", Key(numbers::increment)).flags(&[Flag::Merges]),
    Command::new("decrby", 3, Update(Adds), "key decrement", Key(numbers::decrement))
        .flags(&[Flag::Merges])
        .event(Event::Named("incrby")),
    Command::new("incrbyfloat", 3, Update(Adds), "key increment", Key(numbers::increment_float)),
    Command::new(
        "increx",
        -2,
        Update(Adds),
        "key [BYINT n | BYFLOAT x] [SATURATE] [LBOUND x] [UBOUND x] [EX | PX | EXAT | PXAT time [ENX] | PERSIST]",
        Key(increx::increx),
    )
    .event(Event::Named("incrby")),
];

pub const BITMAPS: &[Command] = &[
    Command::new("setbit", 4, Update(Adds), "key offset value", Key(bits::setbit)),
    Command::new("getbit", 3, Read, "key offset", Key(bits::getbit)),
    Command::new("bitcount", -2, Read, "key [start end [BYTE | BIT]]", Key(bits::bitcount)),
    Command::new("bitpos", -3, Read, "key bit [start [end [BYTE | BIT]]]", Key(bits::bitpos)),
    Command::new(
        "bitfield",
        -2,
        Update(Adds),
        "key [GET type offset | SET type offset value | INCRBY type offset n | OVERFLOW mode ...]",
        Key(bitfields::bitfield),
    )
    .event(Event::Named("setbit")),
    Command::new("bitfield_ro", -2, Read, "key [GET type offset ...]", Key(bitfields::bitfield)),
    Command::new(
        "bitop",
        -4,
        Update(Adds),
        "AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destination key [key ...]",
        multi!(bitop),
    )
    .keys(2, -1, 1)
    .flags(&[Flag::Stores])
    .note(STORE_NOTE),
];

pub const HYPERLOGLOGS: &[Command] = &[
    Command::new("pfadd", -2, Update(Adds), "key [element ...]", Key(hyperloglog::pfadd)),
    Command::new("pfcount", -2, Read, "key [key ...]", multi!(pfcount)).keys(1, -1, 1).note(READS_NOTE),
    Command::new("pfmerge", -2, Update(Adds), "destination [key ...]", multi!(pfmerge))
        .keys(1, -1, 1)
        .flags(&[Flag::Stores])
        .note("Reads the sources, then merges them into the destination atomically."),
];
