//! Chooses between the two data paths.

use std::iter::once;

use bytes::Bytes;
use kv_core::key::Key;
use kv_core::request::Failure;
use kv_core::shard::Shard;
use kv_resp::{Protocol, Reply};

use super::plan::{Plan, Planned};
use super::scripts::StagedScripts;
use super::step::KeyStep;
use super::transactional::forwarded::Forwarded;
use super::transactional::sharding::{Destination, destination};
use super::{ordinary, transactional};
use crate::commands::Scope;
use crate::error::CommandResult;
use crate::session::Session;
use crate::store::Client;
use crate::store::program::{ProgramMode, malformed};
use crate::table::{self, Call};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DataPath {
    /// Each key has its own quorums. Buckets that merge take this path too.
    Ordinary,
    /// A Raft group orders all keys of a shard.
    Transactional,
}

impl DataPath {
    /// That of the selected database.
    #[inline]
    pub fn of(client: &Client) -> DataPath {
        if client.is_transactional() { DataPath::Transactional } else { DataPath::Ordinary }
    }

    /// A transaction is atomic as a whole, or refused, as soon as one of its commands uses a transactional bucket.
    pub fn of_transaction(planned: &[Planned]) -> DataPath {
        let needs_leader = |Planned { plan, client, .. }: &Planned| match plan {
            Plan::Forward(_) => true,
            Plan::Task(task) if let Scope::Keys(keys) = &task.scope => {
                keys.iter().any(|key| client.node().ring.load().buckets.is_transactional(&key.bucket))
            }
            _ => false,
        };
        if planned.iter().any(needs_leader) { DataPath::Transactional } else { DataPath::Ordinary }
    }

    /// The shards that run a command outside of a transaction.
    #[inline]
    pub fn destination(self, call: &Call, client: &Client) -> CommandResult<Destination> {
        match self {
            DataPath::Ordinary => ordinary::planner::check_atomic(call, client).map(|()| Destination::One(Shard::ONLY)),
            DataPath::Transactional => destination(call, client),
        }
    }

    /// The call must have been authorized.
    #[inline]
    pub fn plan(self, call: Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
        match self {
            DataPath::Ordinary => ordinary::planner::plan(call, session, scripts),
            DataPath::Transactional => transactional::planner::plan(call, session, scripts),
        }
    }

    /// Like [`DataPath::plan`], for a command of a transaction.
    pub fn plan_queued(self, call: Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
        match self {
            DataPath::Ordinary => ordinary::planner::plan(call, session, scripts),
            DataPath::Transactional => transactional::planner::plan_queued(call, session, scripts),
        }
    }

    /// Runs one command on one key without a connection. `step` and `words` are two forms of that command.
    pub async fn run_alone(
        self,
        client: &Client,
        key: &Key,
        step: &KeyStep,
        words: impl Iterator<Item = Bytes>,
    ) -> Result<Vec<Reply>, Failure> {
        match self {
            DataPath::Ordinary => ordinary::runner::run(client, key, once(step), ProgramMode::Atomic).await,
            DataPath::Transactional => {
                let call = table::resolve(words.collect()).map_err(malformed)?;
                let forwarded = Forwarded { shard: client.shard_of_key(&key.name), ..call.into() };
                transactional::routing::run_commands(client, once((&forwarded, Protocol::Resp2))).await
            }
        }
    }
}
