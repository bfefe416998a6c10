//! Runs the commands of an append-only file. They have no client, so no password, permission or renaming applies.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::request::{Failure, Kind, Options};
use kv_core::shard::Shard;
use kv_node::NodeHandle;
use kv_node::runtime::env::now;
use kv_resp::{Protocol, Reply};
use kv_transactions::state::{Language, LeaderRequest};
use kv_transactions::{Submission, Transactions};

use crate::store::bucket_of;
use crate::store::group::{StepKind, decode_reply, put_words};
use crate::table::{self, Handler, Scripting};

const BATCH_TIME_MAX: Duration = Duration::from_secs(3600);

/// Whether the leader of a database can run the command by itself.
pub fn can_replay(words: &[Bytes]) -> bool {
    table::resolve(words.to_vec()).is_ok_and(|call| match call.command.handler {
        Handler::Key(_) | Handler::PerKey(..) | Handler::Multi(_) | Handler::Scripting(Scripting::Eval) => true,
        _ => call.command.atomic.is_some(),
    })
}

/// Returns the reply of each command. The database must be transactional, and have one shard.
pub async fn replay(node: &NodeHandle, database: u32, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>, Failure> {
    let group = Transactions::of(node)?.group(&bucket_of(node, database), Shard::ONLY)?;
    let slot = group.slot();
    let mut steps = BytesMut::new();
    let mut starts = vec![];
    for words in commands {
        starts.push(steps.len());
        put_words(&mut steps, StepKind::Command, Protocol::Resp2, words);
    }
    let steps = steps.freeze();
    let options = &Options::default();
    // A command on a large value may take longer than a client would wait.
    let deadline = Some(now() + BATCH_TIME_MAX);
    let mut replies = vec![];
    // The leader may run only the first steps of a request.
    while let Some(start) = starts.get(replies.len()) {
        let request = LeaderRequest::new(Language::Redis, Bytes::new(), steps.slice(start..));
        let submission = Submission { request, kind: Kind::Write, options, deadline, interrupt: None };
        let answer = slot.submit(submission).await?;
        if answer.resend.is_some() {
            return Err(Failure::Invalid("a script calls a command that needs a client".into()));
        }
        replies.extend(answer.replies.map(|mut reply| decode_reply(&mut reply).unwrap_or(Reply::Null)));
    }
    Ok(replies)
}
