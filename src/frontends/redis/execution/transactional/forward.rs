//! Sends commands and transactions to the leader of a transactional bucket.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::msgpack;
use kv_core::request::{Failure, Kind};
use kv_core::shard::Shard;
use kv_node::runtime::env::now;
use kv_resp::{Protocol, Reply};
use kv_transactions::state::Mode;
use kv_transactions::state::strings::{self, Strings};
use kv_transactions::{Replies, Resend};
use tokio::sync::oneshot;
use tokio::time::sleep_until;

use super::forwarded::Forwarded;
use crate::arguments::weight;
use crate::commands::Scope;
use crate::error::{CommandError, CommandResult};
use crate::execution::ordinary::schedule::aborted;
use crate::execution::plan::{Plan, authorize};
use crate::execution::script_inputs::Supplier;
use crate::execution::slots::common_shard;
use crate::execution::watch::WatchedKeys;
use crate::session::Session;
use crate::store::group::{RECEIVERS, StepKind, put_step, put_words};
use crate::store::{Client, unexpected_answer};
use crate::table::{Access, Call, Gather};

/// A script that names no key may pick another one each time that it runs.
const REDIRECTS_MAX: usize = 8;
pub const CLOSING: &str = "TRYAGAIN the connection is closing; nothing was popped";

/// Whether a replica other than the leader could run the command. Only the leader remembers the cursors of `SCAN`.
pub fn is_plain_read(call: &Call) -> bool {
    call.command.access == Access::Read && call.command.gather != Some(Gather::Cursor)
}

/// Returns the replies of the first calls. The others had no effect. All must be for the same shard.
pub async fn run_commands(
    client: &Client,
    mut calls: impl Iterator<Item = (&Forwarded, Protocol)> + Clone,
) -> Result<Vec<Reply>, Failure> {
    let mut steps = BytesMut::with_capacity(calls.clone().map(|(one, _)| weight(&one.call.words)).sum());
    let kind = if calls.clone().all(|(one, _)| is_plain_read(&one.call)) { Kind::Read } else { Kind::Write };
    calls.clone().for_each(|(one, protocol)| one.encode(protocol, &mut steps));
    let Some((first, protocol)) = calls.next() else { return Ok(vec![]) };
    let mut replies = client.submit(first.shard, steps, kind, None).await?;
    if replies.resend.is_some() {
        let encode = |calls: &[(Forwarded, Protocol)], out: &mut BytesMut| calls[0].0.encode(protocol, out);
        replies =
            Box::pin(resubmit(client, first.shard, kind, replies, &mut [(first.clone(), protocol)], encode)).await?;
    }
    Ok(replies.replies.map(Reply::Encoded).collect())
}

/// Sends the step that `encode` makes of `calls` again, for as long as its scripts lack inputs or need another shard.
async fn resubmit(
    client: &Client,
    mut shard: Shard,
    kind: Kind,
    mut replies: Replies,
    calls: &mut [(Forwarded, Protocol)],
    encode: impl Fn(&[(Forwarded, Protocol)], &mut BytesMut),
) -> Result<Replies, Failure> {
    let mut supplier = Supplier::default();
    let mut redirects = 0;
    while let Some(resend) = &replies.resend {
        match resend {
            Resend::With(missing) => {
                let scripts = calls.iter_mut().filter(|(one, _)| one.call.command.handler.runs_script());
                supplier.supply(client, missing, scripts.map(|(script, _)| &mut script.inputs)).await?;
            }
            Resend::ToSlot(slot) if redirects < REDIRECTS_MAX => {
                shard = client.shard_of_slot(*slot);
                redirects += 1;
            }
            Resend::ToSlot(_) => {
                let reason = "the script uses another hash slot in each run; nothing was written. Declare its keys";
                return Err(Failure::Invalid(reason.into()));
            }
        }
        let mut step = BytesMut::new();
        encode(calls, &mut step);
        replies = client.submit(shard, step, kind, None).await?;
    }
    Ok(replies)
}

/// Registers no waker: the connection polls again after it has set the flag.
pub fn cancelled(is_cancelled: &Cell<bool>) -> impl Future<Output = ()> {
    poll_fn(|_| if is_cancelled.get() { Poll::Ready(()) } else { Poll::Pending })
}

/// Runs a blocking command, which waits at the leader. See [`super::run_blocking`].
pub async fn block(
    call: Call,
    timeout: Option<Duration>,
    session: &mut Session,
    is_cancelled: &Cell<bool>,
) -> CommandResult {
    let (client, mut step, (interrupt, interrupted)) = (session.client.clone(), BytesMut::new(), oneshot::channel());
    let shard = common_shard(call.keys(), &client)?;
    put_words(&mut step, StepKind::Command, session.protocol, &call.words);
    let (deadline, mut cause) =
        (timeout.and_then(|timeout| now().checked_add(timeout)), CommandError::Coded(CLOSING.into()));
    // Each check follows its subscription, so that no change of the users is missed.
    let guard = &client.node().guard;
    let mut users = guard.watch_next_change();
    authorize(&call, session)?;
    let watch = async {
        let mode = loop {
            tokio::select! {
                biased;
                () = cancelled(is_cancelled) => break Mode::Cancel,
                () = sleep_until(deadline.unwrap_or_else(now)), if deadline.is_some() => break Mode::Run,
                _ = users.changed() => {}
            }
            let next = guard.watch_next_change();
            if let Err(denied) = authorize(&call, session) {
                cause = denied;
                break Mode::Cancel;
            }
            users = next;
        };
        let _ = interrupt.send(mode);
        pending().await
    };
    let interrupted = pin!(async { interrupted.await.unwrap_or(Mode::Cancel) });
    let result = tokio::select! {
        biased;
        result = client.submit(shard, step, Kind::Write, Some(interrupted)) => result,
        never = watch => never,
    };
    result?.replies.next().map(Reply::Encoded).ok_or(cause)
}

/// A planned command of a transaction, with the session's state at that point.
pub struct Planned {
    pub plan: Plan,
    pub client: Arc<Client>,
    pub protocol: Protocol,
}

impl Planned {
    pub fn is_transactional(&self) -> bool {
        match &self.plan {
            Plan::Forward(_) => true,
            Plan::Task(task) if let Scope::Keys(keys) = &task.scope => {
                keys.iter().any(|key| self.client.node().ring.load().buckets.is_transactional(&key.bucket))
            }
            _ => false,
        }
    }
}

/// Runs `EXEC`. An error is its reply if the commands have not run, or may not have.
pub async fn run_transaction(
    planned: Vec<Planned>,
    watched: &WatchedKeys,
    session: &Session,
) -> Result<Vec<Reply>, Reply> {
    let refusal = || {
        aborted(&CommandError::other(
            "a transaction on a transactional bucket cannot use another database, another user or a KV.* key command",
        ))
    };
    let forwarded =
        || planned.iter().filter_map(|p| if let Plan::Forward(call) = &p.plan { Some((p, call)) } else { None });
    let client = match (forwarded().next_back(), watched.transactional_bucket()) {
        (Some((last, _)), _) => last.client.clone(),
        (None, bucket) => {
            Arc::new(Client { bucket: bucket.ok_or_else(refusal)?.clone(), ..Client::clone(&session.client) })
        }
    };
    let is_allowed = |Planned { plan, client: own, .. }: &Planned| match plan {
        Plan::Forward(_) => own.bucket == client.bucket && own.caller.name() == client.caller.name(),
        Plan::Task(task) => task.scope.is_empty() || matches!(task.scope, Scope::AfterKeys),
        plan => matches!(plan, Plan::Reply(_)),
    };
    let tokens = watched.tokens_in(&client.bucket).filter(|_| planned.iter().all(is_allowed)).ok_or_else(refusal)?;
    let declared = forwarded().flat_map(|(_, one)| one.call.declared_keys());
    let shard = common_shard(tokens.iter().map(|(name, _)| *name).chain(declared), &client)?;
    if watched.is_invalidated(client.now_ms()) {
        return Err(Reply::NullArray);
    }
    let kind = if tokens.is_empty() && forwarded().all(|(_, one)| is_plain_read(&one.call)) {
        Kind::Read
    } else {
        Kind::Write
    };
    let (tokens, mut step) = (msgpack::encode(&tokens), BytesMut::new());
    let (mut calls, mut plans) = (vec![], Vec::with_capacity(planned.len()));
    for Planned { plan, protocol, .. } in planned {
        plans.push(match plan {
            Plan::Forward(forwarded) => {
                calls.push((forwarded, protocol));
                None
            }
            local => Some(local),
        });
    }
    let encode = |calls: &[(Forwarded, Protocol)], step: &mut BytesMut| {
        put_step(step, StepKind::Exec, session.protocol, |out| {
            strings::put(out, &tokens);
            calls.iter().for_each(|(one, protocol)| one.encode(*protocol, out));
        });
    };
    encode(&calls, &mut step);
    let first = client.submit(shard, step, kind, None).await.map_err(CommandError::from)?;
    let Replies { mut replies, receivers, .. } =
        resubmit(&client, shard, kind, first, &mut calls, encode).await.map_err(CommandError::from)?;
    let mut parts = Strings(replies.next().unwrap_or_default());
    let mut next = || parts.next().ok_or_else(|| CommandError::from(unexpected_answer()));
    if let Some(reply) = Some(next()?).filter(|reply| !reply.is_empty()) {
        return Err(Reply::Encoded(reply));
    }
    let mut replies = Vec::with_capacity(plans.len());
    for plan in plans {
        replies.push(match plan {
            Some(Plan::Reply(reply)) => reply,
            Some(Plan::Task(task)) => task.reply.await,
            _ => with_receivers(next()?, &receivers),
        });
    }
    Ok(replies)
}

fn with_receivers(reply: Bytes, receivers: &[u64]) -> Reply {
    match reply.strip_prefix(&[RECEIVERS]).and_then(<[u8]>::first_chunk) {
        Some(position) => {
            Reply::count(receivers.get(u64::from_be_bytes(*position) as usize).map_or(0, |n| *n as usize))
        }
        None => Reply::Encoded(reply),
    }
}
