//! A simulated operator that changes the ring while clients run.
//!
//! It performs one action at a time through any available node, as `kv-cli cluster` does: list the members, stage,
//! review the plan, commit. If another change or a fault interferes, it retries until the clients finish. Before
//! removing a node, it has the nemesis kill that node.

mod mistakes;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::num::NonZeroU8;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kv::client::{Client, ClientError};
use kv_checkers::history::What;
use kv_core::id::NodeId;
use kv_core::ring::change::{Action, Standing};
use kv_wire::change::{ChangeAnswer, ChangeRequest, NodePlanReport, PlanReport};
use kv_wire::tree::TreeFailure;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::explore::census::Census;
use crate::recorder::Recorder;

/// The delay between attempts.
const AGAIN: Duration = Duration::from_millis(300);
/// A node's default weight.
const WEIGHT: u32 = 100;
/// The lowest replication factor, which the workloads rely on.
const REPLICATION_MIN: usize = 3;

/// An operator action. An owner is a member with partitions, and a guest is a member without any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deed {
    /// A guest becomes an owner.
    Join,
    /// An owner hands off all its data, exits, and returns as a guest.
    Leave,
    /// A guest takes over an owner's partitions.
    Replace,
    /// An owner's weight changes.
    SetWeight,
    /// A join, leave or replacement is committed, then rolled back after a delay.
    TurnBack,
    /// An owner is killed, then removed.
    Remove,
    /// The replication factor rises, and guests join. It falls instead if it cannot rise.
    RaiseReplication,
    /// The replication factor falls, and an owner may leave. It rises instead if it cannot fall.
    LowerReplication,
    /// A change of the replication factor is committed, then rolled back after a delay.
    TurnBackReplication,
    /// A mistake: several nodes are removed by force while they run.
    RemoveLive,
    /// A mistake: several nodes are removed by force while they are merely down.
    RemoveStopped,
    /// Likewise, and their stores are then forgotten.
    ForgetStopped,
}

impl Deed {
    /// The actions that keep the replication factor.
    pub const ALL: [Deed; 6] = [Deed::Join, Deed::Leave, Deed::Replace, Deed::SetWeight, Deed::TurnBack, Deed::Remove];
    pub const MISTAKES: [Deed; 3] = [Deed::RemoveLive, Deed::RemoveStopped, Deed::ForgetStopped];
}

/// State shared by the operator, the nemesis and the judge.
#[derive(Default)]
pub struct Desk {
    /// The nodes that the nemesis should kill, in order.
    pub doomed: RefCell<Vec<NodeId>>,
    /// The nodes that the nemesis should revive.
    pub revived: RefCell<Vec<NodeId>>,
    /// The nodes that are down at the operator's request.
    pub dead: RefCell<BTreeSet<NodeId>>,
    /// Set when the clients finish. No new action starts after that.
    pub closing: Cell<bool>,
    /// Set when the operator has finished.
    pub closed: Cell<bool>,
}

pub async fn plan(client: &Client) -> Result<PlanReport, ClientError> {
    match client.change(ChangeRequest::Plan).await? {
        ChangeAnswer::Plan(report) => Ok(report),
        other => panic!("{other:?} is no plan"),
    }
}

enum Attempt {
    /// The change with this number has started.
    Committed(u64),
    /// A retry may succeed.
    Later(String),
    /// No suitable node exists.
    Impossible,
}

impl From<ClientError> for Attempt {
    fn from(error: ClientError) -> Attempt {
        Attempt::Later(error.to_string())
    }
}

pub struct Operator {
    client: Client,
    recorder: Arc<Recorder>,
    desk: Rc<Desk>,
    census: Rc<Census>,
    rng: StdRng,
    habits: OperatorHabits,
}

impl Operator {
    pub fn new(
        client: Client,
        recorder: Arc<Recorder>,
        desk: Rc<Desk>,
        census: Rc<Census>,
        seed: u64,
        habits: OperatorHabits,
    ) -> Operator {
        let rng = StdRng::seed_from_u64(seed ^ 0x6f70_6572_6174_6f72);
        Operator { client, recorder, desk, census, rng, habits }
    }

    /// Performs the actions in order until the clients finish.
    pub async fn run(mut self, deeds: Vec<Deed>) {
        for deed in deeds {
            let pause = self.rng.random_range(Duration::ZERO..=self.habits.pause_max);
            sleep(pause).await;
            if self.desk.closing.get() {
                break;
            }
            self.tell(format!("wants to {deed:?}"));
            self.recorder.count(format!("operator: {deed:?}"));
            match deed {
                Deed::Remove => self.kill_and_remove().await,
                Deed::TurnBack => self.turn_back(&[Deed::Join, Deed::Leave, Deed::Replace]).await,
                Deed::TurnBackReplication => self.turn_back(&[Deed::RaiseReplication, Deed::LowerReplication]).await,
                Deed::RemoveLive | Deed::RemoveStopped | Deed::ForgetStopped => self.remove_by_mistake(deed).await,
                deed => drop(self.commit(deed).await),
            }
        }
        self.desk.closed.set(true);
    }

    fn tell(&self, what: String) {
        self.recorder.record(What::Operated(what));
    }

    /// Retries until the change is committed, is impossible, or the clients finish.
    async fn commit(&mut self, deed: Deed) -> Option<u64> {
        while !self.desk.closing.get() {
            match self.attempt(deed).await.unwrap_or_else(Attempt::from) {
                Attempt::Committed(number) => return Some(number),
                Attempt::Impossible => return None,
                Attempt::Later(why) => self.tell(format!("{deed:?} has to wait: {why}")),
            }
            sleep(AGAIN).await;
        }
        None
    }

    async fn attempt(&mut self, deed: Deed) -> Result<Attempt, ClientError> {
        let report = plan(&self.client).await?;
        match self.actions(deed, &report) {
            Some(actions) => self.stage_and_commit(actions).await,
            None => Ok(Attempt::Impossible),
        }
    }

    async fn stage_and_commit(&self, actions: Vec<Action>) -> Result<Attempt, ClientError> {
        self.client.change(ChangeRequest::Clear).await?;
        for action in actions {
            self.client.change(ChangeRequest::Stage(action)).await?;
        }
        let PlanReport { version, refusals, running, actions, .. } = plan(&self.client).await?;
        if let Some(number) = running {
            return Ok(Attempt::Later(format!("change {number} runs")));
        }
        if let Some(refused) = refusals.first() {
            return Ok(Attempt::Later(refused.refusal.to_string()));
        }
        match self.client.change(ChangeRequest::Commit { version, force: false }).await? {
            ChangeAnswer::Committed { number, replicas } => {
                let actions: Vec<String> = actions.iter().map(Action::to_string).collect();
                self.tell(format!("change {number} moves {replicas} replicas: {}", actions.join(", ")));
                Ok(Attempt::Committed(number))
            }
            other => panic!("{other:?} does not say what was committed"),
        }
    }

    /// The actions to stage, or `None` if no suitable node exists.
    fn actions(&mut self, deed: Deed, report: &PlanReport) -> Option<Vec<Action>> {
        let (nodes, factor) = (&report.nodes, replication(report));
        let of = |standing| nodes.iter().filter(move |node| node.is_live && node.standing.0 == standing);
        let guests: Vec<&NodePlanReport> = of(Standing::Guest).collect();
        let owners: Vec<&NodePlanReport> = of(Standing::Owner).collect();
        let guest = guests.choose(&mut self.rng);
        let owner = owners.choose(&mut self.rng)?.node;
        Some(match deed {
            Deed::Join => joins(guest?),
            // With no spare owner, a guest must join in the same change.
            Deed::Leave if owners.len() <= factor => [vec![Action::Leave { node: owner }], joins(guest?)].concat(),
            Deed::Leave => vec![Action::Leave { node: owner }],
            Deed::Replace => {
                let by = guest?;
                let mut actions = vec![Action::Replace { node: owner, by: by.node }];
                actions.extend(weighs(by));
                actions
            }
            Deed::SetWeight => {
                let weight = *[WEIGHT / 2, WEIGHT, WEIGHT * 3].choose(&mut self.rng)?;
                vec![Action::Set { node: owner, weight: Some(weight), zone: None }]
            }
            Deed::RaiseReplication | Deed::LowerReplication => {
                let members = nodes.iter().filter(|node| matches!(node.standing.0, Standing::Owner | Standing::Guest));
                let (higher, lower) = (factor + 1..members.count() + 1, REPLICATION_MIN..factor);
                let rises = lower.is_empty() || deed == Deed::RaiseReplication && !higher.is_empty();
                let new = *Vec::from_iter(if rises { higher } else { lower }).choose(&mut self.rng)?;
                let mut actions = vec![Action::Replication(NonZeroU8::new(new as u8)?)];
                let is_combined = self.rng.random_bool(0.5);
                let joining = new.saturating_sub(owners.len()) + usize::from(is_combined);
                actions.extend(guests.iter().copied().take(joining).flat_map(joins));
                actions.extend((is_combined && !rises).then_some(Action::Leave { node: owner }));
                actions
            }
            _ => return None,
        })
    }

    async fn turn_back(&mut self, deeds: &[Deed]) {
        let deed = *deeds.choose(&mut self.rng).expect("some");
        let Some(number) = self.commit(deed).await else { return };
        let pause = self.rng.random_range(0..1500);
        sleep(Duration::from_millis(pause)).await;
        loop {
            match self.client.change(ChangeRequest::TurnBack { number }).await {
                Ok(_) => return self.tell(format!("change {number} is turned back")),
                // The change has already finished.
                Err(ClientError::Tree(TreeFailure::Change(failure))) => {
                    return self.tell(format!("change {number}: {failure}"));
                }
                Err(error) => self.tell(format!("change {number} is not turned back: {error}")),
            }
            sleep(AGAIN).await;
        }
    }

    /// A killed node must be either removed or revived. Otherwise the cluster cannot settle.
    async fn kill_and_remove(&mut self) {
        let Some(victim) = self.victim().await else { return };
        self.desk.doomed.borrow_mut().push(victim.node);
        loop {
            sleep(AGAIN).await;
            let closing = self.desk.closing.get();
            if closing && self.habits.returns {
                break;
            }
            match self.remove(&victim, closing).await.unwrap_or_else(Attempt::from) {
                Attempt::Committed(_) | Attempt::Impossible => break,
                Attempt::Later(why) => self.tell(format!("node {} is not removed: {why}", victim.node)),
            }
        }
        if self.habits.returns {
            let pause = self.rng.random_range(Duration::ZERO..=self.habits.pause_max);
            sleep(pause).await;
            self.desk.revived.borrow_mut().push(victim.node);
        } else {
            self.forget(&victim).await;
        }
    }

    /// Declares a removed node's data permanently lost. Tombstones are kept for as long as it might return.
    async fn forget(&self, victim: &NodePlanReport) {
        while let Err(error) = self.client.change(ChangeRequest::Forget { store: victim.store }).await {
            self.tell(format!("node {} is not forgotten: {error}", victim.node));
            sleep(AGAIN).await;
        }
        self.tell(format!("node {} is forgotten", victim.node));
    }

    /// Waits until no change is running, then picks an owner that the cluster can spare.
    async fn victim(&mut self) -> Option<NodePlanReport> {
        while !self.desk.closing.get() {
            if let Ok(report) = plan(&self.client).await
                && report.running.is_none()
            {
                let is_owner = |node: &&NodePlanReport| node.is_live && node.standing.0 == Standing::Owner;
                let owners: Vec<&NodePlanReport> = report.nodes.iter().filter(is_owner).collect();
                let victim = owners.choose(&mut self.rng).copied().cloned();
                return victim.filter(|_| owners.len() > replication(&report));
            }
            sleep(AGAIN).await;
        }
        None
    }

    async fn remove(&self, victim: &NodePlanReport, closing: bool) -> Result<Attempt, ClientError> {
        let report = plan(&self.client).await?;
        if report.nodes.iter().all(|node| node.store != victim.store) {
            self.tell(format!("node {} is not in the ring any more", victim.node));
            return Ok(Attempt::Impossible);
        }
        if self.habits.is_automatic && !closing {
            return Ok(Attempt::Later("the cluster has not removed it yet".into()));
        }
        let guests = report.nodes.iter().filter(|node| node.is_live && node.standing.0 == Standing::Guest);
        let actions = [Action::Remove { node: victim.node }].into_iter().chain(guests.flat_map(joins));
        self.stage_and_commit(actions.collect()).await
    }
}

/// The operator's settings.
#[derive(Clone, Copy, Debug)]
pub struct OperatorHabits {
    /// The longest pause between two actions.
    pub pause_max: Duration,
    /// Whether killed nodes are revived.
    pub returns: bool,
    /// Whether the operator relies on the cluster to remove dead nodes automatically.
    pub is_automatic: bool,
}

/// The replication factor after the running change, if any.
fn replication(report: &PlanReport) -> usize {
    let replicas: u32 = report.nodes.iter().map(|node| node.owned.0).sum();
    REPLICATION_MIN.max(replicas.div_ceil(report.partitions) as usize)
}

/// Makes a guest an owner. Also sets its weight, which is zero if it has never been an owner.
pub fn joins(guest: &NodePlanReport) -> Vec<Action> {
    [Action::Join { node: guest.node }].into_iter().chain(weighs(guest)).collect()
}

fn weighs(guest: &NodePlanReport) -> Option<Action> {
    Some(Action::Set { node: guest.node, weight: Some(WEIGHT), zone: None })
}
