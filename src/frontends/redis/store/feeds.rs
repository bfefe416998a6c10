//! Polls the [feeds](kv_transactions::state::tracking) of a tracking connection, one for each shard of each database.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use kv_core::access::{Need, Users};
use kv_core::msgpack;
use kv_core::request::{Failure, Kind};
use kv_node::clients::access::Caller;
use kv_node::runtime::env::now;
use kv_node::runtime::tasks;
use kv_transactions::state::tracking::{FeedPage, FeedPoll, FeedPosition};
use kv_transactions::state::{Language, LeaderRequest, WaitMode};
use kv_transactions::{RequestSlot, Submission, Transactions};
use tokio::task::AbortHandle;
use tokio::time::{sleep, sleep_until};

use super::client::{Client, unexpected_answer};
use super::connections::Inbox;

/// The leader must confirm at this interval that nothing has changed.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A poll that takes longer has failed. This bounds how long a client that is cut off keeps its cache.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);

/// Dropping it ends the polling.
pub struct Feed {
    pub bucket: Bytes,
    task: AbortHandle,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Feed {
    /// Returns once the leaders of the client's bucket track for it. `receiver` is a client ID.
    pub async fn open(client: Client, poll: FeedPoll, receiver: u64) -> Result<Feed, Failure> {
        let bucket = client.bucket.clone();
        let client = Arc::new(client.with_majority_reads());
        let all = Transactions::of(client.node())?;
        let first_use = all.is_unused(&bucket).then(|| all.until_used(bucket.clone()));
        let mut pollers = if first_use.is_some() { vec![] } else { Poller::for_each_shard(&client, &poll, receiver)? };
        let results = join_all(pollers.iter_mut().map(Poller::start)).await;
        // A shard that answers only later then invalidates the whole cache.
        results.into_iter().reduce(Result::or).transpose()?;
        let task = tasks::spawn(async move {
            if let Some(first_use) = first_use {
                first_use.await;
            }
            loop {
                join_all(pollers.drain(..).map(Poller::run)).await;
                deliver(&client, receiver, None);
                // A database that was dropped has no leader to poll until its next write.
                if let Ok(next_use) = Transactions::of(client.node()).map(|all| all.until_used(client.bucket.clone())) {
                    next_use.await;
                }
                match Poller::for_each_shard(&client, &poll, receiver) {
                    Ok(of_new_shards) => pollers = of_new_shards,
                    Err(_) => sleep(HEARTBEAT).await,
                }
            }
        });
        Ok(Feed { bucket, task: task.abort_handle() })
    }
}

/// The options of `CLIENT TRACKING`, and the feeds that serve them.
#[derive(Clone, Default)]
pub struct Tracking {
    pub redirect: Option<u64>,
    /// Not empty in broadcasting mode.
    pub prefixes: Vec<Bytes>,
    pub opts_in: bool,
    pub opts_out: bool,
    pub skips_own_writes: bool,
    pub feeds: Arc<[Feed]>,
}

struct Poller {
    client: Arc<Client>,
    slot: RequestSlot,
    poll: FeedPoll,
    receiver: u64,
    /// The connection's user at the last poll. `client` keeps the user that enabled tracking.
    caller: Caller,
    /// At the last poll.
    users: Arc<Users>,
}

impl Poller {
    fn for_each_shard(client: &Arc<Client>, poll: &FeedPoll, receiver: u64) -> Result<Vec<Poller>, Failure> {
        let groups = Transactions::of(client.node())?.shards(&client.bucket)?;
        let poller = |slot| Poller {
            client: client.clone(),
            slot,
            poll: poll.clone(),
            receiver,
            caller: client.caller.clone(),
            users: client.node().guard.current_users(),
        };
        Ok(groups.iter().map(|group| poller(group.slot())).collect())
    }

    async fn start(&mut self) -> Result<(), Failure> {
        (_, self.poll.position) = self.next_page().await?;
        Ok(())
    }

    async fn run(mut self) {
        while !self.slot.group().is_closed() {
            let began = now();
            let Ok((names, position)) = self.next_page().await else {
                deliver(&self.client, self.receiver, None);
                self.poll.position = FeedPosition::default();
                sleep_until(began + HEARTBEAT).await;
                continue;
            };
            let is_continued = std::mem::replace(&mut self.poll.position, position).generation == position.generation;
            let names = self.visible(names).filter(|_| is_continued);
            if names.as_ref().is_none_or(|names| !names.is_empty()) {
                deliver(&self.client, self.receiver, names);
            }
        }
    }

    /// The names that the receiver may be told. `None` if its cache may hold a key that cannot be named.
    fn visible(&mut self, mut names: Vec<Bytes>) -> Option<Vec<Bytes>> {
        let Client { channel, bucket, caller, .. } = &*self.client;
        let user_of = |inbox: &Inbox| inbox.caller().unwrap_or_else(|| caller.as_anonymous());
        let earlier_caller = std::mem::replace(&mut self.caller, user_of(&channel.inbox));
        let earlier_users = std::mem::replace(&mut self.users, channel.node.guard.current_users());
        // The cache may hold keys that the user can no longer be told of.
        if self.caller.privileges(&self.users) != earlier_caller.privileges(&earlier_users) {
            return None;
        }
        let is_broadcast = !self.poll.prefixes.is_empty();
        if is_broadcast {
            names.retain(|name| self.caller.could(Need::Cache(bucket, name)));
        }
        // Without a receiver, the client is told that its redirection is broken.
        let Some(receiver) = channel.shared.connections.get(self.receiver) else { return Some(names) };
        let viewers = [&self.caller, &user_of(&receiver)];
        let is_visible = |name: &Bytes| viewers.iter().all(|viewer| viewer.could(Need::SeeName(bucket, name)));
        names.iter().all(is_visible).then_some(names)
    }

    async fn next_page(&self) -> Result<FeedPage, Failure> {
        let request = LeaderRequest::new(Language::Poll, msgpack::encode(&self.poll).into(), Bytes::new());
        let (options, deadline) = (&self.client.options, Some(now() + POLL_TIMEOUT));
        let heartbeat = pin!(sleep(HEARTBEAT).map(|()| WaitMode::Run));
        let submission = Submission { request, kind: Kind::Read, options, deadline, interrupt: Some(heartbeat) };
        msgpack::decode(&self.slot.submit(submission).await?.replies.0).map_err(|_| unexpected_answer())
    }
}

fn deliver(client: &Client, receiver: u64, names: Option<Vec<Bytes>>) {
    match client.channel.shared.connections.get(receiver) {
        Some(inbox) => inbox.invalidate(|pending| pending.add(names)),
        None => client.channel.inbox.invalidate(|pending| pending.broken_redirect = Some(receiver)),
    }
}
