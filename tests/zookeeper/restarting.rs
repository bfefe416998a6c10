//! Sessions across server restarts and lost connections.

use std::time::Duration;

use bytes::Bytes;
use kv_coordination::api::{Error, Service, SessionState, Watch};
use kv_coordination::tree::{CreateMode, Path};
use kv_coordination::watch::Watched;
use kv_test_support::wait::{SOON, until, within};
use kv_test_support::zookeeper::{Server, service, until_reconnected};
use kv_testing::relay::{Cut, Link, Relays};

use super::path;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn told(watch: &mut dyn Watch) {
    within(SOON, "word in time", watch.changed()).await.expect("the session lives");
}

/// Sessions, their ephemeral nodes and their watches survive a restart of their server.
#[tokio::test]
async fn sessions_and_watches_outlive_a_restart() {
    let Some(mut server) = Server::start().await else { return };
    let service = server.service("/restart");
    let session = service.open(TIMEOUT).await.expect("a session");
    let node = path("/node");
    session.create(&node, "old".into(), CreateMode::Persistent).await.expect("a new node");
    session.create(&path("/mine"), Bytes::new(), CreateMode::Ephemeral).await.expect("a new node");
    let mut watches = Vec::new();
    for watched in [Watched::Node, Watched::Subtree] {
        watches.push(session.watch(&node, watched).await.expect("a watch"));
    }
    let mut of_children = session.watch(&Path::root(), Watched::Children).await.expect("a watch");
    let before = session.get(&node).await.expect("a node").revision;

    let mut state = session.state();
    server.kill();
    let suspended = state.wait_for(|state| *state == SessionState::Suspended);
    within(SOON, "word in time", suspended).await.expect("a living keeper");
    server.run().await;
    let connected = state.wait_for(|state| *state == SessionState::Connected);
    within(SOON, "word in time", connected).await.expect("a living keeper");

    for watch in watches.iter_mut().chain([&mut of_children]) {
        told(&mut **watch).await;
    }
    let read = session.get(&node).await.expect("a node");
    assert_eq!((&read.value.data[..], read.revision >= before), (&b"old"[..], true));
    let mine = session.exists(&path("/mine")).await.expect("an answer").value.expect("the session lived on");
    assert_eq!(mine.owner, Some(session.id()));

    // The watches also work on the new connection.
    let other = service.open(TIMEOUT).await.expect("a session");
    other.set(&node, "new".into(), None).await.expect("a node");
    other.create(&path("/other"), Bytes::new(), CreateMode::Persistent).await.expect("a new node");
    for watch in watches.iter_mut().chain([&mut of_children]) {
        told(&mut **watch).await;
    }
    session.sync().await.expect("the session lives");
    assert_eq!(&session.get(&node).await.expect("a node").value.data[..], b"new");
}

/// A read that a lost connection interrupts is retried on the next connection.
#[tokio::test]
async fn reads_wait_for_the_next_connection() {
    let Some(server) = Server::start().await else { return };
    // A restart could take longer than a read waits, so a relay breaks the connection instead.
    let (relay, address) = Relays::to_server(server.address()).expect("a free port");
    let session = service(&address, "/reads").open(TIMEOUT).await.expect("a session");
    let node = path("/node");
    session.create(&node, "data".into(), CreateMode::Persistent).await.expect("a new node");
    relay.set_all(|_, _| Link::cut(Cut::Close));
    let mut state = session.state();
    let mend = async {
        let suspended = state.wait_for(|state| *state == SessionState::Suspended);
        within(SOON, "the session is suspended", suspended).await.expect("a living keeper");
        relay.set_all(|_, _| Link::default());
    };
    let (read, ()) = tokio::join!(session.get(&node), mend);
    assert_eq!(&read.expect("an answer").value.data[..], b"data");
}

/// A long-unrenewed session is eventually renewed, even if the caller's timeout is shorter than a late renewal takes.
#[tokio::test]
async fn late_renewals_succeed_though_they_are_given_up() {
    let Some(server) = Server::start().await else { return };
    let timeout = Duration::from_secs(4);
    let session = server.service("/late").open(timeout).await.expect("a session");
    tokio::time::sleep(timeout * 3 / 4).await;
    let renewed = async || tokio::time::timeout(timeout / 4, session.renew()).await.ok()?.ok();
    until("the session is renewed", renewed).await;
}

/// Closing fails with a connection loss while the server is down, and succeeds once it is back.
#[tokio::test]
async fn closing_tells_whether_it_was_possible() {
    let Some(mut server) = Server::start().await else { return };
    let session = server.service("/close").open(Duration::from_secs(30)).await.expect("a session");
    session.create(&path("/mine"), Bytes::new(), CreateMode::Ephemeral).await.expect("a new node");
    server.kill();
    let failed = session.close().await.expect_err("nobody is there to close it");
    assert!(
        matches!(failed, Error::ConnectionLoss { .. }) && failed.to_string().contains(server.address()),
        "{failed}"
    );
    server.run().await;
    until_reconnected(&*session).await;
    session.close().await.expect("the server is back");
    assert_eq!(*session.state().borrow(), SessionState::Expired);
    server.until_ended(session.id()).await;
}
