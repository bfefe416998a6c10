//! The initial flow, in which no replica has moved.
//!
//! Each replica stays on its previous member if that member still has a weight. Every other arc carries the nearest
//! flow that its bounds allow, and the difference is recorded as an excess or deficit. If there is none, the previous
//! assignment is already valid.

use super::super::super::share::{FairShares, FairZone, UNIT};
use super::{Network, Node, Partition, VertexKind, Zone, scrambled};

impl Network {
    /// Builds the initial flow. `before` lists each partition's distinct previous primaries, by the indices that `fair`
    /// uses. Members without a weight are ignored.
    pub fn new(fair: &FairShares, before: Vec<Vec<u16>>) -> Network {
        let (loose, bound): (Vec<&FairZone>, Vec<&FairZone>) = fair.zones.iter().partition(|zone| is_loose(zone));
        let mut zones = Vec::with_capacity(bound.len() + 1);
        let mut nodes: Vec<Node> = Vec::new();
        for zone in bound {
            zones.push(Zone { first: nodes.len(), size: zone.members.len(), least: zone.least, most: zone.most });
            nodes.extend(nodes_of(zone, zones.len() - 1));
        }
        let first = nodes.len();
        nodes.extend(loose.into_iter().flat_map(|zone| nodes_of(zone, zones.len())));
        if nodes.len() > first {
            zones.push(Zone { first, size: nodes.len() - first, least: 0, most: fair.replicas });
        }

        let mut node_of = vec![None; nodes.iter().map(|n| usize::from(n.member) + 1).max().unwrap_or(0)];
        for (n, node) in nodes.iter().enumerate() {
            node_of[usize::from(node.member)] = Some(n as u16);
        }
        let partitions = before.into_iter().map(|owners| {
            let nodes = owners.into_iter().filter_map(|member| *node_of.get(usize::from(member))?);
            let owners: Vec<u16> = nodes.collect();
            Partition { before: owners.clone(), owners }
        });
        let partitions: Vec<Partition> = partitions.collect();

        let slots = partitions.len() * zones.len();
        let vertices = 1 + nodes.len() + partitions.len() + slots;
        let mut network = Network { zones, nodes, partitions, given: vec![0; slots], excess: vec![0; vertices] };
        network.start(fair.replicas);
        network
    }

    /// Clamps each arc's flow to its bounds and records the imbalances.
    fn start(&mut self, replicas: usize) {
        for p in 0..self.partitions.len() {
            let mut given_all = 0;
            for z in 0..self.zones.len() {
                let zone = &self.zones[z];
                let here = |n: &&u16| self.nodes[usize::from(**n)].zone == z;
                let held = self.partitions[p].owners.iter().filter(here).count();
                let given = held.clamp(zone.least, zone.most);
                given_all += given;
                self.book(VertexKind::Slot(p, z), given as i32 - held as i32);
                self.given[p * self.zones.len() + z] = given as u8;
            }
            self.book(VertexKind::Partition(p), replicas as i32 - given_all as i32);
            for &n in &self.partitions[p].owners {
                self.nodes[usize::from(n)].held.push(p as u16);
            }
        }
        for n in 0..self.nodes.len() {
            let node = &mut self.nodes[n];
            // Shuffled, so that nodes do not all give up the lowest-numbered partitions.
            node.held.sort_by_cached_key(|&p| scrambled(p, n as u16));
            node.passes = node.held.len().clamp(node.least, node.most);
            let (held, passes) = (node.held.len() as i32, node.passes as i32);
            self.book(VertexKind::Node(n), held - passes);
            self.book(VertexKind::Pool, passes);
        }
        self.book(VertexKind::Pool, -((replicas * self.partitions.len()) as i32));
    }

    fn book(&mut self, at: VertexKind, replicas: i32) {
        let vertex = self.vertex(at);
        self.excess[vertex] += replicas;
    }
}

/// Whether a zone's bounds follow from those of its nodes. Such zones are merged, which saves a slot per node and
/// partition when every node is its own zone.
fn is_loose(zone: &FairZone) -> bool {
    let size = zone.members.len();
    zone.most >= size && (zone.least == 0 || zone.least == size)
}

fn nodes_of(of: &FairZone, zone: usize) -> impl Iterator<Item = Node> {
    of.members.iter().zip(&of.shares).map(move |(&member, share)| {
        let (least, most) = ((share / UNIT) as usize, share.div_ceil(UNIT) as usize);
        Node { member, zone, least, most, passes: 0, held: Vec::new() }
    })
}
