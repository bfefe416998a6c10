//! The outgoing message queue of one connection.
//!
//! Senders on any thread append without waiting. The connection's writer takes the whole queue at once, so messages
//! that accumulate while it is busy share a frame and a system call. A queue of requests has its own limits. A queue of
//! replies is bounded by the limits on the requests.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use bytes::BytesMut;
use serde::Serialize;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::env::{Moment, now};
use crate::wire::frame;

/// The target size of a frame in bytes. A single message may exceed it.
const FRAME_TARGET: usize = 256 << 10;

/// A message that an [`Outbox`] can queue.
pub trait Weigh {
    /// Its approximate size in bytes.
    fn weight(&self) -> usize;

    /// Called with the time spent in the queue, so that the message can shorten the timeout that it carries.
    fn waited(&mut self, _waited: Duration) {}
}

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
struct Queue<M> {
    /// Each with the time at which it was queued.
    messages: Vec<(Moment, M)>,
    bytes: usize,
    closed: bool,
}

#[derive(Debug)]
pub struct Outbox<M> {
    queue: Mutex<Queue<M>>,
    wake: Notify,
    drained: Notify,
    limits: OutboxLimits,
}

impl<M: Weigh> Outbox<M> {
    pub fn new(limits: OutboxLimits) -> Outbox<M> {
        let queue = Mutex::new(Queue { messages: vec![], bytes: 0, closed: false });
        Outbox { queue, wake: Notify::new(), drained: Notify::new(), limits }
    }

    pub fn push(&self, message: M) -> Result<(), NotTaken> {
        self.push_all([message]).map_err(|(_, reason)| reason)
    }

    /// Appends messages in order, and returns those that it rejects.
    pub fn push_all(&self, messages: impl IntoIterator<Item = M>) -> Result<(), (Vec<M>, NotTaken)> {
        let (mut messages, queued) = (messages.into_iter(), now());
        let mut queue = self.lock();
        if queue.closed {
            return Err((messages.collect(), NotTaken::Closed));
        }
        let (was_empty, mut taken) = (queue.messages.is_empty(), Ok(()));
        queue.messages.reserve(messages.size_hint().0);
        while let Some(message) = messages.next() {
            let bytes = queue.bytes + message.weight();
            let is_full = queue.messages.len() >= self.limits.messages || bytes > self.limits.bytes;
            // One message always fits: an object may be larger than the limit.
            if is_full && !queue.messages.is_empty() {
                taken = Err((std::iter::once(message).chain(messages).collect(), NotTaken::Full));
                break;
            }
            queue.bytes = bytes;
            queue.messages.push((queued, message));
        }
        let wakes = was_empty && !queue.messages.is_empty();
        drop(queue);
        if wakes {
            self.wake.notify_one();
        }
        taken
    }

    /// Rejects further messages. The writer sends what is queued and ends.
    pub fn close(&self) {
        self.lock().closed = true;
        self.wake.notify_one();
    }

    pub fn len(&self) -> usize {
        self.lock().messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until fewer than `bytes` are queued. Readers use this as backpressure on a peer that does not read.
    pub async fn below(&self, bytes: usize) {
        while self.lock().bytes >= bytes {
            self.drained.notified().await;
        }
    }

    /// Waits for messages and takes them all; `None` once closed and empty.
    async fn take(&self) -> Option<Vec<M>> {
        loop {
            {
                let mut queue = self.lock();
                if !queue.messages.is_empty() {
                    queue.bytes = 0;
                    let messages = std::mem::take(&mut queue.messages);
                    drop(queue);
                    return Some(messages.into_iter().map(aged(now())).collect());
                }
                if queue.closed {
                    return None;
                }
            }
            self.wake.notified().await;
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Queue<M>> {
        self.queue.lock().expect("no panic while an outbox is locked")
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
        let mut buffer = BytesMut::new();
        while let Some(messages) = self.take().await {
            let mut rest = messages.as_slice();
            while !rest.is_empty() {
                let (now, later) = rest.split_at(batch(rest));
                frame::encode(now, frame_bytes_max, &mut buffer);
                rest = later;
            }
            while !buffer.is_empty() {
                let written = timeout(stall, io.write_buf(&mut buffer)).await;
                if written.map_err(|_| stalled())?? == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
            }
            timeout(stall, io.flush()).await.map_err(|_| stalled())??;
            self.drained.notify_one();
            if buffer.capacity() > 4 * FRAME_TARGET {
                buffer = BytesMut::new();
            }
        }
        io.shutdown().await
    }
}

fn stalled() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "write timed out: the peer is not reading")
}

/// Applies [`Weigh::waited`] to a queued message.
fn aged<M: Weigh>(now: Moment) -> impl Fn((Moment, M)) -> M {
    move |(queued, mut message)| {
        message.waited(now.saturating_duration_since(queued));
        message
    }
}

/// How many of `messages` go into one frame: at least one.
fn batch<M: Weigh>(messages: &[M]) -> usize {
    let mut bytes = 0;
    let fitting = messages.iter().take_while(|m| {
        bytes += m.weight();
        bytes <= FRAME_TARGET
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Weigh for String {
        fn weight(&self) -> usize {
            self.len()
        }
    }

    #[test]
    fn limits_apply_except_to_the_first_message() {
        let outbox = Outbox::new(OutboxLimits { messages: 2, bytes: 4 });
        assert!(outbox.push("a large one".to_string()).is_ok());
        assert_eq!(outbox.push("x".into()).unwrap_err(), NotTaken::Full);
        assert_eq!(outbox.push_all(["x".into(), "y".into()]), Err((vec!["x".into(), "y".into()], NotTaken::Full)));
        outbox.close();
        assert_eq!(outbox.push("x".into()).unwrap_err(), NotTaken::Closed);
    }

    /// Records its time in the queue.
    #[derive(Serialize)]
    struct Aging(u64);

    impl Weigh for Aging {
        fn weight(&self) -> usize {
            1
        }

        fn waited(&mut self, waited: Duration) {
            self.0 = waited.as_millis() as u64;
        }
    }

    #[tokio::test]
    async fn each_message_gets_its_queueing_time() {
        let outbox = Outbox::new(OutboxLimits::UNBOUNDED);
        assert!(outbox.push(Aging(0)).is_ok());
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(outbox.push(Aging(0)).is_ok());
        let waited: Vec<u64> = outbox.take().await.expect("two").into_iter().map(|message| message.0).collect();
        assert!(waited[0] >= 20 && waited[1] < waited[0], "{waited:?}");
    }

    #[tokio::test]
    async fn queued_messages_share_a_frame() {
        let outbox = Outbox::new(OutboxLimits::UNBOUNDED);
        (0..3).for_each(|i| outbox.push(i.to_string()).unwrap());
        outbox.close();
        let mut written = vec![];
        outbox.write_to(&mut written, 1 << 20, Duration::from_secs(1)).await.unwrap();
        let message = frame::Splitter::new(frame::FrameLimits::default()).next(&mut written.as_slice().into()).unwrap();
        assert_eq!(frame::decode::<Vec<String>>(&message.unwrap()).unwrap(), ["0", "1", "2"]);
    }
}
