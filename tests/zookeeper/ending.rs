//! Session timeouts and expiry.

use std::time::Duration;

use bytes::Bytes;
use kv_coordination::api::{Error, Service, Session, SessionState};
use kv_coordination::tree::CreateMode;
use kv_coordination::watch::Watched;
use kv_test_support::wait::{SOON, until_ok, within};
use kv_test_support::zookeeper::{Server, service};
use kv_testing::relay::{Cut, Link, Relays};

use super::path;

const TIMEOUT: Duration = Duration::from_secs(2);

async fn until_state(session: &dyn Session, wanted: SessionState) {
    let mut state = session.state();
    let reached = state.wait_for(|state| *state == wanted);
    within(SOON, "the state in time", reached).await.expect("a living keeper");
}

/// A disconnected session may still be alive, so it is reported as suspended. Expiry is reported after reconnecting.
#[tokio::test]
async fn a_session_that_expired_behind_a_cut_is_seen_as_expired() {
    let Some(server) = Server::start().await else { return };
    let (relay, address) = Relays::to_server(server.address()).expect("a free port");
    let session = service(&address, "/expiry").open(TIMEOUT).await.expect("a session");
    session.create(&path("/mine"), Bytes::new(), CreateMode::Ephemeral).await.expect("a new node");
    let mut watch = session.watch(&path("/mine"), Watched::Node).await.expect("a watch");

    relay.set_all(|_, _| Link::cut(Cut::Close));
    until_state(&*session, SessionState::Suspended).await;
    server.until_ended(session.id()).await;
    // The client library assumes expiry after 7/5 of the timeout, without confirmation from a server.
    tokio::time::sleep(TIMEOUT * 2).await;
    assert_eq!(*session.state().borrow(), SessionState::Suspended);
    let lost = session.get(&path("/mine")).await.expect_err("no server is reached");
    assert!(lost.retryable() && lost.to_string().contains(&address), "{lost}");

    relay.set_all(|_, _| Link::default());
    until_state(&*session, SessionState::Expired).await;
    assert_eq!(session.renew().await, Err(Error::SessionExpired));
    let ended = async { while watch.changed().await.is_ok() {} };
    within(SOON, "the watch ends with its session", ended).await;
    let other = server.service("/expiry").open(TIMEOUT).await.expect("a session");
    assert_eq!(other.exists(&path("/mine")).await.expect("an answer").value, None);
}

/// The client library abandons a session by its own clock, but a server expires no sessions while it is down.
#[tokio::test]
async fn a_session_that_the_service_kept_is_taken_up_again() {
    // The session expires unless the client reconnects within this time of the server's start.
    const TIMEOUT: Duration = Duration::from_secs(6);
    let Some(mut server) = Server::start().await else { return };
    let session = server.service("/kept").open(TIMEOUT).await.expect("a session");
    session.create(&path("/mine"), Bytes::new(), CreateMode::Ephemeral).await.expect("a new node");
    let mut watch = session.watch(&path("/mine"), Watched::Node).await.expect("a watch");

    server.kill();
    tokio::time::sleep(TIMEOUT * 2).await;
    assert_eq!(*session.state().borrow(), SessionState::Suspended);
    server.run().await;

    until_state(&*session, SessionState::Connected).await;
    session.renew().await.expect("the session lives");
    let stat = session.exists(&path("/mine")).await.expect("an answer").value.expect("the node lives with it");
    assert_eq!(stat.owner, Some(session.id()));
    within(SOON, "word of the reconnect", watch.changed()).await.expect("the session lives");
    session.set(&path("/mine"), "new".into(), None).await.expect("the session lives");
    within(SOON, "word of the change", watch.changed()).await.expect("the session lives");
}

/// The servers bound the timeout.
#[tokio::test]
async fn timeouts_are_those_that_the_servers_grant() {
    let Some(server) = Server::start().await else { return };
    let service = server.service("/timeouts");
    // A busy server may not answer within the shortest timeout.
    let granted = async |asked| until_ok("a session", async || service.open(asked).await).await.timeout();
    assert_eq!(granted(Duration::ZERO).await, Duration::from_secs(1), "the shortest");
    assert_eq!(granted(TIMEOUT).await, TIMEOUT);
    assert_eq!(granted(Duration::MAX).await, Duration::from_secs(600), "maxSessionTimeout");
}

/// A late renewal is confirmed by a second write. Every renewal succeeds while the session is alive.
#[tokio::test]
async fn renewals_are_answered_in_time_and_late() {
    let Some(server) = Server::start().await else { return };
    let session = server.service("/renewals").open(TIMEOUT).await.expect("a session");
    for pause in [Duration::ZERO, TIMEOUT / 3, TIMEOUT * 2, TIMEOUT / 3] {
        tokio::time::sleep(pause).await;
        tokio::time::timeout(TIMEOUT, session.renew()).await.expect("an answer in time").expect("the session lives");
    }
}

/// Dropping the handle does not close a session: it lasts until its timeout.
#[tokio::test]
async fn a_dropped_session_is_left_to_its_timeout() {
    let Some(server) = Server::start().await else { return };
    let service = server.service("/dropped");
    let session = service.open(TIMEOUT).await.expect("a session");
    session.create(&path("/mine"), Bytes::new(), CreateMode::Ephemeral).await.expect("a new node");
    let id = session.id();
    drop(session);
    let other = service.open(TIMEOUT).await.expect("a session");
    other.sync().await.expect("the session lives");
    assert!(other.exists(&path("/mine")).await.expect("an answer").value.is_some());
    server.until_ended(id).await;
    other.sync().await.expect("the session lives");
    assert_eq!(other.exists(&path("/mine")).await.expect("an answer").value, None);
}
