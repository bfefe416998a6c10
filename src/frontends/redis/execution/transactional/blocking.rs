//! A blocking command waits at the leader of its shard.

use std::future::pending;
use std::pin::pin;

use kv_core::id::Epoch;
use kv_core::request::{Failure, Kind};
use kv_node::runtime::env::now;
use kv_resp::Reply;
use kv_transactions::state::WaitMode;
use tokio::sync::oneshot;
use tokio::time::{sleep, sleep_until};

use crate::error::{CommandError, CommandResult};
use crate::execution::authorization::authorize;
use crate::execution::blocked::{BlockedCall, CLOSING, RETRY_DELAY, cancelled};
use crate::execution::slots::common_shard;
use crate::session::Session;
use crate::store::group::{StepKind, encode_words};

/// The consecutive attempts that a shard has refused under the same ring.
#[derive(Default)]
pub struct LeaderWait {
    refusals: u32,
    refused_at: Option<Epoch>,
}

impl LeaderWait {
    /// `None` if the bucket is getting other shards or becoming ordinary, so that the wait must continue there.
    pub async fn run(&mut self, blocked: &BlockedCall<'_>, session: &mut Session) -> Option<CommandResult> {
        let result = submit(blocked, session).await;
        let Err(CommandError::Store(Failure::Moved { epoch })) = result else { return Some(result) };
        if self.refused_at != Some(epoch) {
            *self = LeaderWait { refusals: 0, refused_at: Some(epoch) };
        }
        self.refusals += 1;
        if RETRY_DELAY * self.refusals > session.node().config.node.timing.request_timeout() {
            return Some(result);
        }
        tokio::select! {
            biased;
            () = cancelled(blocked.is_cancelled) => Some(Err(CLOSING)),
            () = sleep(RETRY_DELAY) => None,
        }
    }
}

/// The request is never dropped, because the leader may have popped an element already. It is interrupted instead, and
/// the leader's reply tells what happened.
async fn submit(blocked: &BlockedCall<'_>, session: &mut Session) -> CommandResult {
    let BlockedCall { call, deadline, is_cancelled, .. } = blocked;
    let client = session.client.clone();
    let shard = common_shard(call.keys(), &client)?;
    let step = encode_words(StepKind::Command, session.protocol, &call.words);
    let (interrupt, interrupted) = oneshot::channel();
    let mut cause = CLOSING;
    // Each check follows its subscription, so that no change of the users is missed.
    let guard = &client.node().guard;
    let mut users = guard.watch_next_change();
    authorize(call, session)?;
    let watch = async {
        let mode = loop {
            tokio::select! {
                biased;
                () = cancelled(is_cancelled) => break WaitMode::Cancel,
                () = sleep_until(deadline.unwrap_or_else(now)), if deadline.is_some() => break WaitMode::Run,
                _ = users.changed() => {}
            }
            let next = guard.watch_next_change();
            if let Err(denied) = authorize(call, session) {
                cause = denied;
                break WaitMode::Cancel;
            }
            users = next;
        };
        let _ = interrupt.send(mode);
        pending().await
    };
    let interrupted = pin!(async { interrupted.await.unwrap_or(WaitMode::Cancel) });
    let result = tokio::select! {
        biased;
        result = client.submit(shard, step, Kind::Write, Some(interrupted)) => result,
        never = watch => never,
    };
    result?.replies.next().map(Reply::Encoded).ok_or(cause)
}
