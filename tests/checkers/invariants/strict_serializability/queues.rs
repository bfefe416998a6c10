//! An element is in exactly one queue from its enqueue until its only dequeue.

use std::collections::BTreeMap;

use super::graph::{Edge, Graph};
use super::{Finding, Transaction, finding};
use crate::history::transactions::{Element, Operation};

#[derive(Default)]
struct Queues<'a> {
    producers: BTreeMap<Element, &'a Transaction<'a>>,
    consumers: BTreeMap<Element, &'a Transaction<'a>>,
    /// The last read of the queues that returned each element, other than those with `R 1`.
    last_readers: BTreeMap<Element, &'a Transaction<'a>>,
    /// Each dequeue of unknown outcome accounts for one missing element.
    unknown_dequeues: Vec<&'a Transaction<'a>>,
}

pub(super) fn check(transactions: &[Transaction], graph: &mut Graph) -> Result<(), Finding> {
    let mut queues = Queues::default();
    for transaction in transactions.iter().filter(|each| !each.is_refused()) {
        for operation in transaction.operations {
            if let Operation::Enqueue(element) = *operation {
                queues.producers.insert(element, transaction);
            } else if *operation == Operation::Dequeue && transaction.acknowledged().is_none() {
                queues.unknown_dequeues.push(transaction);
            }
        }
    }
    let reads = || transactions.iter().flat_map(|each| each.reads().map(move |(_, kind, read)| (each, kind, read)));
    for (consumer, _, elements) in reads().filter(|(_, kind, _)| *kind == Operation::Dequeue) {
        for element in elements {
            graph.add(queues.producer(*element, consumer)?, consumer, Edge::WriteWrite);
            if let Some(other) = queues.consumers.insert(*element, consumer) {
                return Err(finding(format!("{element} is dequeued twice"), &[other, consumer]));
            }
        }
    }
    let snapshots = || reads().filter(|(_, kind, _)| *kind == Operation::ReadQueues);
    for (reader, _, elements) in snapshots().filter(|(reader, ..)| !reader.may_be_stale) {
        queues.last_readers.extend(elements.iter().map(|element| (*element, reader)));
    }
    snapshots().try_for_each(|(reader, _, elements)| queues.check_read(reader, elements, graph))
}

impl<'a> Queues<'a> {
    fn producer(&self, element: Element, reader: &Transaction) -> Result<&'a Transaction<'a>, Finding> {
        let producer = self.producers.get(&element).copied();
        producer.ok_or_else(|| finding(format!("the enqueue of {element} was refused or never sent"), &[reader]))
    }

    fn check_read(&self, reader: &Transaction, elements: &[Element], graph: &mut Graph) -> Result<(), Finding> {
        for (position, element) in elements.iter().enumerate() {
            if elements[..position].contains(element) {
                return Err(finding(format!("{element} is duplicated in the queues"), &[reader]));
            }
            graph.add(self.producer(*element, reader)?, reader, Edge::WriteRead);
            if let Some(consumer) = self.consumers.get(element) {
                graph.add(reader, consumer, Edge::ReadWrite);
            }
        }
        let unknown = self.unknown_dequeues.iter().filter(|each| Some(each.invoked) < reader.acknowledged()).count();
        let mut lost = vec![];
        for (element, producer) in self.producers.iter().filter(|(element, _)| !elements.contains(element)) {
            match (producer.precedes(reader), self.consumers.get(element)) {
                (true, Some(consumer)) => graph.add(consumer, reader, Edge::WriteRead),
                (true, None) => {
                    lost.push(element);
                    if let Some(earlier) = self.last_readers.get(element) {
                        graph.add(earlier, reader, Edge::ReadWrite);
                    }
                }
                (false, None) if unknown == 0 => graph.add(reader, producer, Edge::ReadWrite),
                (false, _) => {}
            }
        }
        if lost.len() > unknown {
            return Err(finding(format!("the queues lost {lost:?}, with {unknown} unknown dequeues"), &[reader]));
        }
        Ok(())
    }
}
