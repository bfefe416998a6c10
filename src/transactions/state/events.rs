//! Keyspace notifications. They are messages of the transaction, so they are published when it commits.

use std::fmt;

use bytes::Bytes;
use kv_wire::peer::TopicKind;
use serde::{Deserialize, Serialize};

use super::abort::Abort;
use super::batch::BatchId;
use super::layers::{Layers, ReceiverCounter};
use super::transaction::Transaction;

/// One for each bit.
const LETTERS: &[u8] = b"g$lshzxetdnKEmoc";
/// The classes that `A` stands for.
const ALL: u16 = (1 << 10) - 1;

/// The value of `notify-keyspace-events`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EventFilter(u16);

impl EventFilter {
    pub fn parse(text: &[u8]) -> Option<EventFilter> {
        text.iter().try_fold(0, |all, letter| Some(all | bits(*letter)?)).map(EventFilter)
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn has(self, letter: u8) -> bool {
        bits(letter).is_some_and(|bits| self.0 & bits == bits)
    }
}

fn bits(letter: u8) -> Option<u16> {
    if letter == b'A' { Some(ALL) } else { LETTERS.iter().position(|known| *known == letter).map(|bit| 1 << bit) }
}

impl fmt::Display for EventFilter {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let letters: &[u8] = if self.has(b'A') { b"AnocKEm" } else { b"g$lshzxetdnocKEm" };
        letters.iter().filter(|letter| self.has(**letter)).try_for_each(|letter| write!(f, "{}", char::from(*letter)))
    }
}

impl Transaction {
    #[inline]
    pub fn event_filter(&mut self) -> &mut EventFilter {
        &mut self.header.events
    }

    /// `class` is the event's letter in the filter.
    pub fn notify(&mut self, class: u8, event: &str, name: &Bytes) -> Result<(), Abort> {
        let filter = self.header.events;
        if filter.is_empty() || !filter.has(class) {
            return Ok(());
        }
        // Only Redis clients set a filter, so the bucket is `default` or `dbN`.
        let database = self.settings.bucket.strip_prefix(b"db").unwrap_or(b"0").to_vec();
        let event = Bytes::copy_from_slice(event.as_bytes());
        for (letter, prefix, subject, payload) in
            [(b'K', b"__keyspace@", name, &event), (b'E', b"__keyevent@", &event, name)]
        {
            if filter.has(letter) {
                let channel = [&prefix[..], &database, b"__:", subject].concat();
                self.publish((TopicKind::Channel, channel.into(), payload.clone()))?;
            }
        }
        Ok(())
    }

    /// See [`ReceiverCounter`].
    pub fn count_receivers(&self, kind: TopicKind, channel: &[u8]) -> Option<u64> {
        let counter = self.layers.lock().speculation.receiver_counter.clone();
        counter?(kind, channel)
    }
}

impl Layers {
    /// For a new leader.
    pub fn set_receiver_counter(&mut self, counter: ReceiverCounter) {
        self.speculation.receiver_counter = Some(counter);
    }

    /// For a new leader. Has no effect once the group has committed a batch, whose header has the filter.
    pub fn set_initial_events(&mut self, filter: EventFilter) {
        if self.header().batch == BatchId::default() {
            self.speculation.header.events = filter;
        }
    }
}
