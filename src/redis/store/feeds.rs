//! Polls the [feeds](kv_transactions::state::tracking) of a tracking connection, one for each transactional database.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use kv_core::access::{Need, Right};
use kv_core::msgpack;
use kv_core::request::{Failure, Kind};
use kv_node::env::now;
use kv_transactions::state::tracking::{FeedPage, FeedPoll, FeedPosition};
use kv_transactions::state::{Language, Mode, Request};
use kv_transactions::{Slot, Submission, Transactions};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{sleep, sleep_until};

use super::client::{Client, unexpected_answer};
use super::program::malformed;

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
    /// Returns once the leader of the client's bucket tracks for it. `receiver` is a client ID.
    pub async fn open(client: Client, poll: FeedPoll, receiver: u64) -> Result<Feed, Failure> {
        let slot = Transactions::of(client.node())?.group(&client.bucket)?.slot();
        let mut poller = Poller { client: client.with_majority_reads(), slot, poll, receiver };
        (_, poller.poll.position) = poller.next_page().await?;
        Ok(Feed { bucket: client.bucket, task: spawn_local(poller.run()).abort_handle() })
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
    client: Client,
    slot: Slot,
    poll: FeedPoll,
    receiver: u64,
}

impl Poller {
    async fn run(mut self) {
        loop {
            let began = now();
            let Ok((mut names, position)) = self.next_page().await else {
                self.deliver(None);
                self.poll.position = FeedPosition::default();
                sleep_until(began + HEARTBEAT).await;
                continue;
            };
            names.retain(|name| self.client.caller.could(Need::Key(Right::Read, &self.client.bucket, name)));
            if std::mem::replace(&mut self.poll.position, position).generation != position.generation {
                self.deliver(None);
            } else if !names.is_empty() {
                self.deliver(Some(names));
            }
        }
    }

    async fn next_page(&self) -> Result<FeedPage, Failure> {
        let request =
            Request::new(Language::Poll, rmp_serde::to_vec(&self.poll).map_err(malformed)?.into(), Bytes::new());
        let (options, deadline) = (&self.client.options, Some(now() + POLL_TIMEOUT));
        let heartbeat = pin!(sleep(HEARTBEAT).map(|()| Mode::Run));
        let submission = Submission { request, kind: Kind::Read, options, deadline, interrupt: Some(heartbeat) };
        msgpack::decode(&self.slot.submit(submission).await?.replies.0).map_err(|_| unexpected_answer())
    }

    fn deliver(&self, names: Option<Vec<Bytes>>) {
        match self.client.channel.shared.connections.get(self.receiver) {
            Some(inbox) => inbox.invalidate(|pending| pending.add(names)),
            None => self.client.channel.inbox.invalidate(|pending| pending.broken_redirect = Some(self.receiver)),
        }
    }
}
