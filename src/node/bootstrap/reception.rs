//! Who is let in: what the door asks before a link of another node is served.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::time::Instant;

use super::callers::{Callers, Present};
use super::suspects::Suspects;
use super::vacancy::Vacancies;
use crate::coordination::api::Service;
use crate::coordination::nookeeper::Nookeeper;
use crate::coordination::registry::{self, StoreRecord, Verdict};
use crate::core::id::{ClusterId, NodeId, Start, StoreId};
use crate::wire::handshake::{Keeper, Refusal};

/// What is waited for is said in a greeting, which is short.
const REASON_BYTES_MAX: usize = 700;
/// What is waited for is said again so often: whoever looks at the log later is to find it near its end.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What the coordination service knows of stores.
pub type StoreRecords = BTreeMap<StoreId, StoreRecord>;

/// What is said of this node, and asked of others, at every greeting. Shared by the door, the dialling of coordination links and
/// whoever makes the node a member.
pub struct Reception {
    /// This node.
    me: ArcSwap<Keeper>,
    /// The cluster's name, once it is known.
    name: ArcSwapOption<String>,
    /// What the node waits for before it serves, and when that was logged.
    waits_for: ArcSwap<(String, Instant)>,
    /// Whether the disk of this node may not be mounted yet: its empty store takes no part in making a cluster.
    is_vacant: AtomicBool,
    /// The node that makes the cluster by this node's configuration, if that says so.
    pub(super) founder: Option<NodeId>,
    /// Newcomers that wait for the disks of their nodes.
    pub(super) vacancies: Vacancies,
    registered: ArcSwap<StoreRecords>,
    callers: Callers,
    /// Copies that were refused.
    pub suspects: Suspects,
    /// Where newcomers are registered, once it can be used.
    pub service: OnceLock<Arc<dyn Service>>,
    /// The embedded service, once it runs.
    pub nookeeper: OnceLock<Nookeeper>,
}

impl Reception {
    /// For a node that is `me`, in the cluster of that name, made by that `founder`, if its configuration says so.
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
            service: OnceLock::new(),
            nookeeper: OnceLock::new(),
        }
    }

    /// This node as it presents itself.
    pub fn me(&self) -> Keeper {
        Keeper::clone(&self.me.load())
    }

    /// The cluster's name, once it is known.
    pub fn name(&self) -> Option<Arc<String>> {
        self.name.load_full()
    }

    /// The node belongs to a cluster now.
    pub fn become_member(&self, me: Keeper, name: String) {
        self.me.store(me.into());
        self.name.store(Some(name.into()));
    }

    /// What the node waits for before it serves.
    pub fn waits_for(&self) -> String {
        let waits_for = self.waits_for.load();
        let end = waits_for.0.floor_char_boundary(REASON_BYTES_MAX);
        waits_for.0[..end].to_owned()
    }

    /// Says what the node waits for, in the log as well if that is new, and now and then if it stays so.
    pub fn wait_for(&self, what: String) {
        self.say(what, log::Level::Info);
    }

    /// The same where somebody has to do something.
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

    /// Says whether the disk of this node may not be mounted yet.
    pub fn set_vacant(&self, is_vacant: bool) {
        self.is_vacant.store(is_vacant, Ordering::Relaxed);
    }

    /// Learns what is registered.
    pub fn learn(&self, registered: StoreRecords) {
        self.registered.store(registered.into());
    }

    /// Judges whoever is at the other end of a coordination link, whichever side opened it. A store without a cluster passes:
    /// it may ask who is here, and to join; but where a disk may be missing it is told so, and counts on nobody.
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

    /// [`Reception::judge_keeper`] of one that calls. A copy is noted, to be told of.
    pub fn judge_caller(&self, caller: &Keeper, now_ms: u64) -> Result<(), Refusal> {
        self.judge_keeper(caller).inspect_err(|refusal| {
            let registered = self.registered.load().get(&caller.start.store).map(|record| record.start);
            self.suspects.note(caller, refusal, registered, now_ms);
        })
    }

    /// Judges a link for data.
    pub fn judge_peer(&self, cluster: ClusterId, start: Start) -> Result<(), Refusal> {
        let own = self.me.load().cluster;
        self.judge_cluster(own.ok_or_else(|| self.starting())?, cluster)?;
        self.judge_start(start)
    }

    /// Notes an open data link of a store that calls from `from`.
    pub fn enter(&self, start: Start, from: &str) -> Result<Present, Refusal> {
        self.callers.enter(start, from)
    }

    /// The node does not serve yet.
    pub fn starting(&self) -> Refusal {
        Refusal::Starting { reason: self.waits_for() }
    }

    fn judge_cluster(&self, own: ClusterId, theirs: ClusterId) -> Result<(), Refusal> {
        if own == theirs { Ok(()) } else { Err(Refusal::OtherCluster { id: own }) }
    }

    /// By the tree of the embedded service, which is there before any leader is; else by what was last learnt. A store that
    /// is not known here may be known to those who heard later, and is no copy of one that is.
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
        Verdict::OtherCluster { id, .. } => Some(Refusal::OtherCluster { id }),
        Verdict::Forgotten { store } => Some(Refusal::NotAMember { store }),
        Verdict::Unknown { .. } | Verdict::Left { .. } => None,
    }
}
