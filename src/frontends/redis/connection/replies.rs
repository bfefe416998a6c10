//! Restores command order among replies, and counts their bytes until they are written.

use std::collections::VecDeque;

use bytes::BytesMut;
use kv_core::mutant;
use kv_node::runtime::workers::Workers;
use kv_resp::{Output, Protocol, Reply};

use crate::error::CommandError;
use crate::execution::Joiner;
use crate::execution::transactional::scatter::Gatherer;
use crate::table::Join;

/// Whether a reply has so many elements that it should pass through [`encode_on_worker`].
pub fn is_slow_to_encode(reply: &Reply) -> bool {
    const WEIGHT_MAX: usize = 1 << 20;
    matches!(reply, Reply::Array(_) | Reply::Set(_) | Reply::Pairs(_) | Reply::PairList(_) | Reply::NestedPairs(_))
        && reply.weight() > WEIGHT_MAX
}

pub async fn encode_on_worker(workers: &Workers, reply: Reply, protocol: Protocol) -> Reply {
    let encode = move || {
        let mut encoded = BytesMut::new();
        reply.encode(protocol, &mut encoded);
        // Spare capacity would not count towards the connection's limits.
        Reply::Encoded(Vec::from(encoded).into_boxed_slice().into())
    };
    workers.run(encode).await
}

/// Identifies a command, and one of its keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket {
    command: u64,
    part: usize,
    pub protocol: Protocol,
    is_muted: bool,
}

impl Ticket {
    pub fn part(self, part: usize) -> Ticket {
        Ticket { part, ..self }
    }
}

enum PendingReply {
    Pending,
    Joining {
        joiner: Joiner,
        missing: usize,
        bytes: usize,
    },
    Gathering {
        gatherer: Box<Gatherer>,
        missing: usize,
    },
    /// Waits for an earlier command.
    Done(Output),
}

#[derive(Default)]
pub struct ReplyQueue {
    /// Ready for the socket.
    pub output: Output,
    /// The replies to the next commands are dropped. Pushes are not.
    pub is_muted: bool,
    slots: VecDeque<PendingReply>,
    first_command: u64,
    slot_bytes: usize,
    reply_bytes_max: usize,
}

impl ReplyQueue {
    pub fn new(reply_bytes_max: usize) -> ReplyQueue {
        ReplyQueue { reply_bytes_max, ..ReplyQueue::default() }
    }

    /// The number of commands whose replies are not in `output` yet. Consecutive pushed replies count once.
    pub fn outstanding(&self) -> usize {
        self.slots.len()
    }

    /// Increases whenever the oldest command is answered.
    pub fn answered(&self) -> u64 {
        self.first_command
    }

    pub fn bytes(&self) -> usize {
        self.output.len() + self.slot_bytes
    }

    pub fn push(&mut self, reply: Reply, protocol: Protocol) {
        if self.is_muted && !matches!(reply, Reply::Push(_)) {
            return;
        }
        // A slot for each small message would take many times the memory that is counted.
        if let Some(PendingReply::Done(held_back)) = self.slots.back_mut() {
            self.slot_bytes -= held_back.len();
            held_back.push(reply, protocol);
            held_back.compact();
            self.slot_bytes += held_back.len();
            return;
        }
        let ticket = self.reserve(protocol);
        self.complete(Ticket { is_muted: false, ..ticket }, reply);
    }

    pub fn reserve(&mut self, protocol: Protocol) -> Ticket {
        self.add_slot(PendingReply::Pending, protocol)
    }

    /// Each of the `parts` must be completed once.
    pub fn reserve_joined(&mut self, protocol: Protocol, join: Join, parts: usize) -> Ticket {
        self.add_slot(PendingReply::Joining { joiner: Joiner::new(join, parts), missing: parts, bytes: 0 }, protocol)
    }

    pub fn reserve_gathered(&mut self, protocol: Protocol, gatherer: Gatherer, parts: usize) -> Ticket {
        self.add_slot(PendingReply::Gathering { gatherer: gatherer.into(), missing: parts }, protocol)
    }

    /// Whether all earlier commands are complete.
    pub fn is_next(&self, ticket: Ticket) -> bool {
        self.index(ticket) == 0
    }

    /// Whether another part of an incomplete command has failed.
    pub fn has_failed(&self, ticket: Ticket) -> bool {
        matches!(&self.slots[self.index(ticket)], PendingReply::Joining { joiner, .. } if joiner.has_failed())
    }

    fn complete(&mut self, ticket: Ticket, reply: Reply) {
        self.complete_with(ticket, reply, |_| ());
    }

    /// `on_done` sees the command's reply, if this was its last part.
    pub fn complete_with(&mut self, ticket: Ticket, reply: Reply, on_done: impl FnOnce(&Reply)) {
        let index = self.index(ticket);
        let reply = match &mut self.slots[index] {
            PendingReply::Pending => reply,
            PendingReply::Joining { joiner, missing, bytes } => {
                if let (Reply::Bulk(value), false) = (&reply, joiner.has_failed()) {
                    *bytes += value.len();
                    self.slot_bytes += value.len();
                }
                let is_too_large = *bytes > self.reply_bytes_max && !joiner.has_failed();
                joiner.add(ticket.part, if is_too_large { CommandError::ReplyTooLarge.into() } else { reply });
                *missing -= 1;
                if *missing > 0 {
                    return;
                }
                self.slot_bytes -= *bytes;
                std::mem::replace(joiner, Joiner::new(Join::Any, 0)).finish()
            }
            PendingReply::Gathering { gatherer, missing } => {
                self.slot_bytes -= gatherer.bytes;
                gatherer.add(ticket.part, reply);
                *missing -= 1;
                if *missing > 0 {
                    self.slot_bytes += gatherer.bytes;
                    return;
                }
                gatherer.finish()
            }
            PendingReply::Done(_) => unreachable!("each ticket is completed once"),
        };
        on_done(&reply);
        let reply = if ticket.is_muted { Reply::Encoded(bytes::Bytes::new()) } else { reply };
        if index > 0 {
            let mut held_back = Output::default();
            let overtakes =
                mutant!(ReplyOutOfOrder) && matches!(&reply, Reply::Encoded(bytes) if bytes.starts_with(b":"));
            let output = if overtakes { &mut self.output } else { &mut held_back };
            output.push(reply, ticket.protocol);
            self.slot_bytes += held_back.len();
            self.slots[index] = PendingReply::Done(held_back);
            return;
        }
        self.output.push(reply, ticket.protocol);
        self.slots.pop_front();
        self.first_command += 1;
        while let Some(PendingReply::Done(encoded)) =
            self.slots.pop_front_if(|slot| matches!(slot, PendingReply::Done(_)))
        {
            self.slot_bytes -= encoded.len();
            self.output.append(encoded);
            self.first_command += 1;
        }
    }

    fn add_slot(&mut self, slot: PendingReply, protocol: Protocol) -> Ticket {
        let command = self.first_command + self.slots.len() as u64;
        self.slots.push_back(slot);
        Ticket { command, part: 0, protocol, is_muted: self.is_muted }
    }

    fn index(&self, ticket: Ticket) -> usize {
        (ticket.command - self.first_command) as usize
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn replies_leave_in_command_order(order in Just(vec![0, 1, 2, 3]).prop_shuffle()) {
            let mut replies = ReplyQueue::new(100);
            let first = replies.reserve(Protocol::Resp2);
            let joined = replies.reserve_joined(Protocol::Resp2, Join::Array, 2);
            replies.push(Reply::Null, Protocol::Resp3);
            let tickets = [first, joined.part(0), joined.part(1), replies.reserve(Protocol::Resp2)];
            for index in order {
                let before = replies.bytes();
                replies.complete(tickets[index], Reply::text(index.to_string()));
                prop_assert!(replies.bytes() > before, "a waiting reply is not counted");
            }
            prop_assert_eq!(replies.output.front(), b"$1\r\n0\r\n*2\r\n$1\r\n1\r\n$1\r\n2\r\n_\r\n$1\r\n3\r\n");
            prop_assert_eq!((replies.outstanding(), replies.slot_bytes), (0, 0));
        }
    }

    #[test]
    fn an_oversized_array_becomes_an_error() {
        let mut replies = ReplyQueue::new(5);
        let ticket = replies.reserve_joined(Protocol::Resp2, Join::Array, 3);
        (0..3).for_each(|part| replies.complete(ticket.part(part), Reply::text("abc")));
        assert!(replies.output.front().starts_with(b"-ERR the reply would exceed") && replies.slot_bytes == 0);
    }
}
