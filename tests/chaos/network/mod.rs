//! The network between nodes and clients, with fault injection.
//!
//! With root privileges, each node runs in its own network [`namespace`](namespaces) and packets are really dropped:
//! the kernel retransmits them and connections hang. Otherwise [`relays`] hold traffic back. `KV_CHAOS_NETWORK` selects
//! one of the two explicitly.

mod namespaces;
mod relays;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use kv_test_support::process::Site;

use self::namespaces::Namespaces;
use self::relays::Relays;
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
    pub async fn of(nodes: u32) -> Network {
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
                Box::new(Relays::before(nodes).await.expect("this machine has free ports"))
            }
        };
        Network { carrier, faults: BTreeMap::new() }
    }

    /// A network that affects only the native protocol, so that other clients reach every node.
    pub async fn of_relays(nodes: u32) -> Network {
        let carrier = Box::new(Relays::before(nodes).await.expect("this machine has free ports"));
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

/// An endpoint of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Party {
    Node(u32),
    Client,
}

/// The state of a link in one direction, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Way {
    Open,
    Late(Duration),
    Held,
    Broken,
}

fn way(faults: &[Fault], from: Party, to: Party) -> Way {
    let is = |party: Party, node: u32| party == Party::Node(node);
    let worsens = |fault: &Fault| match fault {
        Fault::Split(nodes) => {
            let inside = |party: Party| nodes.iter().any(|node| is(party, *node));
            if inside(from) != inside(to) { Way::Held } else { Way::Open }
        }
        Fault::Cut(a, b) if is(from, *a) && is(to, *b) || is(from, *b) && is(to, *a) => Way::Broken,
        Fault::Deaf(a, b) if is(from, *a) && is(to, *b) => Way::Held,
        Fault::Slow(a, b, delay) if is(from, *a) && is(to, *b) => Way::Late(*delay),
        _ => Way::Open,
    };
    faults.iter().map(worsens).max().unwrap_or(Way::Open)
}
