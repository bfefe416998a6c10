//! The commands of JSON documents and Bloom filters.

use kv_json::Arithmetic::{Add, Multiply, Power};

use super::collections::{PARTIAL_NOTE, READS_NOTE};
use super::command::Class::{Read, Update};
use super::command::Flag::{Inspects, ReturnsValue};
use super::command::Growth::{Adds, AddsNothing};
use super::command::Handler::{Container, Key};
use super::command::{Command, key, multi};
use super::streams::subcommand;
use crate::commands::multi::per_key::{json_mget, json_mset};
use crate::semantics::bloom;
use crate::semantics::events::Event;
use crate::semantics::json::{reads, updates};

pub const JSON: &[Command] = &[
    Command::new("json.get", -2, Read, "key [INDENT text] [NEWLINE text] [SPACE text] [path ...]", Key(reads::get)),
    Command::new("json.mget", -3, Read, "key [key ...] path", multi!(json_mget)).keys(1, -2, 1).note(READS_NOTE),
    Command::new("json.type", -2, Read, "key [path]", Key(reads::type_of)),
    Command::new("json.strlen", -2, Read, "key [path]", Key(reads::strlen)),
    Command::new("json.arrlen", -2, Read, "key [path]", Key(reads::arrlen)),
    Command::new("json.arrindex", -4, Read, "key path value [start [end]]", Key(reads::arrindex)),
    Command::new("json.objlen", -2, Read, "key [path]", Key(reads::objlen)),
    Command::new("json.objkeys", -2, Read, "key [path]", Key(reads::objkeys)),
    Command::new("json.resp", -2, Read, "key [path]", Key(reads::resp)),
    Command::new("json.debug", -2, Read, "", Container(JSON_DEBUG)).keys(2, 2, 1),
    Command::new("json.set", -4, Update(Adds), "key path value [NX | XX] [FPHA type]", Key(updates::set))
        .note("Ignores `FPHA`: numbers keep their precision."),
    Command::new("json.mset", -4, Update(Adds), "key path value [key path value ...]", multi!(json_mset))
        .keys(1, -1, 3)
        .note(PARTIAL_NOTE),
    Command::new("json.merge", 4, Update(Adds), "key path value", Key(updates::merge)),
    Command::new("json.del", -2, Update(AddsNothing), "key [path]", Key(updates::delete)),
    Command::new("json.forget", -2, Update(AddsNothing), "key [path]", Key(updates::delete))
        .event(Event::Named("json.del")),
    Command::new("json.clear", -2, Update(AddsNothing), "key [path]", Key(updates::clear)),
    Command::new("json.toggle", -2, Update(Adds), "key [path]", Key(updates::toggle)),
    Command::new("json.numincrby", 4, Update(Adds), "key path number", key!(updates::calculate, Add)),
    Command::new("json.nummultby", 4, Update(Adds), "key path number", key!(updates::calculate, Multiply)),
    Command::new("json.numpowby", 4, Update(Adds), "key path number", key!(updates::calculate, Power)),
    Command::new("json.strappend", -3, Update(Adds), "key [path] value", Key(updates::strappend)),
    Command::new("json.arrappend", -4, Update(Adds), "key path value [value ...]", key!(updates::insert, false)),
    Command::new("json.arrinsert", -5, Update(Adds), "key path index value [value ...]", key!(updates::insert, true)),
    Command::new("json.arrpop", -2, Update(AddsNothing), "key [path [index]]", Key(updates::arrpop))
        .flags(&[ReturnsValue]),
    Command::new("json.arrtrim", 5, Update(AddsNothing), "key path first last", Key(updates::arrtrim)),
];

const JSON_DEBUG: &[Command] = &[subcommand("json.debug|memory", -3, Read, "key [path]", reads::memory)
    .flags(&[Inspects])
    .note("The length of the text.")];

pub const BLOOM: &[Command] = &[
    Command::new("bf.reserve", -4, Update(Adds), "key rate capacity [EXPANSION n | NONSCALING]", Key(bloom::reserve)),
    Command::new("bf.add", 3, Update(Adds), "key item", Key(bloom::add)),
    Command::new("bf.madd", -3, Update(Adds), "key item [item ...]", Key(bloom::madd)).event(Event::Named("bf.add")),
    Command::new(
        "bf.insert",
        -4,
        Update(Adds),
        "key [CAPACITY n] [ERROR rate] [EXPANSION n] [NOCREATE] [NONSCALING] ITEMS item [item ...]",
        Key(bloom::insert),
    )
    .event(Event::Named("bf.add")),
    Command::new("bf.loadchunk", 4, Update(Adds), "key iterator chunk", Key(bloom::loadchunk)),
    Command::new("bf.exists", 3, Read, "key item", Key(bloom::exists)),
    Command::new("bf.mexists", -3, Read, "key item [item ...]", Key(bloom::mexists)),
    Command::new("bf.card", 2, Read, "key", Key(bloom::card)),
    Command::new("bf.info", -2, Read, "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]", Key(bloom::info)),
    Command::new("bf.debug", 2, Read, "key", Key(bloom::debug)),
    Command::new("bf.scandump", 3, Read, "key iterator", Key(bloom::scandump)),
];
