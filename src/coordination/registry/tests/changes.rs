//! Rebalances from staging to completion, with nodes that acknowledge and copy instantly on request.

use std::collections::BTreeSet;

use kv_core::id::Partition;
use kv_core::ring::change::{Action, Hold, Marks, Origin, Refusal, Waits, arrivals};
use kv_core::ring::{Motion, Slice, StandIn};
use kv_wire::change::ChangeFailure;

use super::change::{
    ChangeRecord, Driven, Settings, advance_once, clear, commit, down_report, forget, leaving, plan_report, progress,
    report_arrived, report_drained, report_emptied, report_unsynced, set_auto_remove_after, stage, turn_back,
};
use super::*;

fn n(node: u32) -> NodeId {
    NodeId(node)
}

fn store(of: u128) -> StoreId {
    StoreId(of)
}

/// A cluster whose nodes act only when the test tells them to.
struct Nodes {
    service: Local,
    sessions: BTreeMap<NodeId, Box<dyn Session>>,
    admitted: BTreeMap<NodeId, Admitted>,
    now_ms: u64,
    /// Stores that hold hints and never hand them off.
    keeping: BTreeSet<StoreId>,
}

impl Nodes {
    /// Nodes 1 to 3 hold all partitions; higher ones are guests.
    async fn new(count: u32) -> Nodes {
        Nodes::of(founded().await.0, count).await
    }

    async fn of(service: Local, count: u32) -> Nodes {
        let (sessions, admitted, keeping) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        let mut nodes = Nodes { service, sessions, admitted, now_ms: 1_000_000, keeping };
        for node in 1..=count {
            nodes.start(fresh(node, 0x100 + u128::from(node))).await.unwrap();
        }
        nodes
    }

    async fn start(&mut self, joiner: Joiner) -> Result<StoreId, Error> {
        let session = open(&self.service).await;
        let admitted = register(&*session, &joiner, self.now_ms).await?;
        let (node, store) = (admitted.node, admitted.store);
        self.sessions.insert(node, session);
        self.admitted.insert(node, admitted);
        Ok(store)
    }

    async fn kill(&mut self, node: u32) {
        self.sessions.remove(&n(node)).expect("it lives").close().await.unwrap();
    }

    /// Restarts an earlier store.
    async fn restart(&mut self, node: u32, number: u64) -> Result<StoreId, Error> {
        let joiner = again(&self.admitted[&n(node)], number, number);
        self.start(joiner).await
    }

    fn any(&self) -> &dyn Session {
        &**self.sessions.values().next().expect("a node")
    }

    async fn view(&self) -> View {
        self.any().sync().await.unwrap();
        read(self.any()).await.unwrap()
    }

    async fn drive(&self) -> Driven {
        let (node, session) = self.sessions.iter().next().expect("a node");
        advance_once(&**session, &Settings { node: *node, window: 4 }, self.now_ms).await.unwrap()
    }

    /// Every live node acknowledges the ring.
    async fn acknowledge(&self) {
        let epoch = self.view().await.ring.epoch;
        for (node, session) in &self.sessions {
            assert!(acknowledge(&**session, *node, epoch).await.unwrap());
        }
    }

    /// Every live node reports its due copies and drains.
    async fn work(&self) {
        self.acknowledge().await;
        let view = self.view().await;
        for live in view.live.values() {
            let (mut arrived, mut drained) = (Marks::new(), Marks::new());
            for (p, slice) in view.ring.named_slices().iter().enumerate() {
                let partition = Partition(p as u16);
                let is_pending = matches!(slice.motion, Some(Motion::Pending(_)));
                if is_pending && arrivals(slice).any(|(_, store, _)| store == live.store) {
                    arrived.insert(partition, slice.since);
                }
                if slice.draining.contains(&live.store) {
                    drained.insert(partition, slice.since);
                }
            }
            report_arrived(self.any(), live.store, &arrived).await.unwrap();
            report_drained(self.any(), live.store, &drained).await.unwrap();
        }
        for (store, change) in leaving(&view).into_iter().filter(|(store, _)| !self.keeping.contains(store)) {
            report_emptied(self.any(), store, change).await.unwrap();
        }
    }

    /// Drives until nothing changes, and returns the result.
    async fn settle(&self) -> View {
        for _ in 0..500 {
            if self.drive().await == Driven::Nothing {
                self.work().await;
                if self.drive().await == Driven::Nothing {
                    return self.view().await;
                }
            }
        }
        panic!("it never ends: {:?}", progress(&self.view().await));
    }

    async fn commit(&self, actions: &[Action]) -> Result<ChangeRecord, Error> {
        let mut version = 0;
        for action in actions {
            version = stage(self.any(), action.clone()).await?.version;
        }
        commit(self.any(), version, true, n(1), &[], self.now_ms).await
    }
}

/// The number of partitions per store.
fn owned(view: &View) -> BTreeMap<u128, usize> {
    let mut owned = BTreeMap::new();
    let slices = view.ring.named_slices();
    slices.iter().flat_map(|slice| &slice.owners).for_each(|store| *owned.entry(store.0).or_default() += 1);
    owned
}

fn are_at_rest(view: &View) -> bool {
    view.ring.named_slices().iter().all(|slice| slice.motion.is_none() && slice.draining.is_empty())
}

fn standing(view: &View, of: u128) -> Option<Standing> {
    view.ring.members.iter().find(|member| member.store == store(of)).map(|member| member.standing)
}

fn failure(result: Result<ChangeRecord, Error>) -> ChangeFailure {
    match result {
        Err(Error::Change(failure)) => failure,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn the_most_partitions_that_a_cluster_may_have_can_all_move() {
    let service = Local::new();
    let session = open(&service).await;
    let create = async |partitions| found(&*session, &Founding { partitions, ..founding(7) }, 1, &mut counted()).await;
    assert!(create(1 << 15).await.unwrap_err().to_string().contains("at most 16384"));
    create(1 << 14).await.unwrap();
    let nodes = Nodes::of(service, 4).await;
    assert_eq!(nodes.commit(&[Action::Replace { node: n(3), by: n(4) }]).await.unwrap().moves().len(), 1 << 14);
    while nodes.view().await.change.unwrap().is_running() {
        nodes.work().await;
        advance_once(nodes.any(), &Settings { node: n(1), window: 4096 }, nodes.now_ms).await.unwrap();
    }
    assert!(check_partitions(1 << 14, 3, 99).is_ok() && check_partitions(1 << 13, 3, 999).is_ok());
}

#[tokio::test]
async fn a_guest_joins() {
    let nodes = Nodes::new(4).await;
    let staged = stage(nodes.any(), Action::Join { node: n(4) }).await.unwrap();
    assert_eq!((staged.version, staged.actions.len()), (1, 1));
    let plan = plan_report(&nodes.view().await);
    assert_eq!((plan.refusals.len(), plan.version, plan.replicas), (0, 1, 12));
    let joins = plan.nodes.iter().find(|node| node.node == n(4)).unwrap();
    assert_eq!((joins.owned, joins.arriving.len(), joins.standing), ((0, 12), 12, (Standing::Guest, Standing::Owner)));

    let change = commit(nodes.any(), 1, false, n(2), &[], 5).await.unwrap();
    assert_eq!((change.number, change.origin, change.through), (1, Origin::Operator, n(2)));
    assert!(nodes.view().await.staged.record.actions.is_empty());
    let view = nodes.settle().await;
    assert!(are_at_rest(&view));
    assert_eq!(owned(&view), [(1, 12), (2, 12), (3, 12), (0x104, 12)].into());
    assert_eq!(standing(&view, 0x104), Some(Standing::Owner));
    assert!(!view.change.as_ref().unwrap().is_running() && view.transfers.is_empty());
    let done = progress(&view).unwrap();
    assert_eq!((done.phases.done, done.stores[3].arrived), (done.phases.done.max(1), (12, 12)));
}

#[tokio::test]
async fn nothing_moves_before_it_is_acknowledged_copied_and_acknowledged_again() {
    let nodes = Nodes::new(4).await;
    nodes.commit(&[Action::Join { node: n(4) }]).await.unwrap();
    while nodes.drive().await == Driven::Wrote {}
    let pending = |view: &View| -> Vec<Slice> {
        view.ring.named_slices().into_iter().filter(|slice| slice.motion.is_some()).collect()
    };
    let view = nodes.view().await;
    assert_eq!(pending(&view).len(), 4, "the window");
    let report = progress(&view).unwrap();
    assert_eq!((report.phases.pending, report.waiting.len()), (4, 4));
    let of = vec![store(1), store(2), store(3), store(0x104)];
    assert_eq!(report.waiting[0].waits, Waits::Acknowledgement { of, since: view.ring.epoch });
    nodes.acknowledge().await;
    assert_eq!(nodes.drive().await, Driven::Nothing);
    let waits = progress(&nodes.view().await).unwrap().waiting;
    assert_eq!(waits[0].waits, Waits::Transfer { to: vec![(store(0x104), true)] });
    nodes.work().await;
    assert_eq!(nodes.drive().await, Driven::Wrote);
    let view = nodes.view().await;
    assert_eq!(progress(&view).unwrap().phases.switched, 4);
    assert!(pending(&view).len() > 4, "others follow in the same ring");
    let epoch = view.ring.epoch;
    assert_eq!(nodes.drive().await, Driven::Nothing);
    nodes.acknowledge().await;
    assert_eq!(nodes.drive().await, Driven::Wrote);
    let retired = nodes.view().await.ring.named_slices().iter().filter(|slice| !slice.draining.is_empty()).count();
    assert_eq!((retired, nodes.view().await.ring.epoch.counter), (4, epoch.counter + 1));
}

#[tokio::test]
async fn of_two_operators_one_wins() {
    let nodes = Nodes::new(5).await;
    let (one, other) = (&*nodes.sessions[&n(1)], &*nodes.sessions[&n(2)]);
    let first = stage(one, Action::Join { node: n(4) }).await.unwrap();
    let second = stage(other, Action::Join { node: n(5) }).await.unwrap();
    let looked_at_less = failure(commit(one, first.version, false, n(1), &[], 1).await);
    assert_eq!(looked_at_less, ChangeFailure::PlanChanged { expected: first.version, found: second.version });
    let both = tokio::join!(
        commit(one, second.version, false, n(1), &[], 1),
        commit(other, second.version, false, n(2), &[], 1),
    );
    let (winner, loser) = match both {
        (Ok(winner), loser) => (winner, failure(loser)),
        (loser, winner) => (winner.unwrap(), failure(loser)),
    };
    let told = ChangeFailure::Running { number: 1, origin: Origin::Operator, through: winner.through };
    assert_eq!(loser, told);
    // Staging is still allowed, but committing is not.
    let third = stage(one, Action::Leave { node: n(1) }).await.unwrap();
    assert_eq!(failure(commit(one, third.version, true, n(1), &[], 1).await), told);
    assert_eq!(clear(one).await.unwrap().actions, []);
    let empty = nodes.settle().await.staged.version;
    assert_eq!(failure(commit(one, empty, true, n(1), &[], 1).await), ChangeFailure::Refused(vec![Refusal::Nothing]));
}

#[tokio::test]
async fn some_refusals_can_be_forced() {
    let nodes = Nodes::new(3).await;
    let version = stage(nodes.any(), Action::Leave { node: n(3) }).await.unwrap().version;
    let refused = failure(commit(nodes.any(), version, false, n(1), &[], 1).await);
    let fewer = Refusal::FewerOwners { before: 3, after: 2, replication: 3 };
    assert!(matches!(&refused, ChangeFailure::Refused(refusals) if refusals.contains(&fewer)), "{refused:?}");
    commit(nodes.any(), version, true, n(1), &[], 1).await.unwrap();
    assert_eq!(owned(&nodes.settle().await), [(1, 16), (2, 16)].into());
}

#[tokio::test]
async fn rollback_leaves_no_trace() {
    let nodes = Nodes::new(5).await;
    let before = nodes.view().await.ring;
    nodes.commit(&[Action::Join { node: n(4) }, Action::Replace { node: n(2), by: n(5) }]).await.unwrap();
    for _ in 0..3 {
        nodes.drive().await;
        nodes.work().await;
    }
    let view = nodes.view().await;
    assert!(owned(&view).contains_key(&0x104) && !are_at_rest(&view));
    assert_eq!(failure(turn_back(nodes.any(), 2).await), ChangeFailure::NoChange { number: 2 });
    turn_back(nodes.any(), 1).await.unwrap();
    turn_back(nodes.any(), 1).await.unwrap();
    let view = nodes.settle().await;
    let owners = |ring: &RingRecord| ring.named_slices().into_iter().map(|slice| slice.owners).collect::<Vec<_>>();
    assert_eq!(owners(&view.ring), owners(&before));
    assert_eq!(view.ring.members, before.members);
    assert!(are_at_rest(&view) && view.ring.epoch > before.epoch);
    assert_eq!(failure(turn_back(nodes.any(), 1).await), ChangeFailure::NoChange { number: 1 });
}

#[tokio::test]
async fn a_node_leaves_and_is_a_guest_when_it_returns() {
    let mut nodes = Nodes::new(4).await;
    let far = Action::Set { node: n(4), weight: Some(50), zone: Some("far".into()) };
    nodes.commit(&[Action::Join { node: n(4) }, far]).await.unwrap();
    assert_eq!(owned(&nodes.settle().await)[&0x104], 16, "alone in its zone it has some of everything");
    nodes.commit(&[Action::Leave { node: n(4) }]).await.unwrap();
    let view = nodes.settle().await;
    assert_eq!(owned(&view), [(1, 16), (2, 16), (3, 16)].into());
    assert_eq!((standing(&view, 0x104), view.stores[&store(0x104)].state), (None, StoreState::Left));
    assert!(view.roster().members.contains_key(&store(0x104)), "it may have to hear of things");
    let start = nodes.admitted[&n(4)].clone();
    let same = judge(view.stores.get(&store(0x104)), Start { store: start.store, number: 1, nonce: 100 });
    assert_eq!(same, Err(Verdict::Left { store: store(0x104), node: n(4) }));

    nodes.kill(4).await;
    assert_eq!(nodes.restart(4, 2).await, Ok(store(0x104)));
    let view = nodes.view().await;
    let member = view.present(n(4)).unwrap();
    assert_eq!((member.standing, member.zone.as_str(), member.weight), (Standing::Guest, "far", 50));
    assert_eq!(view.stores[&store(0x104)].was, None);
}

#[tokio::test]
async fn a_node_leaves_when_it_holds_nothing() {
    let mut nodes = Nodes::new(5).await;
    nodes.commit(&[Action::Join { node: n(4) }]).await.unwrap();
    nodes.settle().await;
    nodes.keeping = [4, 5].map(|node| store(0x100 + node)).into();
    // Node 5 has no partitions but still holds data.
    nodes.commit(&[Action::Leave { node: n(4) }, Action::Leave { node: n(5) }]).await.unwrap();
    let stands_in = |view: &View, of| view.membership().ring().unwrap().stands_in(store(of));
    while nodes.drive().await == Driven::Wrote {}
    let view = nodes.view().await;
    assert_eq!((stands_in(&view, 0x104), stands_in(&view, 0x105)), (StandIn::Last, StandIn::Never));
    let view = nodes.settle().await;
    assert!(are_at_rest(&view) && view.running().is_some(), "their disks must not be thrown away yet");
    assert_eq!((stands_in(&view, 0x104), stands_in(&view, 1)), (StandIn::Never, StandIn::InTurn));
    assert_eq!(progress(&view).unwrap().leaving, [store(0x104), store(0x105)]);
    nodes.keeping.clear();
    let view = nodes.settle().await;
    assert!(view.running().is_none() && view.transfers.is_empty());
    assert_eq!(view.stores[&store(0x104)].state, StoreState::Left);

    // Its earlier report does not count when it leaves again.
    nodes.kill(4).await;
    nodes.restart(4, 2).await.unwrap();
    report_emptied(nodes.any(), store(0x104), 2).await.unwrap();
    nodes.keeping = [store(0x104)].into();
    nodes.commit(&[Action::Leave { node: n(4) }]).await.unwrap();
    assert_eq!(progress(&nodes.settle().await).unwrap().leaving, [store(0x104)]);
    // The store is lost, so it can never report being empty.
    nodes.kill(4).await;
    nodes.commit(&[Action::Remove { node: n(4) }]).await.unwrap();
    let view = nodes.settle().await;
    assert_eq!((view.running(), view.stores[&store(0x104)].state), (None, StoreState::Removed));
}

#[tokio::test]
async fn a_node_that_is_down_for_long_is_removed_alone() {
    let mut nodes = Nodes::new(5).await;
    nodes.commit(&[Action::Join { node: n(4) }, Action::Join { node: n(5) }]).await.unwrap();
    nodes.settle().await;
    nodes.kill(5).await;
    nodes.settle().await;
    let held = |view: &View, now_ms| down_report(view, now_ms).into_iter().map(|down| down.hold).collect::<Vec<_>>();
    let view = nodes.view().await;
    assert_eq!(view.stores[&store(0x105)].down_since_ms, Some(nodes.now_ms));
    assert_eq!(held(&view, nodes.now_ms + 59_000), [Some(Hold::NotYet { left_ms: 1000 })]);
    // With a second node down, neither is removed.
    nodes.kill(4).await;
    nodes.now_ms += 60_000;
    let view = nodes.settle().await;
    let others = |node: u32| Some(Hold::OthersDown { nodes: vec![n(node)] });
    assert_eq!(held(&view, nodes.now_ms + 60_000), [others(5), others(4)]);
    nodes.restart(4, 2).await.unwrap();
    report_unsynced(nodes.any(), store(1), &(0..16).map(Partition).collect()).await.unwrap();
    let view = nodes.settle().await;
    assert_eq!(held(&view, nodes.now_ms), [Some(Hold::NotInSync { nodes: vec![n(1)] })]);
    assert_eq!(view.stores[&store(0x104)].down_since_ms, None);
    report_unsynced(nodes.any(), store(1), &Default::default()).await.unwrap();
    set_auto_remove_after(nodes.any(), None).await.unwrap();
    assert_eq!(nodes.drive().await, Driven::Nothing);
    set_auto_remove_after(nodes.any(), Some(60_000)).await.unwrap();

    let view = nodes.settle().await;
    let change = view.change.as_ref().unwrap();
    assert_eq!((change.number, change.origin, change.is_running()), (2, Origin::Automatic, false));
    assert_eq!(owned(&view), [(1, 12), (2, 12), (3, 12), (0x104, 12)].into());
    assert_eq!(view.cluster.voters, [n(1), n(2), n(3)]);
    assert_eq!((standing(&view, 0x105), view.stores[&store(0x105)].state), (None, StoreState::Removed));

    // The node returns as a guest, and may hand off data that only it has.
    nodes.restart(5, 2).await.unwrap();
    assert_eq!(standing(&nodes.settle().await, 0x105), Some(Standing::Guest));
    let alive = forget(nodes.any(), store(0x105), &[], 1).await;
    assert!(matches!(alive, Err(Error::Invalid { .. })), "{alive:?}");
    nodes.kill(5).await;
    assert_eq!(forget(nodes.any(), store(0x105), &[], 1).await, Ok(n(5)));
    assert_eq!(standing(&nodes.view().await, 0x105), None);
    let verdict = Verdict::Forgotten { store: store(0x105) };
    assert_eq!(nodes.restart(5, 3).await, Err(verdict.into()));
    assert!(matches!(forget(nodes.any(), store(1), &[], 1).await, Err(Error::Invalid { .. })), "it owns partitions");
}

#[tokio::test]
async fn a_removed_node_that_was_alive_is_a_guest_at_once() {
    let nodes = Nodes::new(4).await;
    nodes.commit(&[Action::Join { node: n(4) }]).await.unwrap();
    nodes.settle().await;
    nodes.commit(&[Action::Remove { node: n(4) }]).await.unwrap();
    let view = nodes.settle().await;
    assert_eq!(standing(&view, 0x104), None);
    let joiner =
        Joiner { start: Start { number: 1, nonce: 100, store: store(0x104) }, ..again(&nodes.admitted[&n(4)], 1, 100) };
    register(&*nodes.sessions[&n(4)], &joiner, 9).await.unwrap();
    assert_eq!(standing(&nodes.view().await, 0x104), Some(Standing::Guest));
}

#[tokio::test]
async fn removed_store_is_lost_once_its_node_has_a_new_one() {
    let mut nodes = Nodes::new(4).await;
    nodes.kill(4).await;
    nodes.commit(&[Action::Remove { node: n(4) }]).await.unwrap();
    assert_eq!(nodes.settle().await.stores[&store(0x104)].state, StoreState::Removed);
    let old = nodes.admitted[&n(4)].clone();

    assert_eq!(nodes.start(fresh(4, 0x204)).await, Ok(store(0x204)));
    let view = nodes.view().await;
    assert_eq!(view.stores[&store(0x104)].state, StoreState::Replaced);
    assert_eq!(view.present(n(4)).map(|member| (member.store, member.standing)), Some((store(0x204), Standing::Guest)));
    let verdict = Verdict::Replaced { store: store(0x104), node: n(4), by: store(0x204) };
    assert_eq!(nodes.start(again(&old, 2, 2)).await, Err(verdict.into()));
}

#[tokio::test]
async fn an_even_number_of_voters_becomes_odd() {
    let mut nodes = Nodes::new(4).await;
    let adjusted = async |nodes: &Nodes, voters: &[u32]| {
        let mut view = nodes.view().await;
        view.cluster.voters = voters.iter().copied().map(n).collect();
        adjusted_voters(&view, false).map(|voters| Vec::from_iter(voters.iter().map(|node| node.0)))
    };
    assert_eq!(adjusted(&nodes, &[1, 2, 3]).await, None);
    assert_eq!(adjusted(&nodes, &[1, 3, 5]).await, Some(vec![1, 2, 3]), "node 5 has left");
    assert_eq!(adjusted(&nodes, &[1, 2, 3, 4, 5]).await, Some(vec![1, 2, 3]));
    nodes.kill(2).await;
    assert_eq!(adjusted(&nodes, &[1, 2, 3, 4, 5]).await, Some(vec![1, 3, 4]));
    assert_eq!(adjusted(&nodes, &[1, 3, 5]).await, None, "node 2 may return");
}

#[tokio::test]
async fn leaving_voter_is_replaced() {
    let nodes = Nodes::new(4).await;
    nodes.commit(&[Action::Replace { node: n(2), by: n(4) }]).await.unwrap();
    let view = nodes.settle().await;
    assert_eq!(view.cluster.voters, [n(1), n(4), n(3)]);
    assert_eq!(owned(&view), [(1, 16), (3, 16), (0x104, 16)].into());
}

#[tokio::test]
async fn a_wiped_node_gets_its_places_back_without_an_operator() {
    let mut nodes = Nodes::new(3).await;
    nodes.kill(2).await;
    assert_eq!(nodes.drive().await, Driven::Wrote);
    assert_eq!(nodes.start(fresh(2, 0x202)).await, Ok(store(0x202)));
    assert_eq!(nodes.drive().await, Driven::Wrote);
    let change = nodes.view().await.change.unwrap();
    assert_eq!(
        (change.origin, &change.actions[..]),
        (Origin::Automatic, &[Action::Replace { node: n(2), by: n(2) }][..])
    );
    // Wiped again during the copy.
    nodes.drive().await;
    assert_eq!(standing(&nodes.view().await, 0x202), Some(Standing::Owner));
    nodes.kill(2).await;
    assert_eq!(nodes.start(fresh(2, 0x302)).await, Ok(store(0x302)));
    let view = nodes.settle().await;
    assert_eq!(owned(&view), [(1, 16), (3, 16), (0x302, 16)].into());
    let members: Vec<u128> = view.ring.members.iter().map(|member| member.store.0).collect();
    assert_eq!((members, are_at_rest(&view)), (vec![1, 3, 0x302], true));
    assert_eq!(view.stores[&store(2)].state, StoreState::Replaced);
}

#[tokio::test]
async fn a_change_goes_on_without_a_node_that_died_in_it() {
    let mut nodes = Nodes::new(6).await;
    let joins: Vec<Action> = (4..7).map(|node| Action::Join { node: n(node) }).collect();
    nodes.commit(&joins).await.unwrap();
    nodes.drive().await;
    nodes.work().await;
    nodes.kill(6).await;
    let stuck = nodes.settle().await;
    assert!(stuck.running().is_some(), "node 6 is waited for");
    let waits = progress(&stuck).unwrap().waiting;
    assert!(
        waits.iter().any(|report| report.waits == Waits::Transfer { to: vec![(store(0x106), false)] }),
        "{waits:?}"
    );
    let live = nodes.commit(&[Action::Remove { node: n(5) }]).await;
    assert!(matches!(failure(live), ChangeFailure::Running { number: 1, .. }));
    clear(nodes.any()).await.unwrap();
    let amended = nodes.commit(&[Action::Remove { node: n(6) }]).await.unwrap();
    assert_eq!((amended.number, amended.actions.len()), (1, 4));
    let view = nodes.settle().await;
    assert!(view.running().is_none() && are_at_rest(&view), "{:?}", progress(&view));
    assert_eq!(standing(&view, 0x106), None);
    let owned = owned(&view);
    assert!(owned.len() == 5 && owned.values().sum::<usize>() == 48, "{owned:?}");
}

#[tokio::test]
async fn rollback_skips_a_removed_node() {
    let mut nodes = Nodes::new(5).await;
    nodes.commit(&[Action::Join { node: n(4) }]).await.unwrap();
    nodes.settle().await;
    nodes.commit(&[Action::Join { node: n(5) }]).await.unwrap();
    for _ in 0..2 {
        nodes.drive().await;
        nodes.work().await;
    }
    nodes.kill(4).await;
    turn_back(nodes.any(), 2).await.unwrap();
    nodes.settle().await;
    nodes.commit(&[Action::Remove { node: n(4) }]).await.unwrap();
    let view = nodes.settle().await;
    assert!(view.running().is_none() && are_at_rest(&view), "{:?}", progress(&view));
    assert_eq!(owned(&view), [(1, 16), (2, 16), (3, 16)].into());
    assert_eq!((standing(&view, 0x104), standing(&view, 0x105)), (None, Some(Standing::Guest)));
}

#[test]
fn the_largest_ring_in_motion_can_be_kept() {
    let member = |i: u32| RingMember {
        store: store(u128::MAX - u128::from(i)),
        node: n(i),
        address: format!("node{i}.example.org:8000"),
        zone: "zone-a".into(),
        weight: 100,
        standing: Standing::Owner,
        rest: Rest::new(),
    };
    let slice: Slice<u16> = "997,998,999>997,998,996-995@1.1000000".parse().unwrap();
    let epoch = slice.since;
    let ring = RingRecord {
        epoch,
        members: (0..1000).map(member).collect(),
        slices: vec![slice; 1 << 14],
        buckets: Default::default(),
        rest: Rest::new(),
    };
    let bytes = serde_json::to_vec(&ring).unwrap().len() as u64;
    assert!(bytes < crate::tree::Limits::default().write_bytes_max, "{bytes} bytes");
}

fn factor(factor: u8) -> Action {
    Action::Replication(factor.try_into().unwrap())
}

/// The stored replication factor, and the lengths of the lists of primaries.
fn factors(view: &View) -> (u8, BTreeSet<usize>) {
    (view.cluster.replication, view.ring.slices.iter().map(|slice| slice.owners.len()).collect())
}

fn joins_in(zone: &str, nodes: &[u32]) -> Vec<Action> {
    let join = |node| [Action::Join { node }, Action::Set { node, weight: None, zone: Some(zone.into()) }];
    nodes.iter().copied().map(n).flat_map(join).collect()
}

#[tokio::test]
async fn the_replication_factor_changes_and_is_rolled_back() {
    let nodes = Nodes::new(6).await;
    let grow = [joins_in("b", &[4, 5, 6]), vec![factor(6)]].concat();
    for (actions, from, to) in [(grow, 3, 6), (vec![factor(4)], 6, 4)] {
        let number = nodes.commit(&actions).await.unwrap().number;
        nodes.drive().await;
        nodes.acknowledge().await;
        assert_eq!(nodes.drive().await, Driven::Nothing, "either direction needs transfers");
        nodes.work().await;
        nodes.drive().await;
        assert_eq!(factors(&nodes.view().await), (u8::min(from, to), [from.into(), to.into()].into()));
        turn_back(nodes.any(), number).await.unwrap();
        assert_eq!(factors(&nodes.settle().await), (from, [from.into()].into()));
        nodes.commit(&actions).await.unwrap();
        assert_eq!(factors(&nodes.settle().await), (to, [to.into()].into()));
    }
}

#[tokio::test]
async fn a_replication_factor_must_suit_the_nodes_and_buckets() {
    let nodes = Nodes::new(4).await;
    let too_few = Refusal::FewerOwners { before: 4, after: 3, replication: 4 };
    assert_eq!(failure(nodes.commit(&[factor(4)]).await), ChangeFailure::Refused(vec![too_few]));
    assert_eq!(failure(nodes.commit(&[factor(3)]).await), ChangeFailure::Refused(vec![Refusal::Nothing]));
    let set = async |property, value| {
        let mut changes = kv_core::bucket::PropertyChanges::default();
        changes.add(property, value).unwrap();
        update_bucket(nodes.any(), "b", &changes).await
    };
    for (property, value, refused) in [("w", "3", 2), ("w", "2", 4), ("n", "3", 2)] {
        set(property, value).await.unwrap();
        let error = stage(nodes.any(), factor(refused)).await.unwrap_err();
        assert!(error.to_string().contains("bucket 'b' has"), "{error}");
    }
    nodes.commit(&[Action::Join { node: n(4) }, factor(4)]).await.unwrap();
    nodes.drive().await;
    assert!(set("n", "default").await.unwrap_err().to_string().contains("cannot be raised"));
}

#[tokio::test]
async fn a_zone_outage_removes_no_node() {
    // With one replica in each zone, the nodes of a zone share no partition.
    let mut nodes = Nodes::new(7).await;
    nodes.commit(&[joins_in("b", &[4]), joins_in("c", &[5, 6, 7])].concat()).await.unwrap();
    nodes.settle().await;
    for node in 5..=7 {
        nodes.kill(node).await;
    }
    nodes.settle().await;
    for node in [5, 6] {
        nodes.now_ms += 600_000;
        assert_eq!(nodes.settle().await.change.unwrap().number, 1);
        nodes.restart(node, 2).await.unwrap();
        assert_eq!(nodes.settle().await.change.unwrap().number, 1);
    }
    assert_eq!(down_report(&nodes.view().await, nodes.now_ms)[0].hold, Some(Hold::NotYet { left_ms: 60_000 }));
    nodes.now_ms += 60_000;
    assert_eq!(nodes.settle().await.change.unwrap().actions, [Action::Remove { node: n(7) }]);
}
