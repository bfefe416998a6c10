//! The commands that write dumps or stop the server.

use kv_core::access::Right;

use super::command::Class::Cluster;
use super::command::Handler::Task;
use super::command::{Command, Flag};
use crate::commands::persistence;

pub const COMMANDS: &[Command] = &[Command::new(
    "shutdown",
    -1,
    Cluster(Right::Admin),
    "[NOSAVE | SAVE] [NOW] [FORCE]",
    Task(persistence::shutdown),
)
.flags(&[Flag::NotInTransaction])
.note("Only for `kv-server redis`.")];
