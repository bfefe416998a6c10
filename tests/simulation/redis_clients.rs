//! What the Redis workloads share.

use std::time::Duration;

use kv_test_support::resp::{Redis, Reply};
use tokio::task::spawn_local;
use tokio::time::timeout;

use crate::cluster::RESP_PORT;
use crate::plan::Plan;

/// The timeout for connecting, and for commands that a node answers without its peers.
pub const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than the nodes' request timeout, so that the errors that they report at that timeout are checked too.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
pub const FINAL_READ_ATTEMPTS: u32 = 20;

/// `None` unless the node accepts the connection and the `setup` commands in time.
pub async fn connect(node: u32, setup: &[&str]) -> Option<Redis> {
    let connect = async {
        let mut redis = Redis::dial(&format!("n{node}:{RESP_PORT}")).await.ok()?;
        let replies = redis.ask_all(setup).await?;
        replies.iter().all(|reply| matches!(reply, Reply::Status(_))).then_some(redis)
    };
    timeout(LOCAL_TIMEOUT, connect).await.ok()?
}

/// Runs the clients of a host to their end, unless the plan omits that host.
pub async fn run_clients(plan: &Plan, host: u32, clients: impl Iterator<Item: Future<Output = ()> + 'static>) {
    if plan.part.has(&format!("client{host}")) {
        for task in Vec::from_iter(clients.map(spawn_local)) {
            task.await.expect("the client does not panic");
        }
    }
}
