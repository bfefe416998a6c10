//! The geospatial commands.

use super::collections::STORE_NOTE;
use super::command::Class::{Read, Update};
use super::command::Flag::{MayStore, Stores};
use super::command::Growth::Adds;
use super::command::Handler::Key;
use super::command::{Command, multi};
use crate::commands::multi::algebra::store_search;
use crate::semantics::events::Event;
use crate::semantics::geo::search::search;
use crate::semantics::geo::{geoadd, geodist, geohash, geopos, is_conditional};

pub const COMMANDS: &[Command] = &[
    Command::new("geoadd", -5, Update(Adds), "key [NX | XX] [CH] longitude latitude member [...]", Key(geoadd))
        .merges_unless(is_conditional)
        .event(Event::Named("zadd")),
    Command::new("geopos", -2, Read, "key [member ...]", Key(geopos)),
    Command::new("geohash", -2, Read, "key [member ...]", Key(geohash)),
    Command::new("geodist", -4, Read, "key member member [M | KM | FT | MI]", Key(geodist)),
    Command::new(
        "geosearch",
        -7,
        Read,
        "key FROMMEMBER member | FROMLONLAT x y BYRADIUS r unit | BYBOX w h unit | BYPOLYGON n x y ... [option ...]",
        Key(search),
    ),
    Command::new("geosearchstore", -8, Update(Adds), "destination source option ... [STOREDIST]", multi!(store_search))
        .keys(1, 2, 1)
        .flags(&[Stores])
        .note(STORE_NOTE),
    Command::new("georadius_ro", -6, Read, "key longitude latitude radius unit [option ...]", Key(search)),
    Command::new("georadiusbymember_ro", -5, Read, "key member radius unit [option ...]", Key(search)),
    older_store("georadius", -6, "key longitude latitude radius unit [option ...] [STORE key | STOREDIST key]"),
    older_store("georadiusbymember", -5, "key member radius unit [option ...] [STORE key | STOREDIST key]"),
];

const fn older_store(name: &'static str, arity: i64, usage: &'static str) -> Command {
    Command::new(name, arity, Update(Adds), usage, multi!(store_search))
        .keys(1, 1, 1)
        .flags(&[MayStore, Stores])
        .event(Event::Named("georadiusstore"))
        .note("A read unless it stores.")
}
