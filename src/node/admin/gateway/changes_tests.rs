//! Tests of rebalance requests through the gateway, with an in-process coordination service.

use kv_coordination::api::{Service, Session};
use kv_coordination::local::Local;
use kv_coordination::registry;
use kv_core::id::{NodeId, StoreId};
use kv_core::ring::change::{Action, Direction, Origin, Refusal};
use kv_wire::change::{ChangeAnswer, ChangeFailure, ChangeReport, ChangeRequest, PlanReport, StagedReport};
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeRequest};

use super::connection::GatewayConnection;
use super::tests::{SECOND, connection, done, found, refused};
use crate::fixture::joiner;

/// Three nodes and a member without partitions, all live while the returned sessions exist.
async fn cluster(service: &Local) -> Vec<Box<dyn Session>> {
    found(service).await;
    let mut sessions = vec![];
    for node in 1..=4 {
        let session = service.open(SECOND).await.unwrap();
        registry::register(&*session, &joiner(node), 0).await.unwrap();
        sessions.push(session);
    }
    sessions
}

async fn ask(connection: &GatewayConnection, request: ChangeRequest) -> ChangeAnswer {
    match done(connection, TreeRequest::Change(request)).await {
        TreeAnswer::Change(answer) => *answer,
        other => panic!("{other:?}"),
    }
}

async fn plan(connection: &GatewayConnection) -> PlanReport {
    let ChangeAnswer::Plan(plan) = ask(connection, ChangeRequest::Plan).await else { panic!() };
    plan
}

async fn progress(connection: &GatewayConnection) -> Option<Box<ChangeReport>> {
    let ChangeAnswer::Change(change) = ask(connection, ChangeRequest::Progress).await else { panic!() };
    change
}

async fn failure(connection: &GatewayConnection, request: ChangeRequest) -> TreeFailure {
    refused(connection, TreeRequest::Change(request)).await
}

fn join() -> ChangeRequest {
    ChangeRequest::Stage(Action::Join { node: NodeId(4) })
}

#[tokio::test]
async fn staged_actions_are_planned_committed_and_rolled_back() {
    let service = Local::new();
    let (_sessions, connection) = (cluster(&service).await, connection(&service).await);
    assert_eq!(progress(&connection).await, None);
    let ChangeAnswer::Staged(StagedReport { version, actions, .. }) = ask(&connection, join()).await else { panic!() };
    assert_eq!(actions, [Action::Join { node: NodeId(4) }]);
    let planned = plan(&connection).await;
    assert_eq!((planned.version, planned.replicas, &planned.refusals[..]), (version, 12, &[][..]));

    let commit = |version| ChangeRequest::Commit { version, force: false };
    let changed = ChangeFailure::PlanChanged { expected: version + 1, found: version };
    assert_eq!(failure(&connection, commit(version + 1)).await, changed.into());
    assert_eq!(ask(&connection, commit(version)).await, ChangeAnswer::Committed { number: 1, replicas: 12 });
    let running = ChangeFailure::Running { number: 1, origin: Origin::Operator, through: NodeId(1) };
    assert_eq!(failure(&connection, commit(version)).await, running.into());
    assert_eq!(progress(&connection).await.unwrap().direction, Direction::Forward);

    let turn_back = |number| ChangeRequest::TurnBack { number };
    assert_eq!(failure(&connection, turn_back(2)).await, ChangeFailure::NoChange { number: 2 }.into());
    let ChangeAnswer::Change(Some(turned)) = ask(&connection, turn_back(1)).await else { panic!() };
    assert_eq!((turned.number, turned.direction), (1, Direction::TurningBack));
}

#[tokio::test]
async fn refusals_are_carried_with_their_reasons() {
    let service = Local::new();
    let (_sessions, connection) = (cluster(&service).await, connection(&service).await);
    ask(&connection, ChangeRequest::Stage(Action::Remove { node: NodeId(1) })).await;
    let planned = plan(&connection).await;
    let alive = Refusal::Alive { node: NodeId(1) };
    assert!(planned.refusals.iter().any(|report| report.refusal == alive && report.can_be_forced), "{planned:?}");
    let commit = ChangeRequest::Commit { version: planned.version, force: false };
    let TreeFailure::Change(ChangeFailure::Refused(reasons)) = failure(&connection, commit).await else { panic!() };
    assert!(reasons.contains(&alive), "{reasons:?}");

    let stranger = ChangeRequest::Stage(Action::Leave { node: NodeId(9) });
    let unknown = Refusal::Unknown { node: NodeId(9) };
    assert_eq!(
        failure(&connection, stranger).await,
        ChangeFailure::Refused(vec![unknown]).into(),
        "it is not staged at all"
    );

    let ChangeAnswer::Staged(cleared) = ask(&connection, ChangeRequest::Clear).await else { panic!() };
    assert_eq!((cleared.actions.len(), cleared.superseded.len()), (0, 1));
    assert_eq!(plan(&connection).await.refusals[0].refusal, Refusal::Nothing);
}

#[tokio::test]
async fn a_store_is_forgotten_only_if_it_is_lost() {
    let service = Local::new();
    let (sessions, connection) = (cluster(&service).await, connection(&service).await);
    let forget = |store| ChangeRequest::Forget { store: StoreId(store) };
    let failure = failure(&connection, forget(4)).await;
    assert!(matches!(&failure, TreeFailure::Invalid { reason } if reason.contains("alive")), "{failure}");
    sessions[3].close().await.unwrap();
    let forgotten = ChangeAnswer::Forgotten { store: StoreId(4), node: NodeId(4) };
    assert_eq!(ask(&connection, forget(4)).await, forgotten);
}

#[test]
fn only_reads_may_be_retried() {
    let writes = |request| TreeRequest::Change(request).is_write();
    assert!(!writes(ChangeRequest::Plan) && !writes(ChangeRequest::Progress));
    let commit = ChangeRequest::Commit { version: 1, force: false };
    let requests = [join(), ChangeRequest::Clear, commit, ChangeRequest::TurnBack { number: 1 }];
    assert!(requests.into_iter().all(writes));
}
