//! Compares every operation on a list with the last read of that list, and derives the dependencies.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Edge, Graph};
use super::{Finding, Transaction, finding};
use crate::history::transactions::{Element, ListId, Operation, Value};

/// A transaction and the index of one of its operations.
type Step<'a> = (&'a Transaction<'a>, usize);

#[derive(Default)]
struct List<'a> {
    appends: BTreeMap<Element, Step<'a>>,
    reads: Vec<(Step<'a>, &'a [Element])>,
}

pub(super) fn check(transactions: &[Transaction], graph: &mut Graph) -> Result<(), Finding> {
    let mut lists: BTreeMap<ListId, List> = BTreeMap::new();
    let mut observed = BTreeSet::new();
    for transaction in transactions {
        for (step, operation) in transaction.operations.iter().enumerate() {
            if let Operation::Append(list, element) = *operation {
                lists.entry(list).or_default().appends.insert(element, (transaction, step));
            }
        }
        for (step, operation, elements) in transaction.reads() {
            observed.extend(elements);
            if let Operation::Read(list) = operation {
                lists.entry(list).or_default().reads.push(((transaction, step), elements));
            }
        }
    }
    lists.iter().try_for_each(|(id, list)| {
        list.check(&observed, graph).map_err(|finding| Finding { about: format!("list {id}"), ..finding })
    })
}

impl<'a> List<'a> {
    fn check(&self, observed: &BTreeSet<Element>, graph: &mut Graph) -> Result<(), Finding> {
        let Some(&((last, _), order)) = self.reads.iter().rfind(|((reader, _), _)| !reader.may_be_stale) else {
            return Ok(());
        };
        let writers = self.writers(last, order)?;
        self.check_appends(order, observed)?;
        writers.windows(2).try_for_each(|pair| depend(graph, pair[0], pair[1], Edge::WriteWrite))?;
        for &(read, elements) in &self.reads {
            if !order.starts_with(elements) {
                return Err(finding(format!("{elements:?} is not a prefix of the final {order:?}"), &[read.0]));
            }
            let (seen, unseen) = writers.split_at(elements.len());
            if let Some(write) = seen.last() {
                depend(graph, *write, read, Edge::WriteRead)?;
            }
            if let Some(write) = unseen.first() {
                depend(graph, read, *write, Edge::ReadWrite)?;
            }
        }
        Ok(())
    }

    fn writers(&self, reader: &Transaction, order: &[Element]) -> Result<Vec<Step<'a>>, Finding> {
        let writer = |(position, element)| match self.appends.get(element) {
            None => Err(finding(format!("{element} was never appended"), &[reader])),
            Some((writer, _)) if writer.is_refused() => {
                Err(finding(format!("the refused append of {element} took effect"), &[writer]))
            }
            Some((writer, _)) if order[..position].contains(element) => {
                Err(finding(format!("{element} is duplicated in {order:?}"), &[writer]))
            }
            Some(step) => Ok(*step),
        };
        order.iter().enumerate().map(writer).collect()
    }

    fn check_appends(&self, order: &[Element], observed: &BTreeSet<Element>) -> Result<(), Finding> {
        let is_observed = |operation: &Operation| match operation {
            Operation::Append(_, element) | Operation::Enqueue(element) => observed.contains(element),
            _ => false,
        };
        for (element, &(writer, step)) in &self.appends {
            let problem = match (order.iter().position(|other| other == element), writer.value(step)) {
                (None, Some(_)) => "was acknowledged, but is lost",
                (None, None) if writer.operations.iter().any(is_observed) => {
                    "is missing, but part of its transaction was read"
                }
                (Some(position), Some(length)) if *length != Value::Length(position + 1) => {
                    "was acknowledged at another position"
                }
                _ => continue,
            };
            return Err(finding(format!("{element} {problem}; the final list is {order:?}"), &[writer]));
        }
        Ok(())
    }
}

fn depend(graph: &mut Graph, (from, from_step): Step, (to, to_step): Step, edge: Edge) -> Result<(), Finding> {
    if from.id == to.id && from_step > to_step {
        return Err(finding("a transaction's operations took effect out of order".into(), &[from]));
    }
    graph.add(from, to, edge);
    Ok(())
}
