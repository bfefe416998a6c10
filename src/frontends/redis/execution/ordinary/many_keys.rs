//! Runs a command over different keys as a sequence of requests.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kv_core::containment;
use kv_node::runtime::workers::Workers;
use rand::RngExt;

use super::runner::run;
use crate::commands::multi::{Keyspace, MultiFunction};
use crate::commands::{Scope, Task};
use crate::error::CommandResult;
use crate::execution::step::{KeyCall, KeyStep};
use crate::session::Session;
use crate::store::program::ProgramMode;
use crate::store::{Budget, Client, only_reply};
use crate::table::{Access, Call, Flag};

/// `call` must have been authorized.
pub fn task(function: MultiFunction, call: Call, session: &mut Session) -> Task {
    let (client, call_id) = (session.client.clone(), session.rng.random());
    let keys = Vec::from_iter(call.keys().map(|name| client.key(name.clone())));
    // Replacing a destination that is also a source would discard the writes made since it was read.
    let stored = keys.split_first().filter(|_| call.command.has(Flag::Stores));
    let held = stored.and_then(|(destination, sources)| sources.contains(destination).then(|| destination.clone()));
    Task::new(if call.reads_any_key() { Scope::AllKeys } else { Scope::Keys(keys) }, async move {
        containment::planted_panic("plantedtask", &call.words[call.words.len() - 1]);
        let _shared = client.channel.share_budget(call.command.access == Access::Read);
        let budget = &client.channel.budget();
        let run = async |client: &Client| function(call.arguments(), &Cluster { client, call_id, budget }).await;
        match held {
            Some(key) => client.holding(&key, run).await,
            None => run(&client).await,
        }
    })
}

struct Cluster<'a> {
    client: &'a Client,
    call_id: i64,
    budget: &'a Budget,
}

impl Keyspace for Cluster<'_> {
    fn run(&self, name: &Bytes, command: &'static str, arguments: Vec<Bytes>) -> LocalBoxFuture<'_, CommandResult> {
        let key = self.client.key(name.clone());
        Box::pin(async move {
            let step = KeyStep::Command(KeyCall::named(command.as_bytes(), arguments.clone())?);
            if !step.is_read_only() {
                return self.client.write_part(&key, command, arguments).await;
            }
            // Every command reads before it writes, so it has had no effect yet.
            self.check_time()?;
            // A stale replica could deny a group that was just created.
            let majority = (command == "kv.xcheck").then(|| self.client.with_majority_reads());
            only_reply(
                run(majority.as_ref().unwrap_or(self.client), &key, std::iter::once(&step), ProgramMode::Atomic)
                    .await?,
            )
        })
    }

    fn check_time(&self) -> CommandResult<()> {
        Ok(self.budget.check()?)
    }

    fn workers(&self) -> Option<&Workers> {
        Some(self.client.workers())
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        tokio::time::sleep(duration).boxed_local()
    }

    fn now_ms(&self) -> u64 {
        self.client.now_ms()
    }

    fn call_id(&self) -> i64 {
        self.call_id
    }
}
