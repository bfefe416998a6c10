//! The assignment problem as a flow network.
//!
//! A replica flows from its partition to one of the partition's *slots* (one per zone), then to a node in that zone,
//! and finally to a common pool:
//!
//! ```text
//! partition ──[least..most of zone]──▶ slot ──[0..1]──▶ node ──[share, rounded down..up]──▶ pool
//! ```
//!
//! Brackets show each arc's bounds. A balanced flow is an assignment that satisfies the zone rule and the fair shares.
//! An arc from a slot to a node costs 0 if the node already held the partition and 1 otherwise, so a flow's cost is the
//! number of replicas that move.
//!
//! The initial flow (`start`) leaves some vertices with an *excess* or a deficit, and `settle` balances it using only
//! vertices and *residual* arcs. There are partitions × nodes arcs between slots and nodes, so arcs are computed on
//! demand.

mod start;

use xxhash_rust::xxh3::xxh3_64;

/// A vertex index: the pool, then the nodes, partitions and slots.
pub(super) type Vertex = usize;

const POOL: Vertex = 0;

#[derive(Clone, Copy)]
enum VertexKind {
    Pool,
    Node(usize),
    Partition(usize),
    /// A partition and a zone.
    Slot(usize, usize),
}

/// A vertex's nth residual arc.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Arc {
    /// Can carry one more replica to this vertex, at this cost.
    Open(Vertex, i32),
    /// Saturated.
    Closed,
    /// Past the vertex's last arc.
    End,
}

struct Node {
    /// An index into the members.
    member: u16,
    zone: usize,
    /// `least` and `most` are the fair share rounded down and up.
    least: usize,
    most: usize,
    /// The flow to the pool.
    passes: usize,
    /// The partitions assigned to the node.
    held: Vec<u16>,
}

/// A zone, or the union of all zones whose bounds follow from those of their nodes.
struct Zone {
    /// The zone's nodes are `first..first + size`.
    first: usize,
    size: usize,
    /// `least` and `most` bound the replicas of one partition in this zone.
    least: usize,
    most: usize,
}

struct Partition {
    owners: Vec<u16>,
    before: Vec<u16>,
}

pub(super) struct Network {
    zones: Vec<Zone>,
    /// Grouped by zone.
    nodes: Vec<Node>,
    partitions: Vec<Partition>,
    /// The flow into each slot, grouped by partition.
    given: Vec<u8>,
    /// Each vertex's excess, negative for a deficit. The sum is 0.
    excess: Vec<i32>,
}

impl Network {
    /// Each partition's primaries, by the indices given to [`Network::new`].
    pub fn into_owners(self) -> Vec<Vec<u16>> {
        let member = |n: u16| self.nodes[usize::from(n)].member;
        self.partitions.into_iter().map(|p| p.owners.into_iter().map(member).collect()).collect()
    }

    /// The number of replicas on a new node.
    pub fn moved(&self) -> u64 {
        let moved = |p: &Partition| p.owners.iter().filter(|n| !p.before.contains(n)).count() as u64;
        self.partitions.iter().map(moved).sum()
    }

    pub fn vertices(&self) -> usize {
        self.excess.len()
    }

    pub fn excess(&self, vertex: Vertex) -> i32 {
        self.excess[vertex]
    }

    /// The vertices with a positive excess.
    pub fn sources(&self) -> Vec<Vertex> {
        (0..self.vertices()).filter(|&v| self.excess(v) > 0).collect()
    }

    fn vertex(&self, is: VertexKind) -> Vertex {
        let partitions = 1 + self.nodes.len();
        let slots = partitions + self.partitions.len();
        match is {
            VertexKind::Pool => POOL,
            VertexKind::Node(n) => 1 + n,
            VertexKind::Partition(p) => partitions + p,
            VertexKind::Slot(p, z) => slots + p * self.zones.len() + z,
        }
    }

    fn is(&self, vertex: Vertex) -> VertexKind {
        let partitions = 1 + self.nodes.len();
        let slots = partitions + self.partitions.len();
        match vertex {
            POOL => VertexKind::Pool,
            n if n < partitions => VertexKind::Node(n - 1),
            p if p < slots => VertexKind::Partition(p - partitions),
            s => VertexKind::Slot((s - slots) / self.zones.len(), (s - slots) % self.zones.len()),
        }
    }

    /// Returns a function from index to residual arc of `from`. Indices stay valid until [`Network::carry`] changes the
    /// partitions that this vertex holds.
    pub fn arcs(&self, from: Vertex) -> impl Fn(usize) -> Arc {
        let is = self.is(from);
        move |nth| match is {
            VertexKind::Pool => self.pool_arc(nth),
            VertexKind::Node(n) => self.node_arc(n, nth),
            VertexKind::Partition(p) => self.partition_arc(p, nth),
            VertexKind::Slot(p, z) => self.slot_arc(p, z, nth),
        }
    }

    /// Reverse arcs to the nodes.
    fn pool_arc(&self, nth: usize) -> Arc {
        match self.nodes.get(nth) {
            Some(node) if node.passes > node.least => Arc::Open(self.vertex(VertexKind::Node(nth)), 0),
            Some(_) => Arc::Closed,
            None => Arc::End,
        }
    }

    /// The arc to the pool, then reverse arcs to the slots of the node's partitions.
    fn node_arc(&self, n: usize, nth: usize) -> Arc {
        let node = &self.nodes[n];
        match nth.checked_sub(1) {
            None if node.passes < node.most => Arc::Open(POOL, 0),
            None => Arc::Closed,
            Some(i) => match node.held.get(i) {
                Some(&p) => {
                    let p = usize::from(p);
                    Arc::Open(self.vertex(VertexKind::Slot(p, node.zone)), -self.partitions[p].cost(n))
                }
                None => Arc::End,
            },
        }
    }

    /// Arcs to the slots.
    fn partition_arc(&self, p: usize, z: usize) -> Arc {
        match self.zones.get(z) {
            Some(zone) if self.given(p, z) < zone.most => Arc::Open(self.vertex(VertexKind::Slot(p, z)), 0),
            Some(_) => Arc::Closed,
            None => Arc::End,
        }
    }

    /// The reverse arc to the partition, then arcs to the zone's nodes.
    fn slot_arc(&self, p: usize, z: usize, nth: usize) -> Arc {
        let (zone, partition) = (&self.zones[z], &self.partitions[p]);
        match nth.checked_sub(1) {
            None if self.given(p, z) > zone.least => Arc::Open(self.vertex(VertexKind::Partition(p)), 0),
            None => Arc::Closed,
            Some(i) if i < zone.size => {
                let n = zone.nth_node_for(p, i);
                if partition.owners.contains(&(n as u16)) {
                    Arc::Closed
                } else {
                    Arc::Open(self.vertex(VertexKind::Node(n)), partition.cost(n))
                }
            }
            Some(_) => Arc::End,
        }
    }

    fn given(&self, p: usize, z: usize) -> usize {
        usize::from(self.given[p * self.zones.len() + z])
    }

    /// Pushes one replica along the nth arc of `from`, which must be open and lead to `to`.
    pub fn carry(&mut self, from: Vertex, nth: usize, to: Vertex) {
        let zones = self.zones.len();
        match (self.is(from), nth.checked_sub(1)) {
            (VertexKind::Pool, _) => self.nodes[nth].passes -= 1,
            (VertexKind::Node(n), None) => self.nodes[n].passes += 1,
            (VertexKind::Node(n), Some(i)) => {
                let p = self.nodes[n].held.swap_remove(i);
                self.partitions[usize::from(p)].owners.retain(|owner| usize::from(*owner) != n);
            }
            (VertexKind::Partition(p), _) => self.given[p * zones + nth] += 1,
            (VertexKind::Slot(p, z), None) => self.given[p * zones + z] -= 1,
            (VertexKind::Slot(p, z), Some(i)) => {
                let n = self.zones[z].nth_node_for(p, i);
                self.partitions[p].owners.push(n as u16);
                self.nodes[n].held.push(p as u16);
            }
        }
        self.excess[from] -= 1;
        self.excess[to] += 1;
    }
}

impl Partition {
    /// The cost of assigning this partition to node `n`.
    fn cost(&self, n: usize) -> i32 {
        i32::from(!self.before.contains(&(n as u16)))
    }
}

impl Zone {
    /// Each partition starts at a different node, so that nodes with a deficit do not all take the same partitions.
    fn nth_node_for(&self, p: usize, nth: usize) -> usize {
        let from = (scrambled(p as u16, self.first as u16) * self.size as u64) >> 32;
        self.first + (from as usize + nth) % self.size
    }
}

/// A deterministic pseudo-random number below 2^32.
fn scrambled(a: u16, b: u16) -> u64 {
    xxh3_64(&[a.to_be_bytes(), b.to_be_bytes()].concat()) >> 32
}
