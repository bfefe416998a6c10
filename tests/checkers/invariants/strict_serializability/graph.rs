//! The graph of which transactions must precede which.

use std::collections::{BTreeMap, VecDeque};

use super::Transaction;

#[derive(Clone, Copy, Debug)]
pub enum Edge {
    WriteWrite,
    WriteRead,
    ReadWrite,
    RealTime,
    Pipeline,
}

pub(super) struct Graph {
    successors: Vec<Vec<(usize, Edge)>>,
}

impl Graph {
    /// Starts with the edges of real time and pipeline order, except those that others imply.
    pub fn new(transactions: &[Transaction]) -> Graph {
        let mut graph = Graph { successors: vec![vec![]; transactions.len()] };
        for earlier in transactions.iter().filter(|each| each.acknowledged().is_some()) {
            let mut implied_from = usize::MAX;
            for later in transactions[earlier.id + 1..].iter().filter(|each| !each.may_be_stale) {
                if later.invoked > implied_from {
                    break;
                } else if earlier.precedes(later) {
                    graph.add(earlier, later, Edge::RealTime);
                    implied_from = implied_from.min(later.acknowledged().unwrap_or(usize::MAX));
                } else if earlier.client == later.client {
                    graph.add(earlier, later, Edge::Pipeline);
                }
            }
        }
        graph
    }

    pub fn add(&mut self, from: &Transaction, to: &Transaction, edge: Edge) {
        if from.id != to.id {
            self.successors[from.id].push((to.id, edge));
        }
    }

    /// A shortest cycle, as transaction IDs with their outgoing edges.
    pub fn cycle(&self) -> Option<Vec<(usize, Edge)>> {
        let mut in_degrees = vec![0; self.successors.len()];
        self.successors.iter().flatten().for_each(|(to, _)| in_degrees[*to] += 1);
        let ids = 0..in_degrees.len();
        let mut sources: Vec<usize> = ids.clone().filter(|id| in_degrees[*id] == 0).collect();
        while let Some(source) = sources.pop() {
            for &(to, _) in &self.successors[source] {
                in_degrees[to] -= 1;
                sources.extend((in_degrees[to] == 0).then_some(to));
            }
        }
        ids.filter(|id| in_degrees[*id] > 0).filter_map(|id| self.cycle_through(id)).min_by_key(Vec::len)
    }

    fn cycle_through(&self, start: usize) -> Option<Vec<(usize, Edge)>> {
        let (mut parents, mut frontier) = (BTreeMap::new(), VecDeque::from([start]));
        while !parents.contains_key(&start) {
            let from = frontier.pop_front()?;
            for &(to, edge) in &self.successors[from] {
                parents.entry(to).or_insert_with(|| {
                    frontier.push_back(to);
                    (from, edge)
                });
            }
        }
        let backwards = std::iter::successors(Some(parents[&start]), |(id, _)| (*id != start).then(|| parents[id]));
        let mut cycle: Vec<_> = backwards.collect();
        cycle.reverse();
        Some(cycle)
    }
}
