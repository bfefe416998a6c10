//! The commands that write dumps or stop the server.

use kv_core::access::Right;

use super::command::Class::Cluster;
use super::command::Handler::{Session, Task};
use super::command::{Command, Flag};
use crate::commands::persistence;

const ONLY_STANDALONE: &str = "Only for `kv-server redis`.";

pub const COMMANDS: &[Command] = &[
    Command::new("save", 1, Cluster(Right::Admin), "", Task(persistence::save))
        .flags(&[Flag::NotInTransaction])
        .note("Only for `kv-server redis`. Other clients go on."),
    Command::new("bgsave", -1, Cluster(Right::Admin), "[SCHEDULE]", Task(persistence::background_save))
        .note(ONLY_STANDALONE),
    Command::new("bgrewriteaof", 1, Cluster(Right::Admin), "", Task(persistence::rewrite_aof))
        .note("Only for `kv-server redis`. Writes the dump, and a copy of it as the AOF."),
    Command::new("lastsave", 1, Cluster(Right::Watch), "", Task(persistence::last_save)).note(ONLY_STANDALONE),
    Command::new("sync", 1, Cluster(Right::Admin), "", Task(persistence::sync))
        .flags(&[Flag::NotInTransaction])
        .note("Only for `kv-server redis`. Sends a dump for `redis-cli --rdb`, and closes the connection."),
    Command::new("psync", -3, Cluster(Right::Admin), "id offset", Task(persistence::refuse_replica))
        .flags(&[Flag::NotInTransaction])
        .note("Always an error: Redis cannot be a replica of KV."),
    Command::new("replconf", -1, Cluster(Right::Admin), "[option value]", Session(persistence::configure_replica))
        .note("Only the options of `redis-cli --rdb`."),
    Command::new("shutdown", -1, Cluster(Right::Admin), "[NOSAVE | SAVE] [NOW] [FORCE]", Task(persistence::shutdown))
        .flags(&[Flag::NotInTransaction])
        .note(ONLY_STANDALONE),
];
