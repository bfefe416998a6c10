//! How a command runs. Making a plan has no effect on the store.

use std::sync::Arc;

use bytes::Bytes;
use kv_resp::{Protocol, Reply};

use super::step::{KeyStep, Split};
use super::transactional::forwarded::Forwarded;
use super::transactional::scatter::Parts;
use crate::commands::Task;
use crate::error::CommandError;
use crate::store::Client;
use crate::table::{Access, Command};

pub enum Plan {
    /// The command has run already.
    Reply(Reply),
    Task(Task),
    /// In an ordinary bucket: one step on the named key.
    Step(Bytes, KeyStep),
    /// In an ordinary bucket: one step on each of several keys.
    Split(Split),
    /// In a transactional bucket: the leader of one shard runs the command.
    Forward(Forwarded),
    /// In a transactional bucket: the leaders of several shards each run a part.
    Scatter(Box<Parts>),
}

/// A command of a transaction, with the session's state at that point.
pub struct Planned {
    pub plan: Plan,
    pub client: Arc<Client>,
    pub protocol: Protocol,
}

impl Plan {
    /// A panic in the task fails only its command.
    pub fn contained(task: Task, command: &Command) -> Plan {
        Plan::Task(task.contain(command.name, command.access != Access::Read))
    }
}

impl From<CommandError> for Plan {
    fn from(error: CommandError) -> Plan {
        Plan::Reply(error.into())
    }
}
