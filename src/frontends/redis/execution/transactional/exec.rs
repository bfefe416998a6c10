//! `EXEC` sends the commands of a transaction to one leader, as a single step.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kv_core::msgpack;
use kv_core::request::Kind;
use kv_resp::{Protocol, Reply};
use kv_transactions::LeaderReplies;
use kv_transactions::state::strings::{self, Strings};

use super::forward::{is_plain_read, resubmit};
use super::forwarded::Forwarded;
use super::watch::WatchedTokens;
use crate::commands::Scope;
use crate::error::{CommandError, aborted};
use crate::execution::plan::{Plan, Planned};
use crate::execution::slots::common_shard;
use crate::session::Session;
use crate::store::group::{RECEIVERS, StepKind, put_step};
use crate::store::{Client, unexpected_answer};

pub fn mixed_transaction() -> CommandError {
    aborted(&CommandError::other(
        "a transaction on a transactional bucket cannot use another database, another user or a KV.* key command",
    ))
}

/// An error is the reply of `EXEC` if the commands have not run, or may not have.
pub async fn exec(
    planned: Vec<Planned>,
    watched: &WatchedTokens,
    has_watch_failed: bool,
    session: &Session,
) -> Result<Vec<Reply>, Reply> {
    let client = common_client(&planned, watched, session).ok_or_else(mixed_transaction)?;
    let tokens = watched.all_in(&client.bucket).ok_or_else(mixed_transaction)?;

    // `None` stands for a command that the leader runs.
    let mut local_plans = Vec::with_capacity(planned.len());
    let mut calls = vec![];
    for Planned { plan, protocol, .. } in planned {
        match plan {
            Plan::Forward(forwarded) => {
                calls.push((forwarded, protocol));
                local_plans.push(None);
            }
            local => local_plans.push(Some(local)),
        }
    }
    let shard_of = |calls: &[(Forwarded, Protocol)]| {
        let declared = calls.iter().flat_map(|(one, _)| one.call.declared_keys());
        common_shard(tokens.iter().map(|(name, _)| *name).chain(declared), &client)
    };
    if has_watch_failed {
        shard_of(&calls)?;
        return Err(Reply::NullArray);
    }

    let is_read = tokens.is_empty() && calls.iter().all(|(one, _)| is_plain_read(&one.call));
    let kind = if is_read { Kind::Read } else { Kind::Write };
    let encoded_tokens = msgpack::encode(&tokens);
    let encode = |calls: &[(Forwarded, Protocol)], step: &mut BytesMut| {
        put_step(step, StepKind::Exec, session.protocol, |out| {
            strings::put(out, &encoded_tokens);
            calls.iter().for_each(|(one, protocol)| one.encode(*protocol, out));
        });
    };
    let submit = async || {
        let shard = shard_of(&calls)?;
        let mut step = BytesMut::new();
        encode(&calls, &mut step);
        let first = client.submit(shard, step.freeze(), kind, None).await?;
        Ok(resubmit(&client, shard, kind, first, &mut calls, &encode).await?)
    };
    let replies = client.repeat_after_resharding(submit).await?;
    collect_replies(local_plans, replies).await
}

/// The database and the user of the whole transaction, or `None` if its commands differ in them.
fn common_client(planned: &[Planned], watched: &WatchedTokens, session: &Session) -> Option<Arc<Client>> {
    let client = match planned.iter().rfind(|planned| matches!(planned.plan, Plan::Forward(_))) {
        Some(last) => last.client.clone(),
        None => Arc::new(Client { bucket: watched.bucket()?.clone(), ..Client::clone(&session.client) }),
    };
    let is_allowed = |Planned { plan, client: own, .. }: &Planned| match plan {
        Plan::Forward(_) => own.bucket == client.bucket && own.caller.name() == client.caller.name(),
        Plan::Task(task) => task.scope.is_empty() || matches!(task.scope, Scope::AfterKeys),
        plan => matches!(plan, Plan::Reply(_)),
    };
    planned.iter().all(is_allowed).then_some(client)
}

/// Merges the leader's replies with those of the commands that run on this node, which run only now.
async fn collect_replies(local_plans: Vec<Option<Plan>>, from_leader: LeaderReplies) -> Result<Vec<Reply>, Reply> {
    let LeaderReplies { mut replies, receivers, .. } = from_leader;
    let mut parts = Strings(replies.next().unwrap_or_default());
    let mut next = || parts.next().ok_or_else(|| CommandError::from(unexpected_answer()));
    let refusal = next()?;
    if !refusal.is_empty() {
        return Err(Reply::Encoded(refusal));
    }
    let mut replies = Vec::with_capacity(local_plans.len());
    for plan in local_plans {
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
