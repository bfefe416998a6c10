//! Runs a command over different keys as a sequence of requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use rand::Rng;

use super::runner::run;
use super::step::{KeyCall, Step};
use crate::api::resp::commands::multi::{Keyspace, MultiFunction};
use crate::api::resp::commands::{Scope, Task};
use crate::api::resp::error::{CommandError, CommandResult};
use crate::api::resp::session::Session;
use crate::api::resp::store::program::{Mode, is_unsupported};
use crate::api::resp::store::{Client, only_reply};
use crate::api::resp::table::Call;
use crate::node::workers::Workers;

/// `call` must have been authorized.
pub fn task(function: MultiFunction, call: Call, session: &mut Session) -> Task {
    let cluster = Cluster { client: session.client.clone(), call_id: session.rng.random() };
    let scope = Scope::Keys(call.keys().map(|name| cluster.client.key(name.clone())).collect());
    Task::new(scope, async move { function(call.arguments(), &cluster).await })
}

struct Cluster {
    client: Arc<Client>,
    call_id: i64,
}

impl Keyspace for Cluster {
    fn run(&self, name: &Bytes, command: &'static str, arguments: Vec<Bytes>) -> LocalBoxFuture<'_, CommandResult> {
        let key = self.client.key(name.clone());
        Box::pin(async move {
            let step = Step::Command(KeyCall::named(command.as_bytes(), arguments.clone())?);
            if !step.is_read_only() {
                match self.client.write_part(&key, command, arguments).await {
                    // The runner has a fallback for older primaries.
                    Err(CommandError::Store(failure)) if is_unsupported(&failure) => {}
                    result => return result,
                }
            }
            only_reply(run(&self.client, &key, std::iter::once(&step), Mode::Atomic).await?)
        })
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
