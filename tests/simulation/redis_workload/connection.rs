//! A Redis connection that records its operations in the history and reconnects after a failure.

use std::sync::Arc;

use kv_checkers::history::{ClientId, What};
use kv_checkers::linearizability::Outcome;
use kv_checkers::redis_model::Operation;
use kv_core::key::Key;
use kv_test_support::resp::Redis;
use tokio::time::timeout;

use crate::recorder::Recorder;
use crate::redis_clients::{REPLY_TIMEOUT, connect};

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
            None => connect(self.node, &[&format!("KV.QUORUM {}", self.quorum)]).await?,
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
}
