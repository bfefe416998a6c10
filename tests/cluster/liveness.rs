//! `/health/live` reports stuck event loops.

use std::sync::mpsc;

use kv_coordination::local::Local;
use kv_test_support::http::Http;
use kv_testing::free_addresses;

use crate::cluster::embedded::{Node, config};

#[tokio::test]
async fn a_node_is_not_live_while_an_event_loop_is_stuck() {
    let [native, http] = free_addresses(2).unwrap().try_into().unwrap();
    let mut config = config(1, &[native]);
    config.node.http.listen = Some(http.clone());
    let node = Node::start(config, Local::new(), 3).await;
    let http = Http(http);
    assert_eq!(http.get("/health/live").await.status, 200);

    // Arbiter 0 also started the HTTP server.
    let blockers = [0, 2].map(|arbiter| {
        let (blocker, released) = mpsc::channel::<()>();
        node.env.spawn(arbiter, async move || _ = released.recv());
        blocker
    });
    http.until_answers("/health/live", 503, r#"["arbiter 0","arbiter 2"]"#).await;

    drop(blockers);
    http.until_answers("/health/live", 200, "").await;
    node.stop();
}
