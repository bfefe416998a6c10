//! Decides which shards of a transactional bucket run a command.

use std::iter::once;

use kv_core::shard::Shard;

use super::forward::run_commands;
use super::forwarded::Forwarded;
use super::scatter::{self, Parts};
use crate::commands::{Scope, Task};
use crate::error::CommandResult;
use crate::execution::plan::Plan;
use crate::execution::slots::common_slot;
use crate::session::Session;
use crate::store::{Client, unexpected_answer};
use crate::table::{Call, Gather, Handler};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    One(Shard),
    /// The command names no key. If it uses one, the shard that it reaches sends it on.
    Any,
    /// The shards of its keys.
    Several,
    All,
}

/// For a command outside of a transaction.
#[inline]
pub fn destination(call: &Call, client: &Client) -> CommandResult<Destination> {
    if client.is_sharded() || call.command.gather == Some(Gather::Steps) {
        among_shards(call, client)
    } else {
        Ok(Destination::One(Shard::ONLY))
    }
}

fn among_shards(call: &Call, client: &Client) -> CommandResult<Destination> {
    if call.command.uses_all_keys() {
        return Ok(Destination::All);
    }
    if matches!(call.command.handler, Handler::PerKey(..)) {
        let first = client.shard_of_key(&call.words[1]);
        let is_one = call.keys().skip(1).all(|name| client.shard_of_key(name) == first);
        return Ok(if is_one { Destination::One(first) } else { Destination::Several });
    }
    let slot = common_slot(&mut call.declared_keys())?;
    Ok(slot.map_or(Destination::Any, |slot| Destination::One(client.shard_of_slot(slot))))
}

impl Destination {
    /// Adapts a plan for a bucket with one shard.
    #[inline(always)]
    pub fn apply(self, plan: Plan, session: &Session) -> Plan {
        if self == Destination::One(Shard::ONLY) {
            return plan;
        }
        match plan {
            Plan::Forward(forwarded) => self.route(forwarded, session).unwrap_or_else(Plan::from),
            plan => plan,
        }
    }

    /// Only a command for known shards joins their queues. The others run alone, which keeps the order of each key.
    fn route(self, forwarded: Forwarded, session: &Session) -> CommandResult<Plan> {
        let client = session.client.clone();
        let protocol = session.protocol;
        Ok(Plan::Task(match self {
            Destination::One(shard) => return Ok(Plan::Forward(Forwarded { shard, ..forwarded })),
            Destination::Any => Task::new(Scope::AllKeys, async move {
                let forwarded = Forwarded { shard: client.any_shard()?, ..forwarded };
                Ok(run_commands(&client, once((&forwarded, protocol))).await?.pop().ok_or_else(unexpected_answer)?)
            }),
            Destination::Several if scatter::is_small(&forwarded.call) => {
                return Ok(Plan::Scatter(Parts::of(&forwarded.call, &client)?.into()));
            }
            Destination::Several => Task::new(Scope::AllKeys, scatter::split(client, forwarded.call)),
            Destination::All
                if let Some(Gather::Cursor | Gather::Task | Gather::Steps) = forwarded.call.command.gather
                    && let Handler::Task(function) = forwarded.call.command.handler =>
            {
                function(&mut forwarded.call.arguments(), session)?
            }
            Destination::All => Task::new(Scope::AllKeys, scatter::broadcast(client, forwarded.call)),
        }))
    }
}
