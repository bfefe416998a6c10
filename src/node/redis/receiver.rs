//! Checks the numbers of the messages that [publishers](super::publisher) send to this node.
//!
//! Duplicates are skipped. After a gap, the channels of the missing messages are unknown, so every subscriber is
//! disconnected before it can receive a later message.

use std::collections::BTreeMap;

use kv_core::mutant;
use kv_core::sync::lock;
use kv_wire::publication::{MessageBatch, Position, Source};

use crate::NodeHandle;

/// The position of each source's next message.
#[derive(Default)]
pub(super) struct Positions(BTreeMap<Source, Position>);

#[derive(PartialEq, Eq, Debug)]
enum Arrival {
    /// The first `duplicates` messages must be skipped.
    InOrder {
        duplicates: usize,
    },
    AfterGap,
}

impl Positions {
    /// `started_ms` is when this node started.
    fn advance(&mut self, batch: &MessageBatch, started_ms: u64) -> Arrival {
        let (first, count, expected) = (batch.first, batch.messages.len(), self.0.get(&batch.source).copied());
        let end = Position { number: batch.end, ..first };
        self.0.insert(batch.source, expected.map_or(end, |expected| expected.max(end)));
        match expected {
            Some(expected) if end <= expected => Arrival::InOrder { duplicates: count },
            Some(expected) if first <= expected || first.number == expected.number => Arrival::InOrder {
                duplicates: batch.numbers.iter().take(count).filter(|it| **it < expected.number).count(),
            },
            None if batch.complete_since_ms < started_ms => Arrival::InOrder { duplicates: 0 },
            _ if first.number == 0 || mutant!(IgnoreMessageGap) => Arrival::InOrder { duplicates: 0 },
            _ => Arrival::AfterGap,
        }
    }
}

impl NodeHandle {
    /// Calls `on_done` with each message's number of receivers on this node.
    pub(crate) fn receive_messages(&self, mut batch: MessageBatch, on_done: impl FnOnce(Vec<u64>) + Send + 'static) {
        let started_ms = self.env.wall_ms().saturating_sub(self.env.uptime().as_millis() as u64);
        let duplicates = match lock(&self.redis.positions).advance(&batch, started_ms) {
            Arrival::InOrder { duplicates } => duplicates,
            Arrival::AfterGap => {
                self.redis.broker.disconnect_all("published messages were lost on their way to this node");
                0
            }
        };
        batch.messages.drain(..duplicates);
        let version_max = match batch.source {
            Source::Node { store, .. } => self.redis.broker.filter.version_at(store),
            // Any node may publish the next message.
            Source::Group { .. } => self.transactional_filter_version(),
        };
        let on_done = move |counts| on_done([vec![0; duplicates], counts].concat());
        self.redis.broker.deliver(batch.messages, version_max, self.backlog_bytes_max(), on_done);
    }

    pub(super) fn backlog_bytes_max(&self) -> usize {
        self.config.node.limits.link_queue_bytes_max as usize
    }
}

#[cfg(test)]
mod tests {
    use kv_wire::peer::TopicKind;
    use kv_wire::publication::Publication;

    use super::Arrival::{AfterGap, InOrder};
    use super::*;

    fn batch(term: u64, number: u64, count: usize) -> MessageBatch {
        MessageBatch {
            source: Source::Group { id: 1, generation: 0 },
            first: Position { term, number },
            end: number + count as u64,
            numbers: (number..).take(count).collect(),
            complete_since_ms: 100,
            messages: vec![Publication { kind: TopicKind::Channel, channel: "a".into(), payload: "b".into() }; count],
        }
    }

    #[test]
    fn duplicates_and_gaps_are_detected_across_terms() {
        let mut positions = Positions::default();
        for (case, batch, arrival) in [
            ("the first batch", batch(1, 0, 2), InOrder { duplicates: 0 }),
            ("a retry with a further message", batch(1, 0, 3), InOrder { duplicates: 2 }),
            ("a discarded message", batch(1, 4, 1), AfterGap),
            ("a new leader", batch(2, 5, 0), InOrder { duplicates: 0 }),
            ("a leader that failed before it sent", batch(3, 6, 0), AfterGap),
            ("its late message", batch(2, 5, 1), InOrder { duplicates: 1 }),
            ("a restarted node", batch(4, 0, 1), InOrder { duplicates: 0 }),
            (
                "skipped messages",
                MessageBatch { end: 9, numbers: vec![5], ..batch(4, 1, 1) },
                InOrder { duplicates: 0 },
            ),
            ("their retry", MessageBatch { end: 10, numbers: vec![5, 9], ..batch(4, 1, 2) }, InOrder { duplicates: 1 }),
        ] {
            assert_eq!(positions.advance(&batch, 0), arrival, "{case}");
        }
    }

    #[test]
    fn messages_from_before_the_start_are_not_missed() {
        assert_eq!(Positions::default().advance(&batch(1, 7, 1), 101), InOrder { duplicates: 0 });
        assert_eq!(Positions::default().advance(&batch(1, 7, 1), 99), AfterGap);
    }
}
