//! The faults of the last phase.

use std::time::Duration;

use kv_checkers::history::What;
use kv_core::id::NodeId;
use kv_simulated_net::{clear_faults, set_fault};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::Phase;
use crate::machine::Machine;
use crate::nemesis::{Directions, NetworkFault};

pub fn labels() -> impl Iterator<Item = String> {
    let of_links = NetworkFault::ALL.map(|fault| format!("{fault:?}"));
    let of_nodes = ["Vanish", "SlowDisk", "FullDisk"].map(String::from);
    of_links.into_iter().chain(of_nodes).map(|name| label(&name))
}

fn label(name: &str) -> String {
    format!("lasting fault: {name}")
}

fn draw(rng: &mut StdRng) -> (NetworkFault, Directions) {
    let fault = *NetworkFault::ALL.choose(rng).expect("the list is not empty");
    (fault, fault.draw(rng))
}

impl Phase<'_> {
    pub(super) async fn inject_faults(&self, rng: &mut StdRng) {
        // This makes the majority reconnect and elect leaders while the lasting faults are in place.
        if rng.random_ratio(1, 3) {
            for node in self.nodes() {
                for peer in self.nodes().filter(|peer| *peer < node) {
                    self.set_link(node, peer, draw(rng).1);
                }
            }
            sleep(Duration::from_millis(rng.random_range(500..4000))).await;
            clear_faults();
            self.recorder.record(What::Struck("all links are healed".into()));
        }
        for machine in self.machines.iter().filter(|machine| !self.majority.contains(&machine.config.node.id)) {
            self.impair(machine, rng);
        }
    }

    fn impair(&self, machine: &Machine, rng: &mut StdRng) {
        let node = machine.config.node.id;
        let note = |name: &str| {
            self.recorder.count(label(name));
            self.recorder.record(What::Struck(format!("{name} on n{node}")));
        };
        match rng.random_range(0..16) {
            0 | 1 => {
                // A crash would close the connections, and a pause alone leaves the coordination service running.
                machine.set_paused(true);
                for peer in self.nodes().filter(|peer| *peer != node) {
                    self.set_link(node, peer, NetworkFault::Drop.draw(rng));
                }
                self.vanished.borrow_mut().insert(node);
                return note("Vanish");
            }
            2 => {
                machine.slow_disk(100);
                note("SlowDisk");
            }
            3 => {
                machine.drive.disk().set_full(true);
                machine.drive.disk().set_free_bytes(0);
                note("FullDisk");
            }
            _ => {}
        }
        let of_all_links = rng.random::<bool>().then(|| draw(rng));
        for peer in self.nodes().filter(|peer| *peer != node && !self.vanished.borrow().contains(peer)) {
            if let Some((fault, directions)) = of_all_links.or_else(|| rng.random_ratio(2, 3).then(|| draw(rng))) {
                self.recorder.count(label(&format!("{fault:?}")));
                self.set_link(node, peer, directions);
            }
        }
    }

    fn set_link(&self, node: NodeId, peer: NodeId, directions: Directions) {
        self.recorder.record(What::Struck(format!("link of n{node} to n{peer}: {directions:?}")));
        let address = |node: NodeId| turmoil::lookup(format!("n{node}"));
        set_fault(address(node), address(peer), directions.outgoing);
        set_fault(address(peer), address(node), directions.incoming);
    }
}
