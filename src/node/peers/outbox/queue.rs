//! The messages of an outbox, in lanes.
//!
//! The first lane carries small messages as whole frames. On an interleaved link, two more carry medium and large
//! messages in chunks. Each lane is first in, first out, and a message starts only after the small ones that were
//! queued before it. A message that must follow one in a chunked lane joins that lane, whatever its size.

use std::collections::{BTreeMap, VecDeque};

use kv_wire::chunk;

use super::{FRAME_TARGET, Order, OutboxLimits, Weigh};
use crate::runtime::env::Moment;

pub(super) const WHOLE: usize = 0;
const LANES: usize = 1 + chunk::LANES;
/// The largest weights of the small and medium size classes. Values and pages of objects are at most medium by default.
const CLASS_BYTES_MAX: [usize; chunk::LANES] = [64 << 10, 2 << 20];

/// One message, or several small ones that were queued together.
#[derive(Debug)]
struct Entry {
    messages: usize,
    class: usize,
    queued: Moment,
    weight: usize,
    /// Its position among the messages of all lanes.
    number: u64,
    order: Order,
}

#[derive(Clone, Copy, Default, Debug)]
struct Usage {
    messages: usize,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Queue<M> {
    waiting: [VecDeque<Entry>; LANES],
    /// The messages of those entries. They are kept apart so that a whole batch can pass through without being copied.
    messages: [VecDeque<M>; LANES],
    /// The numbers and orders of the batch that each chunked lane is sending.
    sending: [Vec<(u64, Order)>; LANES],
    /// By size class, so that large messages do not use up the room for small ones.
    usage: [Usage; LANES],
    /// The groups that have unsent messages in a chunked lane: the lane, and the number of the last message.
    groups: BTreeMap<u64, (usize, u64)>,
    pushed: u64,
    limits: OutboxLimits,
    /// `None` keeps all messages in one lane.
    order_of: Option<fn(&M) -> Order>,
}

impl<M: Weigh> Queue<M> {
    pub fn new(limits: OutboxLimits, order_of: Option<fn(&M) -> Order>) -> Queue<M> {
        let (waiting, messages, sending, usage, groups) = Default::default();
        Queue { waiting, messages, sending, usage, groups, pushed: 0, limits, order_of }
    }

    /// Returns whether the writer must be woken, or the message if its size class is full.
    #[inline(always)]
    pub fn push(&mut self, message: M, queued: Moment) -> Result<bool, M> {
        let weight = message.weight();
        let class = class_of(weight);
        let usage = &mut self.usage[class];
        // One message always fits: an object may be larger than the limit.
        if usage.messages > 0 && (usage.messages >= self.limits.messages || usage.bytes + weight > self.limits.bytes) {
            return Err(message);
        }
        (usage.messages, usage.bytes) = (usage.messages + 1, usage.bytes + weight);
        self.pushed += 1;
        let (lane, order) = match self.order_of {
            Some(order_of) if class != WHOLE || self.has_chunks() => self.assign(class, order_of(&message)),
            _ => (WHOLE, Order::Any),
        };
        self.waiting[lane].push_back(Entry { messages: 1, class, queued, weight, number: self.pushed, order });
        self.messages[lane].push_back(message);
        Ok(lane != WHOLE || self.waiting[lane].len() == 1)
    }

    /// Like [`Queue::push`] for each message. Returns them all unless they fit into the first lane and into one frame.
    pub fn push_small(&mut self, messages: Vec<M>, queued: Moment) -> Result<bool, Vec<M>> {
        let (weight, heaviest) = messages.iter().map(M::weight).fold((0, 0), |(sum, max), w| (sum + w, w.max(max)));
        let Usage { messages: count, bytes } = self.usage[WHOLE];
        let usage = Usage { messages: count + messages.len(), bytes: bytes + weight };
        let fits = usage.messages <= self.limits.messages && usage.bytes <= self.limits.bytes && weight <= FRAME_TARGET;
        if !fits || messages.is_empty() || class_of(heaviest) != WHOLE || self.has_chunks() {
            return Err(messages);
        }
        (self.usage[WHOLE], self.pushed) = (usage, self.pushed + 1);
        let (number, order) = (self.pushed, Order::Any);
        self.waiting[WHOLE].push_back(Entry { messages: messages.len(), class: WHOLE, queued, weight, number, order });
        match &mut self.messages[WHOLE] {
            empty if empty.is_empty() => *empty = messages.into(),
            earlier => earlier.extend(messages),
        }
        Ok(self.waiting[WHOLE].len() == 1)
    }

    /// Chooses the lane of the newest message.
    fn assign(&mut self, class: usize, order: Order) -> (usize, Order) {
        let lane = match order {
            Order::Any => class,
            Order::Last => LANES - 1,
            Order::Group(group) => {
                let lane = self.groups.get(&group).map_or(class, |(lane, _)| *lane);
                if lane != WHOLE {
                    self.groups.insert(group, (lane, self.pushed));
                }
                lane
            }
        };
        (lane, order)
    }

    /// Moves the next messages of a lane to the empty `batch`, about a frame's worth, and returns their weight. A
    /// chunked lane must [`finish`](Queue::finish) each batch.
    pub fn take(&mut self, lane: usize, now: Moment, batch: &mut Vec<M>) -> usize {
        let (mut weight, mut count) = (0, 0);
        while let Some(entry) = self.waiting[lane].front()
            && (count == 0 || weight + entry.weight <= FRAME_TARGET)
            && (lane == WHOLE || self.may_start(lane, entry))
        {
            let usage = &mut self.usage[entry.class];
            (usage.messages, usage.bytes) = (usage.messages - entry.messages, usage.bytes - entry.weight);
            if lane != WHOLE {
                self.sending[lane].push((entry.number, entry.order));
            }
            let waited = now.saturating_duration_since(entry.queued);
            self.messages[lane].range_mut(count..count + entry.messages).for_each(|message| message.waited(waited));
            (weight, count) = (weight + entry.weight, count + entry.messages);
            self.waiting[lane].pop_front();
        }
        if count == self.messages[lane].len() {
            *batch = std::mem::replace(&mut self.messages[lane], std::mem::take(batch).into()).into();
        } else {
            batch.extend(self.messages[lane].drain(..count));
        }
        weight
    }

    fn may_start(&self, lane: usize, entry: &Entry) -> bool {
        let mut ahead = (0..LANES).filter(|other| *other == WHOLE || *other != lane && entry.order == Order::Last);
        ahead.all(|other| self.oldest(other).is_none_or(|oldest| oldest > entry.number))
    }

    /// The number of a lane's first message that has not been sent in full.
    fn oldest(&self, lane: usize) -> Option<u64> {
        let sending = self.sending[lane].first().map(|(number, _)| *number);
        sending.or_else(|| self.waiting[lane].front().map(|entry| entry.number))
    }

    /// Records that the last chunk of a lane's batch is ahead of everything that is taken from now on.
    pub fn finish(&mut self, lane: usize) {
        for (number, order) in self.sending[lane].drain(..) {
            if let Order::Group(group) = order
                && self.groups.get(&group) == Some(&(lane, number))
            {
                self.groups.remove(&group);
            }
        }
    }

    pub fn has_chunks(&self) -> bool {
        (WHOLE + 1..LANES).any(|lane| self.oldest(lane).is_some())
    }

    pub fn len(&self) -> usize {
        self.usage.iter().map(|usage| usage.messages).sum()
    }

    pub fn bytes(&self) -> usize {
        self.usage.iter().map(|usage| usage.bytes).sum()
    }
}

fn class_of(weight: usize) -> usize {
    usize::from(weight > CLASS_BYTES_MAX[0]) + usize::from(weight > CLASS_BYTES_MAX[1])
}
