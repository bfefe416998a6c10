//! The network between nodes and clients, with fault injection.
//!
//! With root privileges, each node runs in its own network [`namespace`](namespaces) and packets are really dropped:
//! the kernel retransmits them and connections hang. Otherwise [`relays`] hold traffic back. `KV_CHAOS_NETWORK` selects
//! one of the two explicitly.

mod namespaces;
mod relays;

use std::collections::BTreeMap;
use std::io;

use kv_testing::relay::{Cut, Link, Party, Site};

use self::namespaces::Namespaces;
use crate::chaos::schedule::Fault;

/// A transport for all traffic between nodes and clients.
pub trait Carrier {
    /// Each node's listen and advertised addresses.
    fn sites(&self) -> &BTreeMap<u32, Site>;

    /// Whether it can add latency to a link.
    fn delays(&self) -> bool;

    /// Replaces the set of active faults.
    fn strike(&self, faults: Vec<Fault>) -> io::Result<()>;
}

/// A carrier and its active faults, by number.
pub struct Network {
    pub carrier: Box<dyn Carrier>,
    faults: BTreeMap<usize, Fault>,
}

impl Network {
    /// Builds a network for `nodes` nodes and for this thread's later connections. Prints the chosen carrier and why.
    pub fn of(nodes: u32) -> Network {
        let wanted = std::env::var("KV_CHAOS_NETWORK").ok();
        let namespaces = match wanted.as_deref() {
            None | Some("namespaces") => Namespaces::of(nodes),
            Some("relays") => Err("KV_CHAOS_NETWORK asks for them".into()),
            Some(other) => panic!("KV_CHAOS_NETWORK is \"relays\" or \"namespaces\", not {other:?}"),
        };
        let carrier: Box<dyn Carrier> = match namespaces {
            Ok(namespaces) => {
                println!("chaos: {nodes} nodes in network namespaces: what is cut is lost; no way is slowed down");
                Box::new(namespaces)
            }
            Err(why) if wanted.as_deref() == Some("namespaces") => panic!("no network namespaces: {why}"),
            Err(why) => {
                println!("chaos: {nodes} nodes behind relays, which cut, hold and delay; no network namespaces: {why}");
                Box::new(relays::start(nodes))
            }
        };
        Network { carrier, faults: BTreeMap::new() }
    }

    pub fn of_namespaces(nodes: u32) -> Result<Network, String> {
        Ok(Network { carrier: Box::new(Namespaces::of(nodes)?), faults: BTreeMap::new() })
    }

    /// A network that affects only the native protocol, so that other clients reach every node.
    pub fn of_relays(nodes: u32) -> Network {
        let carrier = Box::new(relays::start(nodes));
        Network { carrier, faults: BTreeMap::new() }
    }

    /// Starts a fault. `number` must be unique among the active faults.
    pub fn begin(&mut self, number: usize, fault: Fault) -> io::Result<()> {
        self.faults.insert(number, fault);
        self.carrier.strike(self.faults.values().cloned().collect())
    }

    pub fn end(&mut self, number: usize) -> io::Result<()> {
        self.faults.remove(&number);
        self.carrier.strike(self.faults.values().cloned().collect())
    }
}

/// The worst effect of the `faults` on one direction.
fn link(faults: &[Fault], from: Party, to: Party) -> Link {
    let is = |a: &u32, b: &u32| [from, to] == [Party::Node(*a), Party::Node(*b)];
    let has = |nodes: &[u32], party| nodes.iter().any(|node| Party::Node(*node) == party);
    let effect = |fault: &Fault| match fault {
        Fault::Split(nodes) if has(nodes, from) != has(nodes, to) => Link::cut(Cut::Hold),
        Fault::Cut(a, b) if is(a, b) || is(b, a) => Link::cut(Cut::Close),
        Fault::Deaf(a, b) if is(a, b) => Link::cut(Cut::Hold),
        Fault::Slow(a, b, delay) if is(a, b) => Link::delayed(*delay),
        _ => Link::default(),
    };
    faults.iter().map(effect).max_by_key(|link| (link.cut, link.delay)).unwrap_or_default()
}
