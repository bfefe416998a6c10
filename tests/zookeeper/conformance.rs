//! Runs the conformance suite for coordination providers against ZooKeeper.

use std::sync::atomic::{AtomicU64, Ordering};

use kv_coordination::api::{Service, Session};
use kv_coordination::conformance::{Harness, Killed};
use kv_coordination::zookeeper::ZooKeeper;
use kv_test_support::zookeeper::Server;

static ROOTS: AtomicU64 = AtomicU64::new(0);

/// One test case's view of the shared server.
struct Shared {
    server: &'static Server,
    service: ZooKeeper,
}

impl Shared {
    async fn take() -> Option<Shared> {
        let server = Server::shared().await?;
        let root = format!("/conformance/case-{}", ROOTS.fetch_add(1, Ordering::Relaxed));
        Some(Shared { server, service: server.service(&root) })
    }
}

impl Harness for Shared {
    fn service(&self) -> &dyn Service {
        &self.service
    }

    fn kill(&self, session: Box<dyn Session>) -> Killed<'_> {
        let id = session.id();
        drop(session);
        Box::pin(async move {
            self.server.until_ended(id).await;
        })
    }
}

kv_coordination::coordination_suite!(match Shared::take().await {
    Some(shared) => shared,
    None => return,
});
