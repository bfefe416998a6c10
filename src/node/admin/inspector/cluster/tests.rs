//! Tests of the cluster status report, with four nodes and three primaries per partition.

use std::collections::BTreeMap;

use kv_coordination::Membership;
use kv_coordination::api::{Service, Session};
use kv_coordination::local::Local;
use kv_coordination::registry::change::{self, Settings};
use kv_coordination::registry::{self, Founding, Joiner};
use kv_coordination::status::SharedStatus;
use kv_core::bucket::Buckets;
use kv_core::id::{ClusterId, Epoch, Start};
use kv_core::ring::Ring;
use kv_core::ring::change::{Action, Hold};
use kv_wire::change::DownReport;
use kv_wire::report::{ParticipantReport, SessionReport, SessionState};

use super::*;
use crate::admin::gateway::Gateway;
use crate::fixture::{self, address, founding, member};

const NODES: u32 = 4;
const ASKED: NodeId = NodeId(1);

fn store(node: u32) -> StoreId {
    StoreId(node.into())
}

fn view(epoch: u64) -> RingView {
    let members = (1..=NODES).map(|node| Member { zone: String::new(), ..member(node.into()) });
    let epoch = Epoch { generation: 0, counter: epoch };
    RingView::new(Ring::new(epoch, 64, 3, members.collect()).unwrap(), Buckets::default())
}

/// The link states of a node that reaches every peer except `down`.
fn peers(down: &[u32]) -> Vec<PeerReport> {
    let peer = |node: u32| PeerReport {
        node: NodeId(node),
        address: address(node),
        up: !down.contains(&node),
        last_heard_ms: None,
        latency_us: None,
        in_flight: 0,
        trouble: down.contains(&node).then(|| "refused".into()),
    };
    (2..=NODES).map(peer).collect()
}

fn nookeeper(voters: &[u32], leader: Option<u32>, sessions: Vec<SessionReport>) -> ServiceReport {
    let participant =
        |node: &u32| ParticipantReport { store: store(*node), node: NodeId(*node), address: address(*node) };
    ServiceReport::Nookeeper(NookeeperReport {
        leader: leader.map(NodeId),
        voters: voters.iter().map(participant).collect(),
        sessions,
        ..NookeeperReport::default()
    })
}

fn connected(connected: bool) -> Option<SessionState> {
    Some(SessionState { session: 1, timeout_ms: 10_000, connected })
}

/// The finding for a lease of [`LEASE`] without a session.
const LEASE_ENDS: Finding = Finding::LeaseEnds { in_ms: 9_000 };
const LEASE: Duration = Duration::from_secs(9);

fn report(down: &[u32], knowledge: Knowledge) -> ClusterReport {
    report_with_lease(down, knowledge, LEASE)
}

fn report_with_lease(down: &[u32], knowledge: Knowledge, lease: Duration) -> ClusterReport {
    Facts { lease, ..facts(&view(1), peers(down), knowledge) }.report()
}

fn facts(view: &RingView, peers: Vec<PeerReport>, knowledge: Knowledge) -> Facts<'_> {
    Facts { cluster: "test", asked: ASKED, view, peers, lease: LEASE, wall_ms: 60_000, clock: None, knowledge }
}

/// A coordination service with a cluster and some live sessions.
struct TestCluster {
    gateway: std::sync::Arc<Gateway>,
    sessions: BTreeMap<u32, Box<dyn Session>>,
}

impl TestCluster {
    async fn with(live: &[u32]) -> TestCluster {
        let service = Local::new();
        let founding = Founding { partitions: 64, ..founding(ClusterId(1), NODES) };
        let gateway = Gateway::new(ASKED, Default::default(), SharedStatus::default(), || 0);
        let own = service.open(Duration::from_secs(10)).await.unwrap();
        registry::found(&*own, &founding, 0, &mut StoreId::default).await.unwrap();
        gateway.shared_session().store(Some(std::sync::Arc::new(own)));
        let mut sessions = BTreeMap::new();
        for node in live {
            let session = service.open(Duration::from_secs(10)).await.unwrap();
            registry::register(&*session, &joiner(*node, 1, 5), 0).await.unwrap();
            sessions.insert(*node, session);
        }
        TestCluster { gateway, sessions }
    }

    async fn knowledge(&self) -> Knowledge {
        self.gateway.knowledge().await
    }
}

fn joiner(node: u32, number: u64, nonce: u64) -> Joiner {
    let start = Start { store: store(node), number, nonce };
    Joiner { cluster: Some(ClusterId(1)), start, ..fixture::joiner(node) }
}

#[test]
fn without_a_service_the_ring_is_shown() {
    let report = report(&[], Knowledge::default());
    assert_eq!(report.findings, [LEASE_ENDS]);
    assert_eq!(report.under_replicated, UnderReplicated::default());
    assert_eq!(report.members.iter().map(|member| member.partitions).sum::<u32>(), 3 * 64);
    assert!(report.members.iter().all(|member| member.up && member.liveness == Liveness::Unknown));
}

#[test]
fn under_replicated_partitions_are_reported() {
    let down = report(&[3], Knowledge::default());
    let owned = down.members[2].partitions;
    assert_eq!(down.findings, [LEASE_ENDS, Finding::NodeDown { node: NodeId(3), partitions: owned }]);
    let gap = Gap { node: NodeId(3), store: store(3), partitions: owned };
    assert_eq!(down.under_replicated, UnderReplicated { partitions: owned, without_owner: 0, gaps: vec![gap] });

    // Each partition has three of the four nodes as primaries, so with three down some have none.
    let lost = report(&[2, 3, 4], Knowledge::default());
    let own = lost.members[0].partitions;
    assert_eq!((lost.under_replicated.partitions, lost.under_replicated.without_owner), (64, 64 - own));
    assert_eq!(lost.findings[0], Finding::NoOwner { partitions: 64 - own });
}

#[test]
fn an_expiring_lease_is_reported_in_advance() {
    let knowledge = |is| Knowledge { session: connected(is), ..Knowledge::default() };
    let lease = |left, is| report_with_lease(&[], knowledge(is), Duration::from_millis(left)).findings;
    assert_eq!(lease(900, true), []);
    assert_eq!(lease(900, false), [Finding::LeaseEnds { in_ms: 900 }]);
    assert_eq!(lease(0, true), [Finding::LeaseOver]);
}

#[test]
fn only_reachable_voters_are_counted() {
    let findings = |down: &[u32], leader| {
        let service = Some(nookeeper(&[1, 2, 3], leader, vec![]));
        let all = report(down, Knowledge { service, session: connected(true), registry: None }).findings;
        all.into_iter().filter(|finding| !matches!(finding, Finding::NodeDown { .. })).collect::<Vec<_>>()
    };
    assert_eq!(findings(&[], Some(1)), []);
    assert_eq!(findings(&[4], Some(1)), []);
    assert_eq!(findings(&[2], Some(1)), [Finding::NoVoterToSpare { reached: 2, needed: 2 }]);
    assert!(findings(&[2, 3], None).contains(&Finding::NoLeader { reached: 1, needed: 2 }));
}

#[test]
fn a_service_without_a_session_is_a_finding() {
    let service = || Some(nookeeper(&[1], Some(1), vec![]));
    for session in [None, connected(false)] {
        assert_eq!(
            report(&[], Knowledge { service: service(), session, registry: None }).findings,
            [LEASE_ENDS, Finding::NoSession]
        );
    }
}

#[tokio::test]
async fn links_and_sessions_are_told_apart() {
    let founded = TestCluster::with(&[1, 2, 4]).await;
    let mut knowledge = founded.knowledge().await;
    let silent = SessionReport { session: founded.sessions[&4].id().0, timeout_ms: 10_000, silent_ms: Some(6_000) };
    knowledge.service = Some(nookeeper(&[1], Some(1), vec![silent]));
    let report = report(&[4], knowledge);
    let nodes: Vec<_> = report.findings.iter().filter(|finding| !matches!(finding, Finding::NoSession)).collect();
    let partitions = report.members[3].partitions;
    let unreached =
        Finding::NodeUnreached { node: NodeId(4), partitions, reason: "refused".into(), session_ends_ms: Some(4_000) };
    assert_eq!(nodes, [&Finding::NodeWithoutSession { node: NodeId(3) }, &unreached]);
    assert!(matches!(report.members[1].liveness, Liveness::Live { silent_ms: None, .. }));
}

#[tokio::test]
async fn a_member_with_an_older_ring_is_behind() {
    let founded = TestCluster::with(&[1, 2, 3, 4]).await;
    let old = Epoch { generation: 0, counter: 1 };
    registry::acknowledge(&*founded.sessions[&2], NodeId(2), old).await.unwrap();
    let view = view(2);
    let knowledge = founded.knowledge().await;
    let peers = peers(&[]);
    let facts = facts(&view, peers, knowledge);
    assert_eq!(facts.report().findings, [Finding::NodeBehind { node: NodeId(2), epoch: old }]);
}

#[tokio::test]
async fn copies_of_stores_are_named() {
    let founded = TestCluster::with(&[1, 2, 3, 4]).await;
    let session = &founded.sessions[&2];
    registry::register(&**session, &joiner(2, 7, 6), 0).await.unwrap();
    registry::register(&**session, &joiner(2, 3, 8), 0).await.unwrap_err();
    registry::register(&**session, &Joiner { address: "copy:1".into(), ..joiner(3, 1, 9) }, 0).await.unwrap_err();
    let found = report(&[], founded.knowledge().await).findings;
    let rolled_back = StoreFate::RolledBack { address: address(2), shown: 3, registered: 7 };
    let cloned = StoreFate::Cloned { address: "copy:1".into() };
    let expected = [
        Finding::Store { store: store(2), node: NodeId(2), fate: rolled_back },
        Finding::Store { store: store(3), node: NodeId(3), fate: cloned },
    ];
    assert_eq!(found, expected);
}

#[tokio::test]
async fn a_replaced_store_is_named_with_its_gap() {
    let founded = TestCluster::with(&[1, 2, 4]).await;
    let fresh = Joiner { cluster: None, start: Start { store: store(9), number: 1, nonce: 1 }, ..joiner(2, 0, 0) };
    founded.sessions[&2].close().await.unwrap();
    registry::register(&*founded.sessions[&1], &fresh, 0).await.unwrap();
    let found = report(&[], founded.knowledge().await).findings;
    let replaced =
        Finding::Store { store: store(2), node: NodeId(2), fate: StoreFate::Replaced { by: Some(store(9)) } };
    assert!(found.contains(&replaced), "{found:?}");
}

#[tokio::test]
async fn a_member_without_partitions_is_reported_until_staged() {
    let founded = TestCluster::with(&[1, 2, 3, 4]).await;
    let guest = Joiner { cluster: None, start: Start { store: store(5), number: 1, nonce: 1 }, ..joiner(5, 0, 0) };
    let session = &*founded.sessions[&1];
    registry::register(session, &guest, 0).await.unwrap();
    let report = async || {
        let knowledge = founded.knowledge().await;
        let Some(Ok(registry)) = &knowledge.registry else { panic!("there is a registry") };
        let Membership { epoch, replication, members, slices, buckets, .. } = registry.view.membership();
        let view = RingView::new(Ring::of(epoch, replication, members, &slices).unwrap(), buckets);
        let mut peers = peers(&[]);
        peers.push(PeerReport { node: NodeId(5), ..peers[0].clone() });
        let facts = facts(&view, peers, knowledge);
        facts.report()
    };
    let found = report().await;
    assert!(found.findings.contains(&Finding::OwnsNothing { node: NodeId(5) }), "{:?}", found.findings);
    assert_eq!(found.members[4].standing, Standing::Guest);

    change::stage(session, Action::Join { node: NodeId(5) }).await.unwrap();
    let found = report().await;
    assert!(found.findings.contains(&Finding::Staged { actions: 1 }), "{:?}", found.findings);
    assert!(!found.findings.iter().any(|finding| matches!(finding, Finding::OwnsNothing { .. })));
    assert!(found.change.is_none() && found.staged.len() == 1);

    let version = registry::read(session).await.unwrap().staged.version;
    change::commit(session, version, false, ASKED, &[], 5).await.unwrap();
    let found = report().await;
    assert_eq!((found.change.unwrap().number, found.staged.len()), (1, 0));
}

#[tokio::test]
async fn a_member_without_a_session_has_a_fate() {
    let founded = TestCluster::with(&[1, 2, 3]).await;
    let session = &*founded.sessions[&1];
    let settings = Settings { node: ASKED, window: 1 };
    change::advance_once(session, &settings, 50_000).await.unwrap();
    change::set_auto_remove_after(session, Some(30_000)).await.unwrap();
    let found = report(&[4], founded.knowledge().await);
    let hold = Some(Hold::NotYet { left_ms: 20_000 });
    let down = DownReport { node: NodeId(4), store: store(4), since_ms: 50_000, hold, is_automatic: true };
    assert_eq!(found.down, [down]);
}
