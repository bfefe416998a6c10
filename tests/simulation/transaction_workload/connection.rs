//! A Redis connection to the transactional bucket that records its transactions and reconnects after a failure.

use std::sync::Arc;
use std::time::Duration;

use kv_checkers::history::transactions::{Event, Outcome};
use kv_checkers::history::{ClientId, What};
use kv_test_support::resp::{Redis, Reply, leaves};
use tokio::time::timeout;

use super::request::Request;
use crate::cluster::TRANSACTIONAL_DATABASE;
use crate::recorder::Recorder;
use crate::redis_clients::{LOCAL_TIMEOUT, connect};

pub struct Connection {
    client: ClientId,
    pub node: u32,
    may_be_stale: bool,
    recorder: Arc<Recorder>,
    redis: Option<Redis>,
}

impl Connection {
    pub fn new(client: ClientId, node: u32, may_be_stale: bool, recorder: Arc<Recorder>) -> Connection {
        Connection { client, node, may_be_stale, recorder, redis: None }
    }

    /// Sends the requests as one pipeline. A request with `WATCH` must be the first.
    pub async fn execute(&mut self, requests: &[Request], limit: Duration) -> Vec<Outcome> {
        let Some(mut redis) = self.take_or_connect().await else {
            return vec![Outcome::Refused("no connection".into()); requests.len()];
        };
        let Connection { client, node, may_be_stale, .. } = *self;
        for Request { tag, form, operations, .. } in requests {
            self.record(Event::Invoked {
                client,
                node,
                may_be_stale,
                tag: *tag,
                form: *form,
                operations: operations.clone(),
            });
        }
        let result = timeout(limit, exchange(&mut redis, requests)).await;
        let result = result.unwrap_or_else(|_| Err(Outcome::Unknown("timeout".into())));
        self.redis = result.is_ok().then_some(redis);
        let outcomes = result.unwrap_or_else(|failure| vec![failure; requests.len()]);
        outcomes.iter().for_each(|outcome| self.record(Event::Completed { client, outcome: outcome.clone() }));
        outcomes
    }

    /// The term and the leader's ID, if the node knows a leader.
    pub async fn leader(&mut self) -> Option<(u64, u32)> {
        let mut redis = self.take_or_connect().await?;
        let reply = timeout(LOCAL_TIMEOUT, redis.ask_all(&["INFO transactions"])).await.ok()??.pop()?;
        self.redis = Some(redis);
        let Reply::Bulk(info) = reply else { return None };
        let (info, prefix) = (String::from_utf8(info).ok()?, format!("db{TRANSACTIONAL_DATABASE}:"));
        let line = info.lines().find_map(|line| line.strip_prefix(&prefix))?;
        let field = |name: &str| line.split(',').find_map(|field| field.strip_prefix(name));
        let (term, leader) = (field("term=")?.parse().ok()?, field("leader=")?.parse().ok()?);
        (leader != 0).then_some((term, leader))
    }

    pub async fn keys(&mut self) -> Option<Vec<String>> {
        Some(leaves(&self.take_or_connect().await?.ask_all(&["KEYS *"]).await?[0]))
    }

    /// Publishes the next value of a counter, in the transaction that increments it.
    pub async fn publish(&mut self) {
        const SCRIPT: &str = "EVAL \"redis.call('publish', 'numbers', redis.call('incr', 'published'))\" 0";
        let Some(mut redis) = self.take_or_connect().await else { return };
        self.redis = redis.ask_all(&[SCRIPT]).await.map(|_| redis);
    }

    /// Records those messages until the connection closes.
    pub async fn subscribe(&mut self) {
        let Some(mut redis) = self.take_or_connect().await else { return };
        let Some([Reply::Array(_)]) = redis.ask_all(&["SUBSCRIBE numbers"]).await.as_deref() else { return };
        self.record(Event::Subscribed { client: self.client, node: self.node });
        while let Some(Reply::Array(parts)) = redis.reply().await {
            let number = parts[2].to_string().trim_matches('"').parse().expect("the message is a number");
            self.record(Event::Received { client: self.client, number });
        }
    }

    async fn take_or_connect(&mut self) -> Option<Redis> {
        if self.redis.is_some() {
            return self.redis.take();
        }
        let select = format!("SELECT {TRANSACTIONAL_DATABASE}");
        // A starting node accepts `SELECT`, but answers `PING` with `LOADING`.
        let mut setup = vec![select.as_str(), "PING"];
        setup.extend(self.may_be_stale.then_some("KV.QUORUM R 1"));
        connect(self.node, &setup).await
    }

    fn record(&self, event: Event) {
        self.recorder.record(What::Transactions(event));
    }
}

/// An error applies to all requests, and leaves the connection unusable.
async fn exchange(redis: &mut Redis, requests: &[Request]) -> Result<Vec<Outcome>, Outcome> {
    let mut watched = None;
    if let Some(lines) = requests[0].watch_lines() {
        let mut replies = redis.ask_all(&lines).await.ok_or_else(|| Outcome::Refused("closed during WATCH".into()))?;
        if let Some(error) = replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
            return Err(requests[0].outcome(None, error));
        }
        watched = replies.pop();
    }
    let lines: Vec<_> = requests.iter().map(Request::lines).collect();
    let replies = redis.ask_all(&lines.concat()).await.ok_or_else(|| Outcome::Unknown("connection closed".into()))?;
    let (mut outcomes, mut end) = (vec![], 0);
    for (request, lines) in requests.iter().zip(&lines) {
        end += lines.len();
        outcomes.push(request.outcome(watched.take(), &replies[end - 1]));
    }
    Ok(outcomes)
}
