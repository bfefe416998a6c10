use std::time::Duration;

use kv_wire::handshake::Welcome;
use kv_wire::net::Listener;
use tokio::task::JoinHandle;

use super::*;
use crate::nookeeper::tests::support::{NO_SIGNS_OF_LIFE, accept, id, keeper, welcome};

fn links(judge: Judge) -> (Links, watch::Sender<bool>, watch::Receiver<Option<Refusal>>) {
    links_with(judge, BTreeMap::new())
}

fn links_with(
    judge: Judge,
    listed: BTreeMap<u32, String>,
) -> (Links, watch::Sender<bool>, watch::Receiver<Option<Refusal>>) {
    let (stop, stopped) = watch::channel(false);
    let (refusals, refused) = watch::channel(None);
    let timing = Timing { election_min_ms: 1_000, connect_timeout_ms: 1_000, ..Timing::default() };
    let links = Links::new(LinkContext {
        own: id(1),
        judge,
        listed,
        timing,
        runtime: Handle::current(),
        seed: 1,
        keeper: watch::channel(keeper(id(1))).0,
        refused: refusals,
        transport: Transport::default(),
        cluster: None,
        stop: stopped,
    });
    (links, stop, refused)
}

fn anyone() -> Judge {
    Arc::new(|_| Ok(()))
}

/// Serves as store 2, echoing each request after as many milliseconds as its first byte gives; 255 means never.
async fn echo() -> (Endpoint, JoinHandle<()>) {
    echo_with(NO_SIGNS_OF_LIFE).await
}

async fn echo_with(quiet_max: Duration) -> (Endpoint, JoinHandle<()>) {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = tokio::spawn(accept(listener, welcome(id(2)), move |_, stream| {
        let answer = |body: Bytes| async move {
            match body.first() {
                Some(255) => std::future::pending().await,
                ms => tokio::time::sleep(Duration::from_millis(ms.copied().unwrap_or(0).into())).await,
            }
            Some(body)
        };
        tokio::spawn(serve::serve(stream.attach().unwrap(), answer, || (), quiet_max));
    }));
    (Endpoint { node: 2, address }, serving)
}

fn bytes(first: u8, length: usize) -> Bytes {
    let mut bytes = vec![7; length];
    bytes[0] = first;
    bytes.into()
}

#[tokio::test]
async fn calls_share_a_connection_and_overtake_each_other() {
    let (links, _stop, _) = links(anyone());
    let (endpoint, _serving) = echo().await;
    let slow = async {
        let answer = links.call(id(2), &endpoint, bytes(200, 3_000_000)).await;
        (answer, tokio::time::Instant::now())
    };
    let fast = async {
        let answer = links.call(id(2), &endpoint, bytes(0, 10)).await;
        (answer, tokio::time::Instant::now())
    };
    let ((slow, slow_at), (fast, fast_at)) = tokio::join!(slow, fast);
    assert_eq!((slow, fast), (Ok(bytes(200, 3_000_000)), Ok(bytes(0, 10))));
    assert!(fast_at < slow_at && links.is_live(id(2)) && !links.is_live(id(3)));
}

#[tokio::test]
async fn no_request_is_sent_to_the_wrong_store() {
    let (links, _stop, _) = links(anyone());
    let (endpoint, _serving) = echo().await;
    let error = links.call(id(3), &endpoint, bytes(0, 1)).await.unwrap_err();
    assert!(matches!(&error, CallError::NotSent(why) if why.contains("reached a different replica")), "{error:?}");
}

#[tokio::test]
async fn peer_is_validated() {
    let (links, _stop, refused) = links(Arc::new(|_| Err(Refusal::Recovered { generation: 5 })));
    let (endpoint, _serving) = echo().await;
    let error = links.call(id(2), &endpoint, bytes(0, 1)).await.unwrap_err();
    assert!(matches!(&error, CallError::NotSent(why) if why.contains("generation 5")), "{error:?}");
    assert_eq!(*refused.borrow(), None, "it was this one that refused");
}

#[tokio::test]
async fn permanent_refusal_is_published() {
    let (links, _stop, mut refused) = links(anyone());
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint { node: 2, address: listener.local_addr().unwrap().to_string() };
    let refusal = Refusal::RolledBack { store: StoreId(1), seen: 9 };
    let refusing = Welcome::Refused(refusal.clone());
    tokio::spawn(accept(listener, refusing, |_, _| unreachable!("nobody was welcomed")));
    assert!(links.call(id(2), &endpoint, bytes(0, 1)).await.is_err());
    assert_eq!(*refused.wait_for(Option::is_some).await.unwrap(), Some(refusal));
}

#[tokio::test]
async fn a_connection_that_falls_silent_is_replaced() {
    let (links, _stop, _) = links(anyone());
    let (endpoint, _serving) = echo().await;
    let lost = links.call(id(2), &endpoint, bytes(255, 1)).await.unwrap_err();
    assert!(matches!(&lost, CallError::Lost(why) if why.contains("no response for")), "{lost:?}");
    while links.call(id(2), &endpoint, bytes(0, 1)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_peer_that_works_on_a_request_is_not_silent() {
    let (links, _stop, _) = links(anyone());
    let (endpoint, _serving) = echo_with(Duration::from_millis(50)).await;
    let call = tokio::time::timeout(Duration::from_millis(1600), links.call(id(2), &endpoint, bytes(255, 1))).await;
    assert!(call.is_err(), "{call:?}");
}

#[tokio::test]
async fn calls_to_an_unreachable_peer_fail_fast() {
    let (links, _stop, _) = links(anyone());
    let (endpoint, serving) = echo().await;
    serving.abort();
    assert!(serving.await.unwrap_err().is_cancelled());
    for _ in 0..50 {
        let error = links.call(id(2), &endpoint, bytes(0, 1)).await.unwrap_err();
        assert!(matches!(error, CallError::NotSent(_)), "{error:?}");
    }
    // The peer is found at its address in the roster.
    let (moved, _serving) = echo().await;
    links.set_roster(&Roster { members: BTreeMap::from([(id(2).store, moved)]), ..Roster::default() });
    while links.call(id(2), &endpoint, bytes(0, 1)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// All addresses changed at once, so there is no majority to record the new ones.
#[tokio::test]
async fn a_store_that_moved_is_looked_for_where_it_may_be() {
    let (lost, gone) = echo().await;
    gone.abort();
    let (now, _serving) = echo().await;
    let (listing, _stop, _) = links_with(anyone(), BTreeMap::from([(2, now.address.clone())]));
    assert_eq!(listing.call(id(2), &lost, bytes(0, 1)).await, Ok(bytes(0, 1)), "where the configuration says");
    let (met, _stop, _) = links(anyone());
    met.meet(&Keeper { address: now.address, ..keeper(id(2)) });
    assert_eq!(met.call(id(2), &lost, bytes(0, 1)).await, Ok(bytes(0, 1)), "where it called from");
}

#[tokio::test]
async fn stopping_ends_calls() {
    let (links, stop, _) = links(anyone());
    let (endpoint, _serving) = echo().await;
    let call = links.call(id(2), &endpoint, bytes(255, 1));
    let stopping = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        stop.send_replace(true);
    };
    let (ended, ()) = tokio::join!(call, stopping);
    assert!(matches!(ended, Err(CallError::Lost(_))));
    assert!(matches!(links.call(id(2), &endpoint, bytes(0, 1)).await, Err(CallError::NotSent(_) | CallError::Lost(_))));
}
