//! The commands of indexes and search.

use super::command::Class::{self, Login, Read, Update};
use super::command::Growth::{Adds, AddsNothing};
use super::command::Handler::{Container, Task};
use super::command::{Command, Gather};
use crate::commands::search::{cursors, definitions, queries};

const NOTE: &str = "Needs a transactional bucket.";
const CREATE: &str = "index [ON HASH | JSON] [PREFIX n prefix ...] [option ...] SCHEMA field [AS name] type ...";
const ALTER: &str = "index SCHEMA ADD field [AS name] type ...";
const HYBRID: &str = "index SEARCH query VSIM @field $vector [KNN n K k] [FILTER query] [COMBINE ...] [step ...]";
const SEARCH: &str = "index query [RETURN n field ...] [SORTBY field [DESC]] [LIMIT offset count] [option ...]";

pub const COMMANDS: &[Command] = &[
    change("ft.create", -5, Update(Adds), CREATE, Gather::Task),
    Command::new("ft.alter", -6, Update(Adds), ALTER, Task(definitions::alter))
        .all_keys(definitions::alter_in_shard, Gather::Task)
        .note(NOTE),
    change("ft.dropindex", -2, Update(AddsNothing), "index [DD]", Gather::Steps),
    change("ft.aliasadd", 3, Update(AddsNothing), "alias index", Gather::Task),
    change("ft.aliasupdate", 3, Update(AddsNothing), "alias index", Gather::Task),
    change("ft.aliasdel", 2, Update(AddsNothing), "alias", Gather::Task),
    Command::new("ft._list", 1, Read, "", Task(definitions::list)).all_keys(definitions::list_in_shard, Gather::Task),
    query("ft.info", 2, "index", Gather::Task),
    query("ft.search", -3, SEARCH, Gather::Task),
    query("ft.aggregate", -3, "index query [LOAD n field ...] [step ...] [option ...]", Gather::Steps),
    query("ft.hybrid", -7, HYBRID, Gather::Steps),
    query("ft.tagvals", 3, "index field", Gather::Task),
    Command::new("ft.cursor", -2, Login, "", Container(CURSOR)),
];

const CURSOR: &[Command] = &[
    Command::new("ft.cursor|read", -4, Login, "index cursor [COUNT n]", Task(cursors::read)),
    Command::new("ft.cursor|del", 4, Login, "index cursor", Task(cursors::delete)),
];

const fn change(name: &'static str, arity: i64, class: Class, usage: &'static str, gather: Gather) -> Command {
    let command = Command::new(name, arity, class, usage, Task(definitions::change));
    command.all_keys(definitions::change_in_shard, gather).note(NOTE)
}

const fn query(name: &'static str, arity: i64, usage: &'static str, gather: Gather) -> Command {
    Command::new(name, arity, Read, usage, Task(queries::run)).all_keys(queries::run_in_shard, gather).note(NOTE)
}
