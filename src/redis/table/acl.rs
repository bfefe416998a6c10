//! The commands that manage users.

use super::command::Class::Login;
use super::command::Command;
use super::command::Handler::{Container, Session};
use crate::commands::connection;

pub const COMMANDS: &[Command] = &[Command::new("acl", -2, Login, "", Container(ACL))];

const ACL: &[Command] =
    &[Command::new("acl|whoami", 2, Login, "", Session(connection::whoami)).note("Manage users with `kv-cli user`.")];
