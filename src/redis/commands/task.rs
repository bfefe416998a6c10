//! Commands that make their own requests.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kv_core::key::Key;
use kv_resp::Reply;

use crate::error::CommandResult;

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
}
