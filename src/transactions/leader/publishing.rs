//! Publishes the messages and keyspace events of one leader's term.
//!
//! Each log entry records how many messages the bucket has published. A new leader announces that number, so every node
//! learns whether the previous leader failed between a commit and its messages.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};
use kv_node::redis::Publisher;
use kv_wire::publication::{Position, Source};
use tokio::time::sleep;

use crate::host::{Host, Task};
use crate::leadership::HEARTBEAT_INTERVAL;
use crate::message::LeaderTerm;
use crate::state::{Batch, Finished, Header};

/// Each message's number of receivers.
type Receivers = Shared<LocalBoxFuture<'static, Rc<[u64]>>>;

pub struct GroupPublisher {
    host: Arc<Host>,
    publisher: Rc<Publisher>,
    _announcements: Task,
}

impl GroupPublisher {
    /// `header` is the state at the start of the term.
    pub fn start(host: Arc<Host>, route: LeaderTerm, header: &Header) -> GroupPublisher {
        let source = Source::Group { id: host.group, generation: route.generation };
        let next = Position { term: route.term, number: header.published };
        let publisher = Rc::new(Publisher::new(source, host.arbiter, next, header.time_ms));
        GroupPublisher { _announcements: Task::spawn(announce(host.clone(), publisher.clone())), host, publisher }
    }

    /// Counts the messages in the batch's header. Those of the previous batch must have been published.
    pub fn record<R>(&self, batch: &mut Batch, finished: &[Finished<R>]) {
        let count: usize = finished.iter().map(|finished| finished.messages.len()).sum();
        batch.header.published = self.publisher.next_number() + count as u64;
    }

    /// Queues the messages of a committed batch at once. `None` if there are none.
    pub fn publish<R>(&self, finished: &[Finished<R>]) -> Option<Receivers> {
        let messages = Vec::from_iter(finished.iter().flat_map(|finished| &finished.messages).cloned());
        (!messages.is_empty())
            .then(|| self.publisher.publish(self.host.node(), messages).map(Rc::from).boxed_local().shared())
    }
}

/// The position is repeated for nodes that have restarted, which could not otherwise compare it with the next leader's.
async fn announce(host: Arc<Host>, publisher: Rc<Publisher>) {
    loop {
        if publisher.next_number() > 0 {
            drop(publisher.publish(host.node(), vec![]));
        }
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
