//! The outgoing message queue of one connection.
//!
//! Senders on any thread append without waiting. Messages that accumulate while the connection's writer is busy share a
//! frame and a system call. A queue of requests has its own limits. A queue of replies is bounded by the limits on the
//! requests.
//!
//! Between nodes the outbox is *interleaved*: large messages travel in chunks, and small ones overtake them unless
//! their `Order` forbids it. `queue` keeps those orders, and `window` limits the chunks in flight.

mod client_answers;
mod queue;
#[cfg(test)]
mod tests;
mod window;
mod writer;

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use bytes::BytesMut;
use kv_core::mutant;
use serde::Serialize;
use tokio::io::AsyncWrite;
use tokio::sync::Notify;

use self::queue::Queue;
use self::window::Window;
use self::writer::Writer;
use crate::runtime::env::now;

/// The target size of a frame in bytes. A single message may exceed it.
const FRAME_TARGET: usize = 256 << 10;

/// A message that an [`Outbox`] can queue.
pub trait Weigh {
    /// Its approximate size in bytes.
    fn weight(&self) -> usize;

    /// Called with the time spent in the queue, so that the message can shorten the timeout that it carries.
    fn waited(&mut self, _waited: Duration) {}

    /// Appends what serde would, if there is a faster way to do so. Returns whether it did.
    fn write_directly(&self, _out: &mut BytesMut) -> bool {
        false
    }
}

/// Which earlier messages must arrive before a message on an interleaved link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    Any,
    /// Those of the same group.
    Group(u64),
    /// All of them.
    Last,
}

/// The limits apply separately to messages of up to 64 KiB, of up to 2 MiB, and larger ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OutboxLimits {
    pub messages: usize,
    pub bytes: usize,
}

impl OutboxLimits {
    /// For replies, whose number is bounded by the requests in flight.
    pub const UNBOUNDED: OutboxLimits = OutboxLimits { messages: usize::MAX, bytes: usize::MAX };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotTaken {
    Closed,
    Full,
}

#[derive(Debug)]
struct State<M> {
    queue: Queue<M>,
    window: Window,
    /// The other end's chunks that have not been acknowledged yet.
    chunks_received: u32,
    /// Whether the connection's reader waits in [`Outbox::below`], where it reads no acknowledgements.
    is_reader_paused: bool,
    is_closed: bool,
}

#[derive(Debug)]
pub struct Outbox<M> {
    state: Mutex<State<M>>,
    wake: Notify,
    drained: Notify,
}

impl<M: Weigh> Outbox<M> {
    /// An outbox that sends all messages whole and in order.
    pub fn new(limits: OutboxLimits) -> Outbox<M> {
        Outbox::with_queue(Queue::new(limits, None))
    }

    /// The interleaved outbox of a link between nodes.
    pub(crate) fn for_peer(limits: OutboxLimits, order_of: fn(&M) -> Order) -> Outbox<M> {
        let is_interleaved = !mutant!(SendLargeMessagesWhole);
        Outbox::with_queue(Queue::new(limits, is_interleaved.then_some(order_of)))
    }

    fn with_queue(queue: Queue<M>) -> Outbox<M> {
        let state =
            State { queue, window: Window::new(), chunks_received: 0, is_reader_paused: false, is_closed: false };
        Outbox { state: Mutex::new(state), wake: Notify::new(), drained: Notify::new() }
    }

    pub fn push(&self, message: M) -> Result<(), NotTaken> {
        self.push_all([message]).map_err(|(_, reason)| reason)
    }

    /// Appends messages in order, and returns those that it rejects.
    pub fn push_all(&self, messages: impl IntoIterator<Item = M>) -> Result<(), (Vec<M>, NotTaken)> {
        let (mut wakes, mut rejected, queued) = (false, vec![], now());
        let mut state = self.lock();
        if state.is_closed {
            return Err((messages.into_iter().collect(), NotTaken::Closed));
        }
        for message in messages {
            match state.queue.push(message, queued) {
                Ok(must_wake) => wakes |= must_wake,
                Err(message) => rejected.push(message),
            }
        }
        drop(state);
        if wakes {
            self.wake.notify_one();
        }
        if rejected.is_empty() { Ok(()) } else { Err((rejected, NotTaken::Full)) }
    }

    /// Like [`Outbox::push_all`], and faster for small messages.
    pub(crate) fn push_batch(&self, messages: Vec<M>) -> Result<(), (Vec<M>, NotTaken)> {
        let pushed = match &mut *self.lock() {
            State { is_closed: true, .. } => Err(messages),
            State { queue, .. } => queue.push_small(messages, now()),
        };
        match pushed {
            Ok(true) => self.wake.notify_one(),
            Ok(false) => {}
            Err(messages) => return self.push_all(messages),
        }
        Ok(())
    }

    /// Rejects further messages. The writer sends what is queued and ends.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.wake.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    pub fn len(&self) -> usize {
        self.lock().queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn bytes(&self) -> usize {
        self.lock().queue.bytes()
    }

    /// Waits until fewer than `bytes` are queued. Readers use this as backpressure on a peer that does not read.
    pub async fn below(&self, bytes: usize) {
        while self.pause_reader_at(bytes) {
            self.wake.notify_one();
            self.drained.notified().await;
        }
    }

    fn pause_reader_at(&self, bytes: usize) -> bool {
        let mut state = self.lock();
        state.is_reader_paused = state.queue.bytes() >= bytes;
        state.is_reader_paused
    }

    /// Has the writer acknowledge a chunk from the other end.
    pub(crate) fn on_chunk(&self) {
        self.lock().chunks_received += 1;
        self.wake.notify_one();
    }

    /// The other end has received this many more chunks.
    pub(crate) fn on_acknowledged(&self, chunks: u32) {
        self.lock().window.on_acknowledged(chunks as usize, now());
        self.wake.notify_one();
    }

    fn may_send_chunk(&self) -> bool {
        let state = self.lock();
        state.window.is_open() || state.is_reader_paused
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State<M>> {
        self.state.lock().expect("no panic while an outbox is locked")
    }
}

impl<M: Weigh + Serialize> Outbox<M> {
    /// Writes to `io` until the outbox is closed and empty, the connection breaks, or a write blocks for `stall`.
    pub async fn write_to(
        &self,
        io: &mut (impl AsyncWrite + Unpin),
        frame_bytes_max: u32,
        stall: Duration,
    ) -> io::Result<()> {
        self.write_discarding(io, frame_bytes_max, stall, |_| false).await
    }

    /// Like [`Outbox::write_to`], but asks `discard` whether to leave out a message that is about to be sent in chunks.
    pub(crate) async fn write_discarding(
        &self,
        io: &mut (impl AsyncWrite + Unpin),
        frame_bytes_max: u32,
        stall: Duration,
        discard: impl Fn(&M) -> bool,
    ) -> io::Result<()> {
        Writer::new(self, io, frame_bytes_max, stall).run(discard).await
    }
}
