//! The minimum-cost flow solver.
//!
//! Uses the primal-dual method (Ahuja, Magnanti and Orlin, *Network Flows*, 1993, section 9.8). Each vertex has a price
//! such that no residual arc has a negative reduced cost, which makes the flow optimal for its current excesses. All
//! prices start at 0, which is valid while nothing has moved. Two steps repeat until the network is balanced:
//!
//! 1. Raise the prices by the distances from the sources, up to the nearest deficit. Distances are small integers, so
//!    the search uses a bucket queue (Dial's algorithm).
//! 2. Push as much flow as possible from sources to deficits over arcs of zero reduced cost, shortest paths first
//!    (Dinic's algorithm).
//!
//! Each round increases the distance, so there are at most as many rounds as distinct distances.

use super::network::{Arc, Network, Vertex};

const UNREACHED: u32 = u32::MAX;

/// Balances `network` at minimum cost.
pub(super) fn settle(network: &mut Network) {
    let mut prices = vec![0; network.vertices()];
    loop {
        let sources = network.sources();
        if sources.is_empty() {
            return;
        }
        raise(&mut prices, network, &sources);
        while send(network, &prices) {}
    }
}

/// An arc's reduced cost, which is never negative.
fn extra(prices: &[i32], from: Vertex, to: Vertex, cost: i32) -> usize {
    let extra = cost + prices[from] - prices[to];
    debug_assert!(extra >= 0, "an arc from {from} to {to} is underpriced by {extra}");
    extra as usize
}

/// Raises each price by the distance from the nearest source, capped at the distance of the nearest deficit.
fn raise(prices: &mut [i32], network: &Network, sources: &[Vertex]) {
    let mut distances = vec![UNREACHED; network.vertices()];
    sources.iter().for_each(|&source| distances[source] = 0);
    let mut buckets = vec![sources.to_vec()];
    let mut distance = 0;
    let nearest = 'search: loop {
        assert!(distance < buckets.len(), "fair shares are a feasible fractional flow, so an integral flow exists");
        while let Some(vertex) = buckets[distance].pop() {
            if distances[vertex] != distance as u32 {
                continue;
            }
            if network.excess(vertex) < 0 {
                break 'search distance as u32;
            }
            let arcs = network.arcs(vertex);
            for arc in (0..).map(arcs).take_while(|arc| *arc != Arc::End) {
                let Arc::Open(to, cost) = arc else { continue };
                let there = distance + extra(prices, vertex, to, cost);
                if (there as u32) < distances[to] {
                    distances[to] = there as u32;
                    if buckets.len() <= there {
                        buckets.resize(there + 1, Vec::new());
                    }
                    buckets[there].push(to);
                }
            }
        }
        distance += 1;
    };
    for (price, distance) in prices.iter_mut().zip(distances) {
        *price += distance.min(nearest) as i32;
    }
}

/// Pushes a blocking flow over arcs of zero reduced cost. Returns `false` if there is no path.
fn send(network: &mut Network, prices: &[i32]) -> bool {
    let sources = network.sources();
    let Some(steps) = steps_from(&sources, network, prices) else {
        return false;
    };
    let mut paths = Paths { steps, tried: vec![0; network.vertices()] };
    for source in sources {
        while network.excess(source) > 0
            && let Some(path) = paths.next(source, network, prices)
        {
            for step in path {
                network.carry(step.from, step.nth, step.to);
            }
        }
    }
    true
}

/// Builds the level graph: each vertex's hop count from a source over arcs of zero reduced cost, up to the nearest
/// deficit. Returns `None` if no deficit is reachable.
fn steps_from(sources: &[Vertex], network: &Network, prices: &[i32]) -> Option<Vec<u32>> {
    let mut steps = vec![UNREACHED; network.vertices()];
    sources.iter().for_each(|&source| steps[source] = 0);
    let mut queue = sources.to_vec();
    let mut found = None;
    let mut next = 0;
    while let Some(&vertex) = queue.get(next) {
        next += 1;
        let here = steps[vertex];
        if network.excess(vertex) < 0 {
            found = Some(here);
        }
        if found.is_some_and(|found| here >= found) {
            continue;
        }
        let arcs = network.arcs(vertex);
        for arc in (0..).map(arcs).take_while(|arc| *arc != Arc::End) {
            if let Arc::Open(to, cost) = arc
                && steps[to] == UNREACHED
                && extra(prices, vertex, to, cost) == 0
            {
                steps[to] = here + 1;
                queue.push(to);
            }
        }
    }
    found.map(|_| steps)
}

/// One arc of a path.
#[derive(Clone, Copy)]
struct Step {
    from: Vertex,
    nth: usize,
    to: Vertex,
}

/// A depth-first search of the level graph that resumes where it stopped.
struct Paths {
    /// See [`steps_from`]. Set to [`UNREACHED`] at dead ends.
    steps: Vec<u32>,
    /// The next arc to try from each vertex.
    tried: Vec<u32>,
}

impl Paths {
    /// Finds a path from `source` to a deficit.
    fn next(&mut self, source: Vertex, network: &Network, prices: &[i32]) -> Option<Vec<Step>> {
        let mut path: Vec<Step> = Vec::new();
        let mut here = source;
        while network.excess(here) >= 0 {
            match self.step(here, network, prices) {
                Some(step) => {
                    path.push(step);
                    here = step.to;
                }
                None => {
                    self.steps[here] = UNREACHED;
                    here = path.pop()?.from;
                }
            }
        }
        Some(path)
    }

    /// The next arc from `from` in the level graph.
    fn step(&mut self, from: Vertex, network: &Network, prices: &[i32]) -> Option<Step> {
        let arcs = network.arcs(from);
        loop {
            let nth = self.tried[from];
            match arcs(nth as usize) {
                Arc::Open(to, cost) if self.steps[to] == self.steps[from] + 1 && extra(prices, from, to, cost) == 0 => {
                    return Some(Step { from, nth: nth as usize, to });
                }
                Arc::End => return None,
                Arc::Open(..) | Arc::Closed => self.tried[from] += 1,
            }
        }
    }
}
