//! Uneven message latency in an otherwise healthy network, so that a write reaches its replicas at different times.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::cluster::SimCluster;
use crate::hosts::pairs;

/// Short enough that coordinators cannot learn to avoid the slow links.
const INTERVAL: Duration = Duration::from_millis(250);
/// The choices for a link's maximum latency. All are far below the nodes' timeouts.
const LATENCIES_MS: [u64; 4] = [2, 2, 10, 100];

pub struct Jitter {
    rng: StdRng,
    next: Duration,
}

impl Jitter {
    pub fn new(seed: u64) -> Jitter {
        Jitter { rng: StdRng::seed_from_u64(seed ^ 0x6a69_7474_6572), next: Duration::ZERO }
    }

    /// Draws a new maximum latency for each link between nodes, once per interval.
    pub fn tick(&mut self, sim: &turmoil::Sim, cluster: &SimCluster) {
        if sim.elapsed() < self.next {
            return;
        }
        self.next = sim.elapsed() + INTERVAL;
        let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.machine.name.clone()).collect();
        for (a, b) in pairs(&nodes) {
            let latency_ms = *LATENCIES_MS.choose(&mut self.rng).expect("the list is not empty");
            sim.set_link_max_message_latency(a.as_str(), b.as_str(), Duration::from_millis(latency_ms));
        }
    }
}
