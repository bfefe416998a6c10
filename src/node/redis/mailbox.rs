//! The queue between the broker and one subscriber's connection.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::task::Waker;

use bytes::Bytes;
use kv_core::sync::lock;
use kv_wire::peer::TopicKind;

use super::FilterVersion;
use crate::clients::access::Caller;

/// A queued message's share of the queue, and the bookkeeping of its two allocations.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

pub const OVERFLOW: &str = "its unread messages exceed limits.link_queue_bytes_max";

/// What a connection sends to its subscriber. Confirmations queue with messages, which keeps them in order.
#[derive(Clone, Debug)]
pub enum Event {
    Message {
        kind: TopicKind,
        topic: Bytes,
        channel: Bytes,
        payload: Bytes,
    },
    /// `remaining` counts the connection's subscriptions afterwards. The client must not receive this before
    /// `NodeHandle::await_subscriptions` has resolved for `version`.
    Subscribed {
        kind: TopicKind,
        topic: Bytes,
        remaining: usize,
        version: FilterVersion,
    },
    Unsubscribed {
        kind: TopicKind,
        topic: Option<Bytes>,
        remaining: usize,
    },
}

/// The events that one connection has not taken yet.
pub struct Mailbox {
    bytes_max: usize,
    state: Mutex<State>,
}

struct State {
    /// The connection's current user.
    caller: Caller,
    /// Once the subscriber may have missed a message, the reason.
    events: Result<VecDeque<Event>, &'static str>,
    bytes: usize,
    waker: Option<Waker>,
}

impl Mailbox {
    pub fn new(caller: Caller, bytes_max: usize) -> Mailbox {
        Mailbox { bytes_max, state: Mutex::new(State { caller, events: Ok(VecDeque::new()), bytes: 0, waker: None }) }
    }

    pub fn set_caller(&self, caller: Caller) {
        lock(&self.state).caller = caller;
    }

    pub(super) fn caller(&self) -> Caller {
        lock(&self.state).caller.clone()
    }

    pub fn push(&self, event: Event) {
        let mut state = lock(&self.state);
        if let Event::Message { channel, payload, .. } = &event {
            state.bytes = state.bytes.saturating_add(MESSAGE_OVERHEAD_BYTES + channel.len() + payload.len());
        }
        if state.bytes > self.bytes_max {
            state.events = Err(OVERFLOW);
        } else if let Ok(events) = &mut state.events {
            events.push_back(event);
        }
        state.waker.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn close(&self, reason: &'static str) {
        let mut state = lock(&self.state);
        state.events = Err(reason);
        state.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Takes all events, and wakes `waker` at the next one.
    ///
    /// # Errors
    /// Why the connection must close.
    pub fn take(&self, waker: &Waker) -> Result<VecDeque<Event>, &'static str> {
        let mut state = lock(&self.state);
        (state.bytes, state.waker) = (0, Some(waker.clone()));
        state.events.as_mut().map(std::mem::take).map_err(|reason| *reason)
    }
}
