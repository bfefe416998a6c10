//! Validates handshakes from other nodes before their links are served.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use kv_coordination::api::Service;
use kv_coordination::nookeeper::Nookeeper;
use kv_coordination::registry::{self, StoreRecord, Verdict};
use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use kv_wire::handshake::{Keeper, Refusal};
use kv_wire::join::ZooKeeperAddress;
use tokio::time::Instant;

use super::callers::{Callers, Present};
use super::member_calls::MemberCalls;
use super::suspects::Suspects;
use super::vacancy::Vacancies;

/// The wait reason is sent in a handshake, which has a small size limit.
const REASON_BYTES_MAX: usize = 700;
/// An unchanged wait reason is logged again at this interval, so that it stays near the end of the log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub type StoreRecords = BTreeMap<StoreId, StoreRecord>;

/// This node's identity and the checks that it applies to peers. Shared by the listener, outgoing coordination links
/// and the bootstrap code.
pub struct Reception {
    me: ArcSwap<Keeper>,
    name: ArcSwapOption<String>,
    /// What the node is waiting for before it serves, and when that was last logged.
    waits_for: ArcSwap<(String, Instant)>,
    /// Whether this node's disk may be unmounted, or its store is quarantined. Its empty store must not help to create
    /// a cluster.
    is_vacant: AtomicBool,
    /// The node that creates the cluster according to this node's configuration.
    pub(super) founder: Option<NodeId>,
    pub(super) vacancies: Vacancies,
    registered: ArcSwap<StoreRecords>,
    callers: Callers,
    pub suspects: Suspects,
    pub member_calls: MemberCalls,
    /// Set if the cluster keeps its metadata in ZooKeeper.
    pub(super) zookeeper: OnceLock<ZooKeeperAddress>,
    /// Set once the coordination service can register joining nodes.
    pub service: OnceLock<Arc<dyn Service>>,
    /// Set once the embedded service is running.
    pub nookeeper: OnceLock<Nookeeper>,
}

impl Reception {
    pub(super) fn new(me: Keeper, name: Option<String>, founder: Option<NodeId>, vacancies: Vacancies) -> Reception {
        Reception {
            me: ArcSwap::from_pointee(me),
            name: ArcSwapOption::from_pointee(name),
            waits_for: ArcSwap::from_pointee(("starting".to_owned(), Instant::now())),
            is_vacant: AtomicBool::new(false),
            founder,
            vacancies,
            registered: ArcSwap::default(),
            callers: Callers::default(),
            suspects: Suspects::default(),
            member_calls: MemberCalls::default(),
            zookeeper: OnceLock::new(),
            service: OnceLock::new(),
            nookeeper: OnceLock::new(),
        }
    }

    pub fn me(&self) -> Keeper {
        Keeper::clone(&self.me.load())
    }

    /// This node's identity for a caller. Only one that knows the cluster's ID gets all of it.
    pub fn me_for(&self, caller: &Keeper) -> Keeper {
        let me = self.me();
        if me.cluster == caller.cluster { me } else { Keeper { cluster: me.cluster.map(ClusterId::public_part), ..me } }
    }

    pub fn name(&self) -> Option<Arc<String>> {
        self.name.load_full()
    }

    pub fn become_member(&self, me: Keeper, name: String) {
        self.me.store(me.into());
        self.name.store(Some(name.into()));
    }

    /// What the node is waiting for, truncated to fit a handshake.
    pub fn waits_for(&self) -> String {
        let waits_for = self.waits_for.load();
        let end = waits_for.0.floor_char_boundary(REASON_BYTES_MAX);
        waits_for.0[..end].to_owned()
    }

    /// Sets the wait reason. It is logged when it changes, and then periodically as a warning.
    pub fn wait_for(&self, what: String) {
        self.say(what, log::Level::Info);
    }

    /// Like [`Reception::wait_for`], for a wait that needs an operator. Always logs a warning.
    pub fn wait_for_a_hand(&self, what: String) {
        self.say(what, log::Level::Warn);
    }

    fn say(&self, what: String, level: log::Level) {
        let said = self.waits_for.load();
        let is_new = said.0 != what;
        if is_new || said.1.elapsed() >= LOG_INTERVAL {
            log::log!(if is_new { level } else { log::Level::Warn }, "{what}");
            self.waits_for.store((what, Instant::now()).into());
        }
    }

    /// Records whether this node's disk may be unmounted.
    pub fn set_vacant(&self, is_vacant: bool) {
        self.is_vacant.store(is_vacant, Ordering::Relaxed);
    }

    /// Replaces the cached store records.
    pub fn learn(&self, registered: StoreRecords) {
        self.registered.store(registered.into());
    }

    /// Validates the peer of an incoming or outgoing coordination link. A store without a cluster passes, so that it
    /// can probe and join. The exception is when this node has no cluster either and its disk may be unmounted: the
    /// peer must not count it as a founding member.
    pub fn judge_keeper(&self, other: &Keeper) -> Result<(), Refusal> {
        let me = self.me.load();
        if me.cluster.is_none() && other.cluster.is_none() && self.is_vacant.load(Ordering::Relaxed) {
            return Err(self.starting());
        }
        let (Some(own), Some(theirs)) = (me.cluster, other.cluster) else { return Ok(()) };
        self.judge_cluster(own, theirs)?;
        if other.generation < me.generation {
            return Err(Refusal::Recovered { generation: me.generation });
        }
        self.judge_start(other.start)
    }

    /// [`Reception::judge_keeper`] for an incoming link. A refused copy is recorded so that an alarm is raised.
    pub fn judge_caller(&self, caller: &Keeper, now_ms: u64) -> Result<(), Refusal> {
        self.judge_keeper(caller).inspect_err(|refusal| {
            let registered = self.registered.load().get(&caller.start.store).map(|record| record.start);
            self.suspects.note(caller, refusal, registered, now_ms);
        })
    }

    /// Validates the peer of a data link.
    pub fn judge_peer(&self, cluster: ClusterId, start: Start) -> Result<(), Refusal> {
        let own = self.me.load().cluster;
        self.judge_cluster(own.ok_or_else(|| self.starting())?, cluster)?;
        self.judge_start(start)
    }

    /// Registers an open data link from the address `from`.
    pub fn enter(&self, start: Start, from: &str) -> Result<Present, Refusal> {
        self.callers.enter(start, from)
    }

    /// The refusal to send while the node is not serving yet.
    pub fn starting(&self) -> Refusal {
        Refusal::Starting { reason: self.waits_for() }
    }

    fn judge_cluster(&self, own: ClusterId, theirs: ClusterId) -> Result<(), Refusal> {
        if own == theirs { Ok(()) } else { Err(Refusal::OtherCluster { id: own.public_part() }) }
    }

    /// Checks a start against the embedded service's local state, which is available without a leader, or else against
    /// the cached records. An unknown store passes: it may have registered recently, and it is not a copy of a known
    /// one.
    fn judge_start(&self, start: Start) -> Result<(), Refusal> {
        let me = self.me.load();
        if start.store == me.start.store && start != me.start {
            return Err(Refusal::Cloned { store: start.store, address: me.address.clone() });
        }
        self.callers.check(start)?;
        let judged = match self.nookeeper.get() {
            Some(nookeeper) => nookeeper.with_state(|state| registry::judge_by(state.tree(), start)),
            None => registry::judge(self.registered.load().get(&start.store), start).map_err(registry::Error::from),
        };
        match judged {
            Err(registry::Error::Verdict(verdict)) => refusal(verdict).map_or(Ok(()), Err),
            _ => Ok(()),
        }
    }
}

fn refusal(verdict: Verdict) -> Option<Refusal> {
    match verdict {
        Verdict::RolledBack { store, seen, .. } => Some(Refusal::RolledBack { store, seen }),
        Verdict::Cloned { store, address } => Some(Refusal::Cloned { store, address }),
        Verdict::Replaced { store, by, .. } => Some(Refusal::Replaced { store, by }),
        Verdict::OtherCluster { id, .. } => Some(Refusal::OtherCluster { id: id.public_part() }),
        Verdict::Forgotten { store } => Some(Refusal::NotAMember { store }),
        Verdict::Unknown { .. } | Verdict::Left { .. } => None,
    }
}
