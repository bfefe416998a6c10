//! The transactions of a transactional bucket have one serial order that respects real time and pipeline order.
//!
//! The method is Elle's (Kingsbury and Alvaro, VLDB 2020). Elements are unique and [`lists`] only grow, so a read
//! reveals the order of all earlier appends. That yields the dependencies between transactions, whose [`graph`] must
//! have no cycle. A transaction of unknown outcome counts as committed once any of its effects is read. A read with
//! `R 1` may take effect before its invocation, but needs a place in the same order.
//!
//! The [`queues`] must conserve their elements. The order within a queue is not checked.
//!
//! In a bucket with several shards, this holds for each hash tag. The history must end with a transaction that reads
//! all its keys.

mod graph;
mod lists;
mod queues;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use self::graph::Graph;
use super::Finding;
use super::timeline::{Place, Timeline};
use crate::history::transactions::{Element, Event, Operation, Outcome, Tag, Value};
use crate::history::{ClientId, History, What};

struct Transaction<'a> {
    /// The index in invocation order.
    id: usize,
    client: ClientId,
    may_be_stale: bool,
    operations: &'a [Operation],
    invoked: Place,
    completed: Option<(Place, &'a Outcome)>,
}

impl<'a> Transaction<'a> {
    fn acknowledged(&self) -> Option<Place> {
        self.completed.filter(|(_, outcome)| matches!(outcome, Outcome::Committed(_))).map(|(place, _)| place)
    }

    fn is_refused(&self) -> bool {
        matches!(self.completed, Some((_, Outcome::Refused(_))))
    }

    /// Whether real time requires `later` to see this transaction.
    fn precedes(&self, later: &Transaction) -> bool {
        !later.may_be_stale && self.acknowledged().is_some_and(|place| place < later.invoked)
    }

    fn value(&self, step: usize) -> Option<&'a Value> {
        match self.completed? {
            (_, Outcome::Committed(values)) => values.get(step),
            _ => None,
        }
    }

    /// Each operation that returned elements, with its index.
    fn reads(&self) -> impl Iterator<Item = (usize, Operation, &'a [Element])> {
        self.operations.iter().enumerate().filter_map(|(step, operation)| match self.value(step)? {
            Value::Elements(elements) => Some((step, *operation, elements.as_slice())),
            _ => None,
        })
    }
}

/// Reports invalid replies, diverged replicas and the first anomaly, which usually causes the later ones.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let anomaly = transactions(timeline.history).values().find_map(|of_tag| check_order(of_tag).err());
    let reported = timeline.history.events().iter().enumerate().filter_map(|(place, event)| {
        let what = match event.what {
            What::Transactions(Event::Completed { outcome: Outcome::Invalid(_), .. }) => "a reply is invalid",
            What::Transactions(Event::Diverged { .. }) => "a replica does not converge",
            What::Transactions(Event::Mislisted { .. }) => "a listing or backup has the wrong keys",
            _ => return None,
        };
        Some(Finding { events: vec![place], ..finding(what.into(), &[]) })
    });
    anomaly.into_iter().chain(reported).collect()
}

fn check_order(transactions: &[Transaction]) -> Result<(), Finding> {
    let mut graph = Graph::new(transactions);
    lists::check(transactions, &mut graph)?;
    queues::check(transactions, &mut graph)?;
    let Some(cycle) = graph.cycle() else { return Ok(()) };
    let steps = cycle.iter().map(|(id, edge)| format!("client {} -{edge:?}->", transactions[*id].client.0));
    let members: Vec<_> = cycle.iter().map(|(id, _)| &transactions[*id]).collect();
    Err(finding(format!("dependency cycle: {}", steps.collect::<Vec<_>>().join(" ")), &members))
}

fn transactions(history: &History) -> BTreeMap<Tag, Vec<Transaction<'_>>> {
    let mut by_tag = BTreeMap::<Tag, Vec<_>>::new();
    let mut pending: BTreeMap<ClientId, VecDeque<(Tag, usize)>> = BTreeMap::new();
    for (place, event) in history.events().iter().enumerate() {
        match event.what {
            What::Transactions(Event::Invoked { client, may_be_stale, tag, ref operations, .. }) => {
                let all = by_tag.entry(tag).or_default();
                let id = all.len();
                pending.entry(client).or_default().push_back((tag, id));
                all.push(Transaction { id, client, may_be_stale, operations, invoked: place, completed: None });
            }
            What::Transactions(Event::Completed { client, ref outcome }) => {
                let (tag, id) =
                    pending.get_mut(&client).and_then(VecDeque::pop_front).expect("a transaction is pending");
                by_tag.entry(tag).or_default()[id].completed = Some((place, outcome));
            }
            _ => {}
        }
    }
    by_tag
}

fn finding(what: String, evidence: &[&Transaction]) -> Finding {
    let places = evidence.iter().flat_map(|each| [Some(each.invoked), each.completed.map(|(place, _)| place)]);
    Finding { about: "the transactional bucket".into(), what, events: places.flatten().collect() }
}
