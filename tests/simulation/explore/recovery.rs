//! An operator who brings the cluster back to health only by the steps that status and the nodes' exit errors name.
//!
//! It asks every node for its problems, and takes the first step that is not to wait. All that it knows by itself is
//! which disks are lost. If no node answers, it starts them all.

mod machines;
mod requests;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kv::client::{Client, ClientError};
use kv_checkers::history::What;
use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::recovery::{PendingStep, Step};
use kv_test_support::inspection::healthy_ring;
use kv_test_support::lock::lock;
use kv_wire::resharding::ReshardCommand;
use tokio::time::{Instant, sleep};

use super::census::Census;
use super::durability::Workload;
use crate::cluster::SimCluster;
use crate::damage::JournalState;
use crate::machine::Machine;
use crate::operator::Desk;
use crate::recorder::Recorder;

const POLL_INTERVAL: Duration = Duration::from_millis(600);
/// A step that cannot be undone must be named this often in a row, because status lags behind a node that starts.
const CONFIRMATIONS: usize = 3;
/// The time that such a step gets to take effect before it is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(25);
/// The recovery fails this long after its last new step. A node may wait 30 seconds before it names one.
const TIMEOUT: Duration = Duration::from_secs(45);

/// The names of all recovery steps.
pub fn labels() -> impl Iterator<Item = String> {
    let manual = [
        "AcceptLoss",
        "AdoptShards",
        "DiscardShards",
        "Dismiss",
        "Forget",
        "JoinNodes",
        "RecoverCoordination",
        "RepairDisk",
        "ReplaceDisk",
        "Salvage",
        "SetVoters",
        "Start",
        "StartVoters",
        "UseSnapshot",
    ];
    let automatic =
        ["rebuild", "quarantine a rolled-back store", "salvage"].map(|name| format!("automatic step: {name}"));
    manual.map(|name| format!("step: {name}")).into_iter().chain(automatic)
}

pub const NEEDS_NEW_CLUSTER: &str = "not checked: a single damaged node needs a backup and a new cluster";

/// One node's answer.
struct Status {
    node: NodeId,
    client: Client,
    problems: Vec<PendingStep>,
}

impl Status {
    fn lacks_voters(&self) -> bool {
        self.problems.iter().any(|problem| matches!(problem.step, Step::StartVoters { .. }))
    }
}

pub struct Recovery {
    machines: Vec<Arc<Machine>>,
    census: Rc<Census>,
    recorder: Arc<Recorder>,
    /// The steps that need the machines, which no simulated host can reach.
    pending: RefCell<Vec<Step>>,
    /// The stores whose node has exited because it can never use them again.
    unusable: RefCell<BTreeSet<StoreId>>,
    /// To accept a different loss is a new step.
    accepted_losses: RefCell<BTreeSet<String>>,
    /// The operator's choice for a held bucket.
    discards_shards: bool,
}

impl Recovery {
    pub fn new(cluster: &SimCluster) -> Recovery {
        Recovery {
            machines: cluster.nodes.iter().map(|node| node.machine.clone()).collect(),
            census: cluster.census.clone(),
            recorder: cluster.recorder.clone(),
            pending: RefCell::default(),
            unusable: RefCell::default(),
            accepted_losses: RefCell::default(),
            discards_shards: cluster.plan.seed % 5 == 4,
        }
    }

    /// Ends the disk faults that have not shown yet, and reveals all bad blocks, as compactions eventually do.
    pub fn begin(&self) {
        self.recorder.record(What::Operated("begins the recovery".into()));
        self.census.give_up_later_writes();
        self.census.give_up_quarantined_writes();
        for machine in &self.machines {
            machine.drive.disk().heal();
            let mut damage = lock(&machine.drive.damage);
            damage.is_reported |= damage.has_bad_blocks();
        }
    }

    /// Call it after each step of the simulation.
    pub fn tick(&self, sim: &mut turmoil::Sim, cluster: &mut SimCluster) -> Result<(), String> {
        self.pending.take().iter().try_for_each(|step| machines::perform(step, sim, cluster))
    }

    /// Ends once the cluster is healthy and has served the final reads.
    pub async fn run(&self, desk: &Desk, workload: &Workload) -> Result<(), String> {
        let mut deadline = Instant::now() + TIMEOUT;
        let mut named = vec![];
        let mut taken: Vec<(Step, Instant)> = vec![];
        loop {
            sleep(POLL_INTERVAL).await;
            self.read_exit_errors();
            let statuses = self.statuses(desk).await;
            let next = statuses.iter().find_map(|status| Some((self.next_step(status, desk)?, status)));
            if self.needs_new_cluster(next.as_ref()).await {
                self.recorder.count(NEEDS_NEW_CLUSTER);
                return Ok(());
            }
            named.push(next.as_ref().map(|(step, _)| step.clone()));
            if let Some((step, status)) = next {
                let last = taken.iter().rfind(|(earlier, _)| *earlier == step).map(|(_, at)| *at);
                let is_harmless = matches!(step, Step::Start { .. } | Step::StartVoters { .. } | Step::Dismiss { .. });
                let is_confirmed = named.ends_with(&vec![Some(step.clone()); CONFIRMATIONS]);
                if is_harmless || is_confirmed && last.is_none_or(|at| at.elapsed() > REPEAT_AFTER) {
                    if last.is_none() {
                        let name = String::from_iter(format!("{step:?}").chars().take_while(char::is_ascii_alphabetic));
                        self.recorder.count(format!("step: {name}"));
                        deadline = Instant::now() + TIMEOUT;
                    }
                    let earlier_losses = self.accepted_losses.borrow().len();
                    self.take(&step, status).await;
                    if self.accepted_losses.borrow().len() > earlier_losses {
                        deadline = Instant::now() + TIMEOUT;
                    }
                    taken.push((step, Instant::now()));
                }
            }
            match self.check_health(&statuses, desk, workload).await {
                Err(_) if Instant::now() < deadline => {}
                result => return result,
            }
        }
    }

    fn machine(&self, node: NodeId) -> &Machine {
        &self.machines[machines::index(node)]
    }

    fn read_exit_errors(&self) {
        for machine in &self.machines {
            let Some(error) = machine.take_exit_error() else { continue };
            let mut damage = lock(&machine.drive.damage);
            if !error.contains("kv-server salvage") {
                self.unusable.borrow_mut().extend(machine.store());
            } else if damage.journal == JournalState::Cut {
                damage.journal = JournalState::Salvaged;
                self.recorder.record(What::Operated(format!("salvages {}", machine.name)));
                self.recorder.count("step: Salvage");
            }
        }
    }

    /// The answers of the nodes that lack the coordination service come last, because they know less.
    async fn statuses(&self, desk: &Desk) -> Vec<Status> {
        let serving = self.machines.iter().filter(|machine| machine.is_serving());
        let mut statuses =
            Vec::from_iter(join_all(serving.map(|machine| requests::status(machine))).await.into_iter().flatten());
        statuses.sort_by_key(Status::lacks_voters);
        // A node that was removed may still run on the ring that it saved.
        if let Some(first) = statuses.first().filter(|first| !first.lacks_voters())
            && statuses.iter().any(Status::lacks_voters)
            && let Ok(members) = requests::members(first).await
        {
            statuses.retain(|status| members.contains(&status.node));
        }
        if statuses.is_empty() {
            let nodes = self.machines.iter().map(|machine| machine.config.node.id);
            let nodes = nodes.filter(|node| !desk.dead.borrow().contains(node));
            self.pending.borrow_mut().extend(nodes.map(|node| Step::UseSnapshot { node }));
        }
        statuses
    }

    fn next_step(&self, status: &Status, desk: &Desk) -> Option<Step> {
        // An action from before the recovery may still be removing a node.
        let is_removing = |node: &NodeId| desk.dead.borrow().contains(node);
        let problem = status.problems.iter().find(|problem| match &problem.step {
            Step::Start { node } => !is_removing(node),
            // It would discard what an action from before the recovery has staged.
            Step::JoinNodes { .. } => desk.closed.get(),
            step => !matches!(step, Step::Wait | Step::RepairNetwork { .. }),
        })?;
        let mut step =
            problem.if_lost.as_ref().filter(|_| self.is_lost(problem, status)).unwrap_or(&problem.step).clone();
        if let Step::StartVoters { nodes, .. } = &mut step {
            nodes.retain(|node| !is_removing(node));
        }
        // If status cannot know of the quarantine, the node's log names this step.
        let nodes = match &step {
            Step::Start { node } => std::slice::from_ref(node),
            Step::StartVoters { nodes, .. } => nodes,
            _ => &[],
        };
        let quarantined = nodes.iter().find(|node| self.machine(**node).old_copy().is_some());
        Some(quarantined.map_or(step.clone(), |&node| Step::UseSnapshot { node }))
    }

    fn usable_store(&self, node: NodeId) -> Option<StoreId> {
        let machine = self.machine(node);
        let is_member = machine.has_joined() || machine.old_copy().is_some();
        machine.data().store().filter(|store| is_member && !self.unusable.borrow().contains(store))
    }

    /// Whether the data that the problem's first step needs is gone.
    fn is_lost(&self, problem: &PendingStep, status: &Status) -> bool {
        match (&problem.step, &problem.if_lost) {
            (_, Some(Step::Forget { node, store })) => self.usable_store(*node) != Some(*store),
            (Step::AdoptShards { .. }, _) => self.discards_shards,
            // A node that runs although its store is missed has another one.
            (Step::Start { node }, Some(Step::AcceptLoss)) if self.machine(*node).is_serving() => true,
            (Step::Start { node } | Step::UseSnapshot { node }, _) => self.usable_store(*node).is_none(),
            (Step::StartVoters { nodes, needed }, _) => {
                let Some(raft) = self.machine(status.node).nookeeper().map(|replica| replica.status()) else {
                    return false;
                };
                // While a node's old and new stores both vote, the step means the old one.
                let is_replaced = |node: NodeId| {
                    self.machine(node).is_serving()
                        && raft.voters.values().filter(|voter| voter.node == node.0).count() > 1
                };
                let stores =
                    nodes.iter().filter(|node| !is_replaced(**node)).filter_map(|node| self.usable_store(*node));
                stores.filter(|store| raft.voters.keys().any(|voter| voter.store == *store)).count() < *needed as usize
            }
            _ => false,
        }
    }

    /// Whether the cluster's only member must be replaced.
    async fn needs_new_cluster(&self, next: Option<&(Step, &Status)>) -> bool {
        match next {
            Some((Step::ReplaceDisk { node }, status)) => requests::members(status).await == Ok(vec![*node]),
            _ => match self.recorder.ring().members() {
                [only] => self.unusable.borrow().contains(&only.store) && self.machine(only.node).has_bad_blocks(),
                _ => false,
            },
        }
    }

    async fn take(&self, step: &Step, status: &Status) {
        self.recorder.record(What::Operated(format!("{step:?}, because {}", describe(status))));
        if let Step::ReplaceDisk { node } = step {
            let machine = self.machine(*node);
            // Nothing is readable of a store that a bad block keeps from opening.
            if let Some(store) = machine.store().filter(|_| machine.has_bad_blocks() && !machine.is_serving()) {
                self.census.give_up(store);
            }
        }
        let result = match step {
            Step::AcceptLoss => requests::accept_loss(status, &self.census).await.map(|loss| {
                self.accepted_losses.borrow_mut().insert(loss);
            }),
            Step::AdoptShards { bucket } => {
                self.census.end_hold(bucket, true);
                requests::end_hold(status, bucket, ReshardCommand::Adopt).await
            }
            Step::DiscardShards { bucket } => {
                self.census.end_hold(bucket, false);
                requests::end_hold(status, bucket, ReshardCommand::Discard).await
            }
            Step::Dismiss { path } => requests::dismiss(status, path, &self.recorder).await,
            Step::Forget { store, .. } => requests::forget(status, *store).await,
            Step::JoinNodes { needed, fallbacks } => self.join_nodes(status, usize::from(*needed), fallbacks).await,
            Step::SetVoters { nodes } => requests::set_voters(status, nodes).await,
            _ => return self.pending.borrow_mut().push(step.clone()),
        };
        if let Err(error) = result {
            self.recorder.record(What::Operated(format!("{step:?} fails: {error}")));
        }
    }

    /// Starts new nodes on the machines of former members if there are too few fallbacks. Status then names those.
    async fn join_nodes(&self, status: &Status, needed: usize, fallbacks: &[NodeId]) -> Result<(), ClientError> {
        if let Some(nodes) = fallbacks.get(..needed) {
            return requests::join(status, nodes).await;
        }
        // If the node does not answer, status names the step again.
        let Ok(members) = requests::members(status).await else { return Ok(()) };
        for machine in &self.machines {
            let node = machine.config.node.id;
            if !members.contains(&node) && (machine.has_joined() || machine.lacks_disk()) {
                self.pending.borrow_mut().push(Step::ReplaceDisk { node });
            }
        }
        Ok(())
    }

    async fn check_health(&self, statuses: &[Status], desk: &Desk, workload: &Workload) -> Result<(), String> {
        let status = statuses.first().ok_or("never healed, and no node answers")?;
        if let Some(status) = statuses.iter().find(|status| !status.problems.is_empty()) {
            return Err(format!("never healed: {}", describe(status)));
        }
        let check = async {
            if !desk.closed.get() {
                return Err("an operator's earlier action has not ended".into());
            }
            let members = requests::members(status).await?;
            let ring = healthy_ring(&status.client, &members, |report| report.read_only.is_none()).await?;
            if ring.owners(Partition(0)).len() < usize::from(ring.replication) {
                return Err("the ring has too few primaries".into());
            }
            if let Some(node) = members.iter().find(|node| self.machine(**node).has_bad_blocks()) {
                return Err(format!("node {node} has a damaged store"));
            }
            requests::check_shards(status).await?;
            self.census.check_known_shards(&ring)?;
            self.census.note_returned_stores(&ring);
            workload.read_all(&status.client, status.node).await
        };
        check.await.map_err(|error| format!("never healed, but status shows no problem: {error}"))
    }
}

fn describe(status: &Status) -> String {
    let summaries = Vec::from_iter(status.problems.iter().map(|problem| problem.summary.as_str()));
    format!("node {} says: {}", status.node, summaries.join(" "))
}
