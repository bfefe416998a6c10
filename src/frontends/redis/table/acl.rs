//! The commands that manage users.

use kv_core::access::Right;

use super::command::Class::{self, Cluster, Login};
use super::command::Handler::{self, Container, Session, Task};
use super::command::{Acl, Command};
use crate::commands::{acl, connection};

const ADMIN: Class = Cluster(Right::Admin);

pub const COMMANDS: &[Command] = &[Command::new("acl", -2, Login, "", Container(ACL))];

const ACL: &[Command] = &[
    Command::new("acl|whoami", 2, Login, "", Session(connection::whoami)),
    Command::new("acl|setuser", -3, ADMIN, "user [rule ...]", Handler::Acl(Acl::SetUser))
        .note("Stores the user in the cluster."),
    Command::new("acl|getuser", 3, ADMIN, "user", Task(acl::get_user)),
    Command::new("acl|deluser", -3, ADMIN, "user [user ...]", Task(acl::delete_users)),
    Command::new("acl|list", 2, ADMIN, "", Task(acl::list)),
    Command::new("acl|users", 2, ADMIN, "", Task(acl::users)),
    Command::new("acl|cat", -2, Login, "[category]", Handler::Acl(Acl::Categories)),
    Command::new("acl|genpass", -2, Login, "[bits]", Task(acl::generate_password)),
    Command::new("acl|log", -2, ADMIN, "[count | RESET]", Task(acl::log)).note("Covers only this node."),
    Command::new("acl|dryrun", -4, ADMIN, "user command [arg ...]", Handler::Acl(Acl::DryRun)),
    Command::new("acl|load", 2, ADMIN, "", Handler::Acl(Acl::Load)).note("Needs the `aclfile` of `kv-server redis`."),
    Command::new("acl|save", 2, ADMIN, "", Task(acl::save)).note("Needs the `aclfile` of `kv-server redis`."),
];
