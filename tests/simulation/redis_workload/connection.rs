//! A Redis connection that records its operations in the history and reconnects after a failure.

use std::sync::Arc;
use std::time::Duration;

use kv::core::key::Key;
use kv_checkers::history::{ClientId, What};
use kv_checkers::linearizability::Outcome;
use kv_checkers::redis_model::Operation;
use kv_test_support::resp::{Redis, Reply};
use tokio::time::timeout;

use crate::cluster::RESP_PORT;
use crate::recorder::Recorder;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than the nodes' request timeout, so that the errors that they report at that timeout are checked too.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Request {
    pub key: Key,
    pub operation: Operation,
}

pub struct Connection {
    client: ClientId,
    node: u32,
    /// The arguments of `KV.QUORUM`.
    quorum: &'static str,
    recorder: Arc<Recorder>,
    redis: Option<Redis>,
}

impl Connection {
    pub fn new(client: ClientId, node: u32, quorum: &'static str, recorder: Arc<Recorder>) -> Connection {
        Connection { client, node, quorum, recorder, redis: None }
    }

    /// Sends the requests as one pipeline. Returns `None`, and records nothing, if it cannot connect.
    pub async fn execute(&mut self, requests: &[Request]) -> Option<Vec<Outcome>> {
        let mut redis = match self.redis.take() {
            Some(redis) => redis,
            None => timeout(CONNECT_TIMEOUT, self.connect()).await.ok()??,
        };
        let (client, node) = (self.client, self.node);
        let (mut commands, mut result_indexes) = (vec![], vec![]);
        for Request { key, operation } in requests {
            commands.extend(operation.commands(&String::from_utf8_lossy(&key.name)));
            result_indexes.push(commands.len() - 1);
            self.recorder.record(What::RedisInvoked { client, node, key: key.clone(), operation: operation.clone() });
        }
        let replies = timeout(REPLY_TIMEOUT, redis.ask_all(&commands)).await.ok().flatten();
        self.redis = replies.is_some().then_some(redis);
        let complete = |(request, index): (&Request, usize)| {
            let outcome = Outcome::of(replies.as_ref().map(|replies| replies[index].clone()));
            self.recorder.record(What::RedisCompleted { client, key: request.key.clone(), outcome: outcome.clone() });
            outcome
        };
        Some(requests.iter().zip(result_indexes).map(complete).collect())
    }

    async fn connect(&self) -> Option<Redis> {
        let mut redis = Redis::dial(&format!("n{}:{RESP_PORT}", self.node)).await.ok()?;
        let replies = redis.ask_all(&[format!("KV.QUORUM {}", self.quorum).trim_end()]).await?;
        matches!(replies[0], Reply::Status(_)).then_some(redis)
    }
}
