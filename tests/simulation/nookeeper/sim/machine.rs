//! One simulated machine: its disk, replica and clients.

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use kv_checkers::nookeeper::history::Replica;
use kv_coordination::nookeeper::Nookeeper;
use kv_core::id::{NodeId, StoreId};
use kv_listener::Frontend;
use kv_native::acceptor;
use kv_node::cluster::bootstrap::{Bootstrap, BootstrapError, Ending, SharedHome, refused_for_good};
use kv_node::runtime::env::{Env, Simulated};
use kv_storage::StorageError;
use kv_storage::home::Home;
use kv_test_support::in_process::Unobserved;
use kv_test_support::lock::lock;
use kv_wire::net::Listener;
use tokio::sync::watch;
use tokio::time::sleep;

use super::data_link;
use super::member::Member;
use super::world::{LOOK, Oracle};
use crate::home::{self, Drive};
use crate::nookeeper::workload::{Client, Role as ClientRole};

/// A replica's state is recorded for the checks once per this many polls.
const LOOKS_PER_COPY: u32 = 10;

/// The name of the host that runs on a copy of another host's disk.
pub const CLONE: &str = "clone";
/// More starts than any machine reaches. A clone's start count begins here.
const LIVES_MAX: u64 = 1 << 10;

pub struct Machine {
    pub name: String,
    pub node: NodeId,
    oracle: Arc<Oracle>,
    running: AtomicBool,
    /// The number of starts.
    lives: AtomicU64,
    pub drive: Drive,
    replica: Mutex<Option<Nookeeper>>,
    /// The term in which its replica considers itself the leader.
    leads_in: Mutex<Option<u64>>,
    /// Why its node had to stop.
    ended: Mutex<Option<Ending>>,
}

/// A point-in-time copy of a disk.
#[derive(Clone)]
pub struct DiskCopy {
    pub store: StoreId,
    /// The store's latest start number.
    pub start: u64,
    pub contents: home::Copy,
}

impl Machine {
    /// Adds a machine with an empty disk to a simulation.
    pub fn start(sim: &mut turmoil::Sim, node: NodeId, oracle: Arc<Oracle>) -> Arc<Machine> {
        Machine::add(sim, format!("n{node}"), node, oracle, None)
    }

    /// Adds a machine with a copy of another machine's disk to a running simulation.
    pub fn start_clone(sim: &mut turmoil::Sim, original: &Machine, copy: &DiskCopy) -> Arc<Machine> {
        Machine::add(sim, CLONE.into(), original.node, original.oracle.clone(), Some(copy))
    }

    fn add(
        sim: &mut turmoil::Sim,
        name: String,
        node: NodeId,
        oracle: Arc<Oracle>,
        copy: Option<&DiskCopy>,
    ) -> Arc<Machine> {
        let machine = Arc::new(Machine {
            name,
            node,
            oracle,
            running: AtomicBool::new(true),
            lives: AtomicU64::new(if copy.is_some() { LIVES_MAX } else { 0 }),
            drive: Drive::new(),
            replica: Mutex::default(),
            leads_in: Mutex::default(),
            ended: Mutex::default(),
        });
        if let Some(copy) = copy {
            machine.drive.restore(&copy.contents);
        }
        let host = machine.clone();
        sim.host(machine.name.clone(), move || host.clone().run());
        machine
    }

    /// Copies the disk. Returns `None` if it is empty.
    pub fn copy(&self) -> Option<DiskCopy> {
        Some(DiskCopy { store: self.drive.store()?, start: self.drive.start(), contents: self.drive.copy() })
    }

    /// Replaces the disk with an empty one. The machine must be down.
    pub fn wipe(&self) {
        match kv_core::mutant!(WipedVoterVotesAgain) {
            true => self.drive.file.wipe(),
            false => self.drive.directory.wipe(),
        }
    }

    /// Quarantines the store, as a node does on learning that it was rolled back. The machine must be down.
    pub fn set_aside(&self) -> Result<(), StorageError> {
        let fresh = self.fresh();
        self.drive.directory.open(fresh).set_aside(fresh)
    }

    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }

    /// Marks the machine as down.
    pub fn stopped(&self) {
        self.running.store(false, Ordering::Relaxed);
        (*lock(&self.leads_in), *lock(&self.replica), *lock(&self.ended)) = (None, None, None);
    }

    /// Marks the machine as running, just before it starts.
    pub fn starts(&self) {
        self.running.store(true, Ordering::Relaxed);
    }

    /// The term in which its replica considers itself the leader.
    pub fn leads_in(&self) -> Option<u64> {
        *lock(&self.leads_in)
    }

    pub fn replica(&self) -> Option<Nookeeper> {
        lock(&self.replica).clone()
    }

    /// Whether the machine was denied admission, or was later rejected by the peers that it connects to.
    pub fn is_refused(&self) -> bool {
        self.replica().is_none_or(|replica| replica.refused().borrow().is_some())
    }

    /// Why its node had to stop, if it did.
    pub fn ended(&self) -> Option<Ending> {
        lock(&self.ended).clone()
    }

    /// An unused store ID.
    fn fresh(&self) -> StoreId {
        StoreId(u128::from(self.node.0) << 96 | u128::from(self.lives.load(Ordering::Relaxed)))
    }

    async fn run(self: Arc<Self>) -> turmoil::Result {
        self.lives.fetch_add(1, Ordering::Relaxed);
        let (_open, closed) = watch::channel(false);
        match self.serve(closed).await {
            Ok(member) => self.look_after(member).await,
            // Errors are expected after a power loss.
            Err(_) if self.drive.file.is_without_power() => {}
            Err(error) => match error.downcast_ref() {
                // Peers rejected the node during bootstrap, before it had a replica.
                Some(BootstrapError::Ended(ending)) => self.ends(ending.clone()),
                _ => self.oracle.complain(format!("{} does not start: {error}", self.name)),
            },
        }
        std::future::pending().await
    }

    /// Opens the listener, joins the cluster as a real node does, and starts the clients.
    async fn serve(&self, closed: watch::Receiver<bool>) -> Result<Member, Box<dyn Error>> {
        let Oracle { shape, recorder, .. } = &*self.oracle;
        let config = shape.config(self.node, &self.name);
        let home: SharedHome = Arc::new(Mutex::new(Box::new(self.drive.directory.open(self.fresh()))));
        // Each start needs its own seed, or two starts would be indistinguishable.
        let seed = shape.seed ^ (u64::from(self.node.0) << 48) ^ (self.lives.load(Ordering::Relaxed) << 32);
        let observer = Arc::new(Unobserved);
        let env = Env::simulated(1, Simulated { seed, skew_ms: Arc::default(), sync_us_max: Arc::default(), observer });
        let listener = Listener::bind(&config.node.listen).await?;
        let bootstrap = Bootstrap::new(config.clone(), home, env.clone())?;
        let reception = bootstrap.reception();
        let own = Arc::new(config.node.clone());
        // The node never serves data requests.
        let node = watch::channel(None).1;
        let door = Frontend::new(reception.clone(), node, own, Arc::default(), env.clone());
        acceptor::open(&door, listener, closed);
        let member = bootstrap.run(None).await?;
        let listener = Listener::bind(&format!("0.0.0.0:{}", data_link::PORT)).await?;
        tokio::spawn(data_link::accept(listener, reception.clone(), member.config.clone()));
        for other in shape.nodes().filter(|other| *other != self.node) {
            let address = format!("n{other}:{}", data_link::PORT);
            tokio::spawn(data_link::keep(address, reception.clone(), member.config.clone()));
        }
        let nookeeper = reception.nookeeper.get().ok_or("there is no replica")?.clone();
        *lock(&self.replica) = Some(nookeeper.clone());
        for role in [ClientRole::Writing, ClientRole::Electing, ClientRole::Watching] {
            let client = Client::new(Arc::new(nookeeper.clone()), recorder.clone(), shape.habits, shape.seed);
            tokio::spawn(client.run(role));
        }
        if self.node == NodeId(1) {
            tokio::spawn(look_at_all(nookeeper.clone(), self.oracle.clone()));
        }
        Ok(Member { nookeeper, reception, config: member.config, env })
    }

    /// Maintains the node's membership and reports its replica's status.
    async fn look_after(&self, member: Member) {
        let nookeeper = member.nookeeper.clone();
        let ending = tokio::select! {
            biased;
            ending = refused_for_good(nookeeper.refused()) => ending,
            ending = member.belong() => ending,
            () = self.watch(&nookeeper) => return,
        };
        self.ends(ending);
    }

    /// Records that the node had to stop.
    fn ends(&self, ending: Ending) {
        self.oracle.recorder.note(format!("{} ends: {ending}", self.name));
        *lock(&self.ended) = Some(ending);
    }

    /// Polls the replica until it fails.
    async fn watch(&self, nookeeper: &Nookeeper) {
        for looks in 0.. {
            let status = nookeeper.status();
            *lock(&self.leads_in) = (status.leader == Some(status.own)).then_some(status.term);
            match status.failed {
                Some(_) if self.drive.file.is_without_power() => return,
                Some(cause) => return self.oracle.complain(format!("{} has failed: {cause}", self.name)),
                None => {}
            }
            if let Some(applied) = status.applied_index.filter(|_| looks % LOOKS_PER_COPY == 0) {
                let state = nookeeper.with_state(|state| state.snapshot()).into();
                self.oracle.recorder.replica(Replica { name: self.name.clone(), applied, state });
            }
            sleep(LOOK).await;
        }
    }
}

/// Does the final reads once the faults have ended.
async fn look_at_all(nookeeper: Nookeeper, oracle: Arc<Oracle>) {
    // The oracle outlives every machine.
    let _ = oracle.peace.subscribe().wait_for(|peace| *peace).await;
    let Oracle { shape, recorder, .. } = &*oracle;
    Client::new(Arc::new(nookeeper), recorder.clone(), shape.habits, shape.seed).look_at_all().await;
    oracle.looked_at.send_replace(true);
}
