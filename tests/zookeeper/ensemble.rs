//! Tests against a three-server ensemble, with clients connected to followers.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_coordination::api::{Service, SessionState};
use kv_coordination::tree::CreateMode;
use kv_coordination::watch::Watched;
use kv_test_support::wait::{SOON, until, until_true, within};
use kv_test_support::zookeeper::{Server, service};

use super::path;

/// After a sync, a read sees writes acknowledged through another server. A renewed session lasts for its timeout,
/// counted from the call.
#[tokio::test]
async fn followers_serve_as_the_leader_would() {
    let Some(servers) = Server::start_ensemble().await else { return };
    let [leader, one, other] = &servers[..] else { panic!("three servers") };
    assert!(leader.is_leader());
    let timeout = Duration::from_secs(2);
    let writer = one.service("/followers").open(timeout).await.expect("a session");
    let reader = other.service("/followers").open(timeout).await.expect("a session");
    let node = path("/node");
    writer.create(&node, Bytes::new(), CreateMode::Persistent).await.expect("a new node");
    for _ in 0..50 {
        let written = writer.set(&node, Bytes::new(), None).await.expect("nobody else writes");
        reader.sync().await.expect("the session lives");
        assert_eq!(reader.get(&node).await.expect("the node").value.stat, written);
    }

    // The follower's next ping may come up to half a tick later. Dropping the session stops the client's heartbeats.
    for _ in 0..5 {
        let session = one.service("/followers").open(timeout).await.expect("a session");
        let called = Instant::now();
        session.renew().await.expect("the session lives");
        let id = session.id();
        drop(session);
        let lived = leader.until_ended(id).await - called;
        assert!(lived >= timeout, "the session ended {lived:?} after it was renewed");
    }
}

/// When the leader dies, sessions move to the other servers with their ephemeral nodes and watches.
#[tokio::test]
async fn sessions_outlive_the_leader() {
    let Some(mut servers) = Server::start_ensemble().await else { return };
    let addresses: Vec<&str> = servers.iter().map(Server::address).collect();
    let timeout = Duration::from_secs(20);
    let session = service(&addresses.join(","), "/leader").open(timeout).await.expect("a session");
    session.create(&path("/mine"), Bytes::new(), CreateMode::Ephemeral).await.expect("a new node");
    let mut watch = session.watch(&path("/mine"), Watched::Node).await.expect("a watch");

    servers.remove(0).kill();
    until_true("a new leader", async || servers.iter().any(Server::is_leader)).await;
    let mut state = session.state();
    let connected = state.wait_for(|state| *state == SessionState::Connected);
    within(SOON, "a server in time", connected).await.expect("a living keeper");
    until("the session is renewed", async || session.renew().await.ok()).await;
    let mine = session.exists(&path("/mine")).await.expect("an answer").value.expect("the session moved");
    assert_eq!(mine.owner, Some(session.id()));

    // All servers disconnect their clients when they lose the leader.
    within(SOON, "word of the reconnect", watch.changed()).await.expect("the session lives");
    let other = servers[0].service("/leader").open(timeout).await.expect("a session");
    other.set(&path("/mine"), "new".into(), None).await.expect("the node");
    within(SOON, "word of the change", watch.changed()).await.expect("the session lives");
    session.sync().await.expect("the session lives");
    assert_eq!(&session.get(&path("/mine")).await.expect("the node").value.data[..], b"new");
}
