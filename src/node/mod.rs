//! One node: its actors, started and stopped in order.
//!
//! The only sends between the actors (there is no cycle; answers come back in batches that never wait for mailbox space):
//!
//! ```text
//! api ─▶ Coordinator ─▶ stores ─▶ { Replica, ConnectionPool }   MembershipWatcher ─▶ RingManager ─▶ ring snapshot
//! inbound links ─▶ Replica (and, forwarded, Coordinator)        RingManager ─▶ { Coordinator, Replica, ConnectionPool }
//!                  Handoff, Mover, AntiEntropy, Reaper, Lister, Inspector ─▶ stores
//! ```
//!
//! Doors ask in the name of a caller, whom [`access`] judges.
//! A request stays on the arbiter of its connection: every arbiter has a [`coordinator`], a [`connection_pool`] with links of its own, and
//! a [`replica`] for the partitions pinned to it; only a key pinned elsewhere costs a hop. Who wants something of a store, whichever it is, asks
//! [`stores`]. [`disk`] is the queue before
//! the one thread that writes. What everybody looks at without asking is in [`view`], and what they look at before they promise owners
//! in [`lease`]. [`mod@env`] is the seam to the surroundings; [`clocks`] tells whose clock is off.
//!
//! In the background `driver` takes ring changes on; [`transfer`] and [`drain`] bring partitions to where a changed ring says that they
//! belong; [`handoff`] delivers hints, [`anti_entropy`] keeps owners equal, [`reap`] forgets what was deleted. [`work`] executes what several of
//! them want. For people, [`lister`] gathers pages of listings, [`archivist`] shows backups what the store holds, [`inspector`] shows how the
//! node is, and [`gateway`] carries operators' questions to the coordination service.
//!
//! Order of starting: the door, which lets in links of the coordination service alone; [`bootstrap`], which makes the node a member
//! of a cluster and starts that service; the membership watcher and the RingManager; with the first ring the disk, replicas, pools with their
//! coordinators, and those in the background; then the door is open to all. Stopping goes the other way round: door, operations in
//! flight, session and coordination service, links, replicas, disk.

pub mod access;
pub mod admission;
pub mod anti_entropy;
pub mod archivist;
pub mod bootstrap;
pub mod clocks;
mod cluster_connection;
pub mod connection_pool;
pub mod coordinator;
pub mod disk;
pub mod drain;
mod driver;
pub mod env;
pub mod gateway;
pub mod handoff;
mod hybrid;
pub mod inbound;
pub mod inspector;
pub mod lease;
pub mod lister;
pub mod membership_watcher;
pub mod outbox;
pub mod reap;
pub mod replica;
pub mod ring_manager;
pub(crate) mod script_cache;
mod start;
pub mod stats;
pub mod stores;
pub mod transfer;
pub mod view;
pub mod work;

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::Addr;

use self::access::Guard;
use self::admission::Admission;
use self::anti_entropy::AntiEntropy;
use self::archivist::Archivist;
use self::connection_pool::ConnectionPool;
use self::coordinator::Coordinator;
use self::coordinator::messages::{Call, Calls, OrderedCall};
use self::env::Env;
use self::gateway::Gateway;
use self::inspector::Inspector;
use self::lease::Lease;
use self::lister::Lister;
use self::reap::Reaper;
use self::replica::Replica;
use self::script_cache::{ScriptBroadcaster, ScriptCache};
use self::stats::Stats;
use self::stores::arbiter_of;
use self::transfer::Mover;
use self::view::SharedRing;
use crate::config::Config;
use crate::core::id::{ClusterId, Start};
use crate::core::request::Operation;

pub use start::{Node, StartError};

/// What connections need of a node. Cheap to clone and to send.
#[derive(Clone)]
pub struct NodeHandle {
    /// Its configuration.
    pub config: Arc<Config>,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its store, and which start of it.
    pub start: Start,
    /// The ring.
    pub ring: SharedRing,
    /// One for each arbiter.
    pub coordinators: Arc<Vec<Addr<Coordinator>>>,
    /// One for each arbiter.
    pub replicas: Arc<Vec<Addr<Replica>>>,
    /// One for each arbiter.
    pub pools: Arc<Vec<Addr<ConnectionPool>>>,
    /// For operators.
    inspector: Addr<Inspector>,
    /// For backups.
    archivist: Addr<Archivist>,
    /// For listings.
    lister: Addr<Lister>,
    pub(crate) scripts: Arc<ScriptCache>,
    script_broadcaster: Addr<ScriptBroadcaster>,
    /// Moves partitions to where they belong.
    pub mover: Addr<Mover>,
    /// Forgets what was deleted.
    pub reaper: Addr<Reaper>,
    /// Keeps owners equal.
    pub anti_entropy: Addr<AntiEntropy>,
    /// For operators' dealings with the coordination service.
    pub gateway: Arc<Gateway>,
    /// How long strict requests may be served.
    pub lease: Lease,
    /// Who comes in.
    pub guard: Arc<Guard>,
    /// Permits for calls.
    pub admission: Arc<Admission>,
    /// What it counts.
    pub stats: Arc<Stats>,
    /// Its surroundings.
    pub env: Env,
}

impl NodeHandle {
    /// Submits the requests of Redis commands. Deletes go through the key's edit queue.
    pub(crate) fn submit_ordered(&self, arbiter: usize, calls: Vec<OrderedCall>) {
        use crate::core::request::{Change, Condition, Edit};
        let calls = calls.into_iter().map(|OrderedCall { mut call, expires_ms }| {
            match &mut call.request.operation {
                Operation::Put { ttl_ms, .. } => *ttl_ms = expires_ms.map(|at| at.saturating_sub(self.env.wall_ms())),
                Operation::Delete { key, .. } => {
                    let (condition, change) = (Condition::Always, Change::Delete);
                    let edit = Edit { condition, change, fetch: false, on_siblings: Default::default() };
                    call.request.operation = Operation::Edit { key: key.clone(), edit };
                }
                _ => {}
            }
            call
        });
        self.hand_over(arbiter, calls.collect());
    }

    /// Hands calls that came together to the Coordinator of their connection's arbiter. Edits go to the one of their partition's arbiter:
    /// there all edits of a key queue.
    pub fn hand_over(&self, arbiter: usize, calls: Vec<Call>) {
        let is_edit = |call: &Call| matches!(call.request.operation, Operation::Edit { .. });
        let (edits, others): (Vec<_>, Vec<_>) = match calls.iter().any(is_edit) {
            true => calls.into_iter().partition(is_edit),
            false => (vec![], calls),
        };
        if !others.is_empty() {
            self.coordinators[arbiter].do_send(Calls(others));
        }
        let mut by_arbiter = BTreeMap::<usize, Vec<Call>>::new();
        for edit in edits {
            let partition = self.ring.load().ring.partition_of(edit.request.operation.key());
            by_arbiter.entry(arbiter_of(partition, self.coordinators.len())).or_default().push(edit);
        }
        for (arbiter, edits) in by_arbiter {
            self.coordinators[arbiter].do_send(Calls(edits));
        }
    }
}
