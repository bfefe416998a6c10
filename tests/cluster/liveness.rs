//! `/health/live` reports stuck event loops.

use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use actix::System;
use kv::api::server::Server;
use kv::config::{Config, NodeEntry};
use kv::coordination::local::Local;
use kv::core::id::{NodeId, StoreId};
use kv::node::env::Env;
use kv::storage::home::memory::MemoryDirectory;
use kv::testing::free_addresses;
use kv_test_support::http::Http;
use kv_test_support::wait::until_true;
use tokio::sync::oneshot;

#[tokio::test]
async fn a_node_is_not_live_while_an_event_loop_is_stuck() {
    let [native, http] = free_addresses(2).unwrap().try_into().unwrap();
    let mut config = Config::default();
    config.cluster.nodes = vec![NodeEntry::new(NodeId(1), &native)];
    config.cluster.replication = 1;
    config.cluster.coordination.bootstrap = true;
    config.node.id = NodeId(1);
    (config.node.listen, config.node.advertise) = (native.clone(), native);
    config.node.http.listen = Some(http.clone());
    let (report_start, started) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let node = thread::spawn(move || {
        System::new().block_on(async {
            let home = Arc::new(Mutex::new(Box::new(MemoryDirectory::default().open(StoreId(1))) as _));
            let env = Env::real(3);
            let server = Server::start(config, home, Some(Arc::new(Local::new())), env.clone()).await.unwrap();
            assert!(report_start.send(env.clone()).is_ok());
            let _ = stopped.await;
            server.stop().await;
            env.stop_arbiters();
        });
    });
    let (env, http) = (started.await.unwrap(), Http(http));
    assert_eq!(http.get("/health/live").await.status, 200);

    // Arbiter 0 also started the HTTP server.
    let blockers = [0, 2].map(|arbiter| {
        let (blocker, released) = mpsc::channel::<()>();
        env.spawn(arbiter, async move || _ = released.recv());
        blocker
    });
    until_true("exactly the two blocked loops are reported", async || {
        let response = http.get("/health/live").await;
        response.status == 503 && response.text().contains(r#"["arbiter 0","arbiter 2"]"#)
    })
    .await;

    drop(blockers);
    until_true("the node is live again", async || http.get("/health/live").await.status == 200).await;
    drop(stop);
    node.join().unwrap();
}
