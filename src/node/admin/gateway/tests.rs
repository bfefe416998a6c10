//! Tests of the gateway with an in-process coordination service.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_coordination::SharedSession;
use kv_coordination::api::Service;
use kv_coordination::local::Local;
use kv_coordination::registry::{self, Founding};
use kv_coordination::status::SharedStatus;
use kv_core::bucket::QuorumSize;
use kv_core::id::{ClusterId, Epoch, NodeId, StoreId};
use kv_wire::tree::{Seen, TreeAnswer, TreeFailure, TreeRequest, Watched};

use super::{Gateway, GatewayConnection};
use crate::fixture::founding;

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Longer than any test should take.
const LONG: Duration = Duration::from_secs(20);

async fn gateway(service: &Local) -> Arc<Gateway> {
    let gateway = Gateway::new(NodeId(1), SharedSession::default(), SharedStatus::default(), || 0);
    connect(&gateway, service).await;
    gateway
}

async fn connect(gateway: &Gateway, service: &Local) {
    gateway.shared_session().store(Some(Arc::new(service.open(SECOND).await.unwrap())));
}

pub(super) async fn connection(service: &Local) -> GatewayConnection {
    GatewayConnection::new(gateway(service).await)
}

fn create(path: &str, held: bool) -> TreeRequest {
    TreeRequest::Create { path: path.into(), data: Bytes::from_static(b"data"), sequential: false, held }
}

fn set(path: &str, expected: Option<u64>) -> TreeRequest {
    TreeRequest::Set { path: path.into(), data: Bytes::from_static(b"new"), expected }
}

fn get(path: &str) -> TreeRequest {
    TreeRequest::Get { path: path.into(), sync: true }
}

fn list(path: &str, recursive: bool) -> TreeRequest {
    TreeRequest::List { path: path.into(), recursive, sync: false }
}

fn watch(path: &str, subtree: bool, seen: Option<Seen>, wait: Duration) -> TreeRequest {
    TreeRequest::Watch { path: path.into(), subtree, seen, wait_ms: wait.as_millis() as u32 }
}

pub(super) async fn done(connection: &GatewayConnection, request: TreeRequest) -> TreeAnswer {
    connection.perform(request, LONG).await.unwrap()
}

pub(super) async fn refused(connection: &GatewayConnection, request: TreeRequest) -> TreeFailure {
    connection.perform(request, LONG).await.unwrap_err()
}

async fn watched(connection: &GatewayConnection, path: &str, subtree: bool, seen: Option<Seen>) -> Watched {
    match done(connection, watch(path, subtree, seen, LONG)).await {
        TreeAnswer::Watched(watched) => watched,
        other => panic!("{other:?}"),
    }
}

async fn is_there(service: &Local, path: &str) -> bool {
    let session = service.open(SECOND).await.unwrap();
    session.exists(&path.parse().unwrap()).await.unwrap().value.is_some()
}

#[tokio::test]
async fn requests_fail_without_a_session() {
    let connection =
        GatewayConnection::new(Gateway::new(NodeId(7), SharedSession::default(), SharedStatus::default(), || 0));
    for request in [get("/"), set("/a", None), watch("/", false, None, LONG), TreeRequest::Buckets] {
        let failure = refused(&connection, request).await;
        assert!(matches!(failure, TreeFailure::NotConnected { node: NodeId(7), .. }), "{failure}");
        assert!(failure.retryable() && !failure.outcome_unknown());
    }
}

#[tokio::test]
async fn an_expired_session_is_not_fatal() {
    let service = Local::new();
    let gateway = gateway(&service).await;
    let connection = GatewayConnection::new(gateway.clone());
    service.tick(5_000);
    assert!(matches!(refused(&connection, get("/")).await, TreeFailure::NotConnected { .. }));
    connect(&gateway, &service).await;
    assert!(matches!(done(&connection, get("/")).await, TreeAnswer::Node(_)));
}

#[tokio::test]
async fn nodes_are_made_read_set_and_deleted() {
    let connection = connection(&Local::new()).await;
    let TreeAnswer::Written { path, stat } = done(&connection, create("/a", false)).await else { panic!() };
    assert_eq!((path.as_str(), stat.version, stat.owner), ("/a", 0, None));
    let TreeAnswer::Written { stat, .. } = done(&connection, set("/a", Some(0))).await else { panic!() };
    assert_eq!(stat.version, 1);
    let TreeAnswer::Node(node) = done(&connection, get("/a")).await else { panic!() };
    assert_eq!((&node.data[..], node.stat.version, node.revision), (&b"new"[..], 1, 2));
    assert_eq!(
        done(&connection, TreeRequest::Delete { path: "/a".into(), expected: Some(1) }).await,
        TreeAnswer::Deleted
    );
    assert_eq!(refused(&connection, get("/a")).await, TreeFailure::NoNode { path: "/a".into() });
}

#[tokio::test]
async fn refusals_describe_the_current_state() {
    let connection = connection(&Local::new()).await;
    done(&connection, create("/a", false)).await;
    done(&connection, set("/a", None)).await;
    let bad_version = TreeFailure::BadVersion { path: "/a".into(), expected: 7, present: Some(1) };
    assert_eq!(refused(&connection, set("/a", Some(7))).await, bad_version);
    assert_eq!(bad_version.to_string(), "/a is not at version 7 but at 1");
    assert_eq!(refused(&connection, create("/a", false)).await, TreeFailure::NodeExists { path: "/a".into() });
    assert_eq!(refused(&connection, create("/b/c", false)).await, TreeFailure::NoNode { path: "/b".into() });
    assert!(matches!(refused(&connection, get("a/b")).await, TreeFailure::Invalid { .. }));
    assert!(matches!(
        refused(&connection, TreeRequest::Delete { path: "/".into(), expected: None }).await,
        TreeFailure::Refused { .. }
    ));
}

#[tokio::test]
async fn listings_can_be_recursive() {
    let connection = connection(&Local::new()).await;
    for path in ["/a", "/a/c", "/a/b", "/a/b/d"] {
        done(&connection, create(path, false)).await;
    }
    let names = async |path, recursive| match done(&connection, list(path, recursive)).await {
        TreeAnswer::Listing { names, left_off: false, stat, .. } => (names, stat.children),
        other => panic!("{other:?}"),
    };
    assert_eq!(names("/a", false).await, (vec!["b".into(), "c".into()], 2));
    assert_eq!(names("/a", true).await.0, ["b", "b/d", "c"]);
    assert_eq!(names("/", true).await.0, ["a", "a/b", "a/b/d", "a/c"]);
    assert_eq!(refused(&connection, list("/x", true)).await, TreeFailure::NoNode { path: "/x".into() });
}

#[tokio::test]
async fn a_watch_reports_unseen_changes() {
    let service = Local::new();
    let (connection, other) = (connection(&service).await, connection(&service).await);
    let absent = watched(&connection, "/a", false, None).await;
    assert!(absent.nodes.is_empty());

    let waiting = watched(&connection, "/a", false, Some(absent.seen));
    let (made, _) = tokio::join!(waiting, done(&other, create("/a", false)));
    assert_eq!(made.nodes[0].data.as_deref(), Some(&b"data"[..]));

    // A change between two requests is not missed, even through another node.
    done(&connection, create("/a/b", false)).await;
    let grown = watched(&other, "/a", false, Some(made.seen)).await;
    assert_eq!(grown.children, ["b"]);
    done(&connection, set("/a/b", None)).await;
    let unchanged = done(&connection, watch("/a", false, Some(grown.seen), Duration::from_millis(20))).await;
    assert_eq!(unchanged, TreeAnswer::Unchanged);
}

#[tokio::test]
async fn a_subtree_is_watched_to_its_leaves() {
    let service = Local::new();
    let (connection, other) = (connection(&service).await, connection(&service).await);
    for path in ["/a", "/a/b", "/a/b/c"] {
        done(&connection, create(path, false)).await;
    }
    let before = watched(&connection, "/a", true, None).await;
    let paths: Vec<_> = before.nodes.iter().map(|node| node.path.as_str()).collect();
    assert_eq!(paths, ["/a", "/a/b", "/a/b/c"]);
    let (after, _) =
        tokio::join!(watched(&connection, "/a", true, Some(before.seen)), done(&other, set("/a/b/c", None)));
    assert_eq!(after.nodes[2].stat.version, 1);
}

#[tokio::test]
async fn watches_are_bounded_and_end_with_the_connection() {
    let service = Local::new();
    let connection = Arc::new(connection(&service).await);
    let seen = watched(&connection, "/a", false, None).await.seen;
    let waiting: Vec<_> = (0..super::connection::WATCHES_MAX)
        .map(|_| {
            let connection = connection.clone();
            tokio::spawn(async move { connection.perform(watch("/a", false, Some(seen), LONG), LONG).await })
        })
        .collect();
    tokio::task::yield_now().await;
    let failure = refused(&connection, watch("/a", false, None, LONG)).await;
    assert!(matches!(failure, TreeFailure::TooMany { limit: super::connection::WATCHES_MAX, .. }), "{failure}");
    connection.hurry();
    for watch in waiting {
        assert_eq!(watch.await.unwrap(), Err(TreeFailure::ShuttingDown));
    }
}

#[tokio::test]
async fn closing_deletes_only_the_connections_ephemeral_znodes() {
    let service = Local::new();
    let gateway = gateway(&service).await;
    let (connection, other) = (GatewayConnection::new(gateway.clone()), GatewayConnection::new(gateway));
    for path in ["/mine", "/changed", "/replaced"] {
        done(&connection, create(path, true)).await;
    }
    done(&other, create("/others", true)).await;
    done(&other, set("/changed", None)).await;
    done(&other, TreeRequest::Delete { path: "/replaced".into(), expected: None }).await;
    done(&other, create("/replaced", true)).await;
    assert!(matches!(refused(&connection, create("/mine/x", false)).await, TreeFailure::Refused { .. }));
    connection.leave().await;
    let there = [
        is_there(&service, "/mine").await,
        is_there(&service, "/changed").await,
        is_there(&service, "/replaced").await,
        is_there(&service, "/others").await,
    ];
    assert_eq!(there, [false, false, true, true]);
    // A request still in flight when the connection closed leaves no znode behind.
    done(&connection, create("/late", true)).await;
    assert!(!is_there(&service, "/late").await);
}

#[tokio::test]
async fn ephemeral_znodes_are_bounded() {
    let connection = connection(&Local::new()).await;
    for number in 0..super::connection::EPHEMERAL_MAX {
        done(&connection, create(&format!("/n{number}"), true)).await;
    }
    let failure = refused(&connection, create("/more", true)).await;
    assert!(matches!(failure, TreeFailure::TooMany { limit: super::connection::EPHEMERAL_MAX, .. }), "{failure}");
}

#[tokio::test]
async fn buckets_are_set_with_a_new_epoch() {
    let service = Local::new();
    let connection = connection(&service).await;
    assert!(matches!(refused(&connection, TreeRequest::Buckets).await, TreeFailure::Refused { .. }));
    found(&service).await;
    let TreeAnswer::Buckets(before) = done(&connection, TreeRequest::Buckets).await else { panic!() };
    assert_eq!(before.buckets.keys().collect::<Vec<_>>(), ["default"]);

    let change = |properties: &[(&str, &str)]| TreeRequest::SetBucket {
        bucket: "carts".into(),
        properties: properties.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
    };
    let TreeAnswer::BucketSet { epoch, bucket, .. } = done(&connection, change(&[("r", "one"), ("w", "all")])).await
    else {
        panic!()
    };
    assert_eq!((bucket.settings().r, bucket.settings().w), (QuorumSize::One, QuorumSize::All));
    assert_eq!(epoch, Epoch { counter: before.epoch.counter + 1, ..before.epoch });
    for wrong in [&[("r", "many")][..], &[("colour", "red")], &[("n", "9")], &[]] {
        let failure = refused(&connection, change(wrong)).await;
        assert!(matches!(failure, TreeFailure::Invalid { .. }), "{wrong:?}: {failure}");
    }
}

/// Creates a cluster of three nodes.
pub(super) async fn found(service: &Local) {
    let founding = Founding { voters: (1..=3).map(NodeId).collect(), ..founding(ClusterId(1), 3) };
    let session = service.open(SECOND).await.unwrap();
    registry::found(&*session, &founding, 0, &mut StoreId::default).await.unwrap();
}

#[tokio::test]
async fn a_listing_has_more_children_than_a_recursive_one() {
    let connection = connection(&Local::new()).await;
    let children = super::read::LISTED_MAX + 1;
    for i in 0..children {
        done(&connection, create(&format!("/{i}"), false)).await;
    }
    let TreeAnswer::Listing { names, left_off, .. } = done(&connection, list("/", false)).await else { panic!() };
    assert_eq!((names.len(), left_off), (children, false));
}
