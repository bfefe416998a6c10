//! The messages of one [publisher](super::publisher) that one peer has not acknowledged.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kv_core::topic_filter::{ChannelSlots, TopicFilter};
use kv_wire::publication::{MessageBatch, Position, Publication, Source};
use tokio::sync::mpsc::UnboundedSender;

use super::broker::SWITCH_CHANNEL;
use crate::runtime::env::{Moment, now};

/// How long messages are kept for a peer that cannot be reached.
pub(super) const RETENTION: Duration = Duration::from_secs(10);

/// Takes a message's number and its count of receivers.
pub(super) type Counts = UnboundedSender<(u64, u64)>;

/// The nodes that need a message.
enum Audience {
    Matching(ChannelSlots),
    /// A transactional bucket's next leader does not know what was skipped, so a node could not tell that from a loss.
    AnySubscriber,
    All,
}

impl Audience {
    fn includes(&self, filter: Option<&TopicFilter>) -> bool {
        filter.is_none_or(|filter| match self {
            Audience::Matching(slots) => filter.may_match(slots),
            Audience::AnySubscriber => !filter.is_empty(),
            Audience::All => true,
        })
    }
}

/// Messages that were published together, and fit in one batch.
#[derive(Clone)]
pub(super) struct Chunk {
    first: u64,
    messages: Arc<[(Publication, Audience)]>,
    bytes: usize,
    published: Moment,
    counts: Option<Counts>,
}

impl Chunk {
    pub fn split(mut messages: &[Publication], source: Source, mut first: u64, bytes_max: usize) -> Vec<Chunk> {
        let audience = |message: &Publication| match source {
            _ if message.channel == SWITCH_CHANNEL => Audience::All,
            Source::Group { .. } => Audience::AnySubscriber,
            Source::Node { .. } => Audience::Matching(ChannelSlots::of(&message.channel)),
        };
        let mut chunks = vec![];
        while !messages.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            while count < messages.len() && bytes < bytes_max {
                (count, bytes) = (count + 1, bytes + messages[count].weight());
            }
            let own = messages[..count].iter().map(|message| (message.clone(), audience(message))).collect();
            chunks.push(Chunk { first, messages: own, bytes, published: now(), counts: None });
            (messages, first) = (&messages[count..], first + count as u64);
        }
        chunks
    }

    pub fn is_needed(&self, filter: Option<&TopicFilter>) -> bool {
        self.messages.iter().any(|(_, audience)| audience.includes(filter))
    }

    fn end(&self) -> u64 {
        self.first + self.messages.len() as u64
    }
}

pub(super) struct PeerQueue {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// The position after the last message that was acknowledged or discarded.
    first: Position,
    /// The number after the last message that was queued or skipped.
    pub end: u64,
    /// See [`MessageBatch::complete_since_ms`].
    complete_since_ms: u64,
    /// Whether the peer must learn the position even without a message.
    pub needs_position: bool,
    pub has_sender: bool,
}

impl PeerQueue {
    pub fn new(first: Position, complete_since_ms: u64) -> PeerQueue {
        let (chunks, bytes, needs_position, has_sender) = Default::default();
        PeerQueue { chunks, bytes, first, end: first.number, complete_since_ms, needs_position, has_sender }
    }

    pub fn is_idle(&self) -> bool {
        self.chunks.is_empty() && !self.needs_position
    }

    pub fn make_room(&mut self, bytes_max: usize, now_ms: impl Fn() -> u64) {
        while self.bytes > bytes_max {
            self.discard_oldest(now_ms());
        }
    }

    pub fn push(&mut self, chunk: &Chunk, counts: Option<Counts>) {
        self.bytes += chunk.bytes;
        self.chunks.push_back(Chunk { counts, ..chunk.clone() });
    }

    /// `None` if the peer needs nothing of the next batch, which is then removed.
    pub fn next_batch(
        &mut self,
        source: Source,
        filter: Option<&TopicFilter>,
        bytes_max: usize,
    ) -> Option<MessageBatch> {
        let PeerQueue { first, end, complete_since_ms, .. } = *self;
        let mut batch = MessageBatch { source, first, end, complete_since_ms, messages: vec![], numbers: vec![] };
        let mut bytes = 0;
        for chunk in &self.chunks {
            if bytes > 0 && bytes + chunk.bytes > bytes_max {
                batch.end = chunk.first;
                break;
            }
            bytes += chunk.bytes;
            for (number, (message, _)) in (chunk.first..).zip(&*chunk.messages).filter(|(_, it)| it.1.includes(filter))
            {
                batch.numbers.push(number);
                batch.messages.push(message.clone());
            }
        }
        if std::mem::take(&mut self.needs_position) || !batch.messages.is_empty() {
            return Some(batch);
        }
        while self.pop_before(batch.end).is_some() {}
        None
    }

    /// `counts` has the numbers and receivers of the batch up to `end`, part of which may have been discarded.
    pub fn on_acknowledged(&mut self, end: u64, counts: impl Iterator<Item = (u64, u64)>) {
        let mut counts = counts.filter(|(_, count)| *count > 0).peekable();
        self.first.number = self.first.number.max(end);
        while let Some(chunk) = self.pop_before(end) {
            while let Some(count) = counts.next_if(|(number, _)| *number < chunk.end()) {
                // The publisher may have stopped waiting.
                chunk.counts.iter().filter(|_| count.0 >= chunk.first).for_each(|publisher| _ = publisher.send(count));
            }
        }
    }

    pub fn on_failure(&mut self, now_ms: u64) {
        while self.chunks.front().is_some_and(|chunk| chunk.published.elapsed() > RETENTION) {
            self.discard_oldest(now_ms);
        }
        self.chunks.iter_mut().for_each(|chunk| chunk.counts = None);
        self.needs_position = true;
    }

    fn discard_oldest(&mut self, now_ms: u64) {
        if let Some(chunk) = self.pop_before(u64::MAX) {
            (self.first.number, self.needs_position) = (chunk.end(), true);
            self.complete_since_ms = now_ms.saturating_sub(chunk.published.elapsed().as_millis() as u64);
        }
    }

    fn pop_before(&mut self, end: u64) -> Option<Chunk> {
        self.chunks.pop_front_if(|chunk| chunk.first < end).inspect(|chunk| self.bytes -= chunk.bytes)
    }
}
