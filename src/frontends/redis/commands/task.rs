//! Commands that make their own requests.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kv_core::containment::contain_future;
use kv_core::key::Key;
use kv_resp::Reply;

use crate::error::{CommandError, CommandResult};

/// The keys that a task may touch. Earlier commands on them finish before it starts, and later ones wait for it.
pub enum Scope {
    Keys(Vec<Key>),
    AllKeys,
    /// No keys, but it must follow the earlier writes. In a transaction it runs last, so that it splits no key's steps.
    AfterKeys,
}

impl Scope {
    pub fn is_empty(&self) -> bool {
        matches!(self, Scope::Keys(keys) if keys.is_empty())
    }
}

/// A validated command, which has no effect until `reply` is polled.
pub struct Task {
    pub scope: Scope,
    pub reply: LocalBoxFuture<'static, Reply>,
}

impl Task {
    pub fn new(scope: Scope, run: impl Future<Output = CommandResult> + 'static) -> Task {
        Task { scope, reply: run.map(|result| result.unwrap_or_else(Reply::from)).boxed_local() }
    }

    /// Turns a panic of the task into its reply.
    pub fn contain(self, command: &'static str, may_write: bool) -> Task {
        let to_error = if may_write { CommandError::after_requests } else { CommandError::from };
        Task::new(self.scope, contain_future(command, self.reply).map(move |result| result.map_err(to_error)))
    }
}
