//! One Redis connection, which records its commands and messages in the history.

use std::sync::Arc;
use std::time::Duration;

use kv_checkers::history::collections::{Element, Event, Outcome};
use kv_checkers::history::{ClientId, What};
use kv_test_support::resp::{Redis, Reply};
use tokio::time::timeout;

use super::requests::{Request, parse};
use crate::recorder::Recorder;
use crate::redis_clients::{REPLY_TIMEOUT, connect};

/// Stands for a message that no client has published.
const CORRUPT: Element = Element(u32::MAX);

pub struct Connection {
    client: ClientId,
    node: u32,
    recorder: Arc<Recorder>,
    redis: Redis,
}

impl Connection {
    pub async fn open(client: ClientId, node: u32, is_strict: bool, recorder: Arc<Recorder>) -> Option<Connection> {
        let redis = connect(node, &[if is_strict { "KV.QUORUM STRICT" } else { "PING" }]).await?;
        Some(Connection { client, node, recorder, redis })
    }

    /// Sends the requests as one pipeline. Returns the connection too, unless it has failed.
    pub async fn execute(mut self, requests: &[Request]) -> (Vec<Outcome>, Option<Connection>) {
        let (client, node) = (self.client, self.node);
        for Request { key, command, .. } in requests {
            self.record(Event::Invoked { client, node, key: key.clone(), command: command.clone() });
        }
        let lines: Vec<String> = requests.iter().map(Request::line).collect();
        let wait: Duration = requests.iter().map(|request| request.wait).sum();
        let replies = timeout(wait + REPLY_TIMEOUT, self.redis.ask_all(&lines)).await.ok().flatten();
        let is_intact = replies.is_some();
        let mut replies = replies.into_iter().flatten();
        let outcomes: Vec<Outcome> = requests.iter().map(|request| request.outcome(replies.next())).collect();
        outcomes.iter().for_each(|outcome| self.record(Event::Completed { client, outcome: outcome.clone() }));
        (outcomes, is_intact.then_some(self))
    }

    /// Sends `SUBSCRIBE` or `PSUBSCRIBE`, and records messages until the connection closes.
    pub async fn subscribe(mut self, line: &str) {
        let (client, node) = (self.client, self.node);
        let Some([Reply::Array(_)]) = self.redis.ask_all(&[line]).await.as_deref() else { return };
        self.record(Event::Subscribed { client, node });
        while let Some(Reply::Array(parts)) = self.redis.reply().await {
            self.record(Event::Received { client, message: parts.last().and_then(parse).unwrap_or(CORRUPT) });
        }
    }

    fn record(&self, event: Event) {
        self.recorder.record(What::Collections(event));
    }
}
