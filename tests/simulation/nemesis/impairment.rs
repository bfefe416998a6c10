//! Faults that leave a node or a link slow but not dead, for long enough that the cluster must adapt.

use std::time::Duration;

use kv_checkers::history::{Micros, What};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{Ending, Nemesis};
use crate::cluster::SimCluster;
use crate::hosts::cut;

/// A starved process runs for the first fifth of this.
const STARVATION_PERIOD_MS: u128 = 500;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Impairment {
    SlowDisk,
    SlowNetwork,
    Starved,
    SlowLink,
    CutLink,
}

impl Nemesis {
    /// Mostly chooses the transactional bucket's leader, if there is one.
    pub(super) fn impair(&mut self, sim: &mut turmoil::Sim, cluster: &SimCluster, fault: Impairment) -> Option<Ending> {
        let leader = self.bucket_leader.filter(|_| self.rng.random_ratio(3, 4));
        let node = leader.unwrap_or_else(|| self.rng.random_range(0..cluster.nodes.len()));
        let mut peers = Vec::from_iter(cluster.nodes.iter().map(|node| node.machine.name.clone()));
        let name = peers.remove(node);
        let is_link = matches!(fault, Impairment::SlowLink | Impairment::CutLink);
        if is_link {
            peers = vec![peers.choose(&mut self.rng)?.clone()];
        }
        let duration = self.temper.fault_min.as_micros() as Micros;
        cluster.recorder.record(What::Impaired { node: (!is_link).then_some(node as u32 + 1), duration });
        Some(match fault {
            Impairment::SlowDisk => {
                cluster.nodes[node].machine.slow_disk(self.rng.random_range(20..120));
                Ending::HealthyDisk(node)
            }
            Impairment::SlowNetwork | Impairment::SlowLink => {
                let latency = Duration::from_millis(self.rng.random_range(35..110));
                for peer in &peers {
                    sim.set_link_latency(name.as_str(), peer.as_str(), latency);
                }
                Ending::QuickenAll(name, peers)
            }
            Impairment::Starved => {
                self.starved = Some(node);
                Ending::Resume(node)
            }
            Impairment::CutLink => Ending::Repair(cut(sim, &[name], &peers)),
        })
    }

    pub(super) fn starve(&self, cluster: &SimCluster, now: Duration) {
        if let Some(node) = self.starved {
            cluster.nodes[node].machine.set_paused(now.as_millis() % STARVATION_PERIOD_MS >= STARVATION_PERIOD_MS / 5);
        }
    }
}
