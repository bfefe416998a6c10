//! Sends commands to the leader of a shard.

use bytes::BytesMut;
use kv_core::request::{Failure, Kind};
use kv_core::shard::Shard;
use kv_resp::{Protocol, Reply};
use kv_transactions::{LeaderReplies, Resend};

use super::forwarded::Forwarded;
use crate::arguments::weight;
use crate::execution::script_inputs::Supplier;
use crate::store::Client;
use crate::table::{Access, Call, Gather};

/// A script that names no key may pick another one each time that it runs.
const REDIRECTS_MAX: usize = 8;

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
    for (one, protocol) in calls.clone() {
        one.encode(protocol, &mut steps);
    }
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
pub async fn resubmit(
    client: &Client,
    mut shard: Shard,
    kind: Kind,
    mut replies: LeaderReplies,
    calls: &mut [(Forwarded, Protocol)],
    encode: impl Fn(&[(Forwarded, Protocol)], &mut BytesMut),
) -> Result<LeaderReplies, Failure> {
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
