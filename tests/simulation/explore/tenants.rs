//! Users whose ACL rules allow one key of one database, and then lose it while their connections stay open.
//!
//! No node may serve a key or a database that the rules never allowed, or any read that was sent after the revocation
//! was acknowledged. A lone `GET` takes the short path to the leader, and one after a `PING` the general path.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use kv_test_support::resp::{Redis, Reply};
use tokio::time::{Instant, sleep, timeout};

use crate::redis_clients::{REPLY_TIMEOUT, RETRY_PAUSE, connect};

/// It is transactional. The other workloads use lower numbers.
pub const DATABASE: u32 = 15;
/// Before and after the revocation.
const READING_TIME: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
/// The users take turns.
const REVOCATIONS: [&str; 3] = ["clearselectors", "clearselectors (+get ~granted db=0)", "clearselectors (+set ~*)"];

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Granted,
    Revoked,
    Ended,
}

pub async fn run(nodes: u32, duration: Duration) -> Result<(), String> {
    let end = Instant::now() + duration;
    for (number, revocation) in REVOCATIONS.iter().cycle().enumerate() {
        let user = format!("tenant{number}");
        let rules = format!("reset on >secret +ping +select|{DATABASE} (+get %R~grant[e]d db={DATABASE})");
        if !set_rules(nodes, &user, &rules, end).await {
            break;
        }
        let stage = Cell::new(Stage::Granted);
        let revoke = async {
            sleep(READING_TIME).await;
            if set_rules(nodes, &user, revocation, end).await {
                stage.set(Stage::Revoked);
                sleep(READING_TIME).await;
            }
            stage.set(Stage::Ended);
            Ok(())
        };
        try_join(revoke, try_join_all((1..=nodes).map(|node| read(node, &user, &stage)))).await?;
    }
    Ok(())
}

/// Returns whether every node has confirmed the rules before `end`.
async fn set_rules(nodes: u32, user: &str, rules: &str, end: Instant) -> bool {
    let command = [format!("ACL SETUSER {user} {rules}")];
    for node in (1..=nodes).cycle().take_while(|_| Instant::now() < end) {
        let send = async { connect(node, &[]).await?.ask_all(&command).await };
        if let Ok(Some([Reply::Status(_)])) = timeout(REPLY_TIMEOUT, send).await.as_ref().map(Option::as_deref) {
            return true;
        }
        sleep(RETRY_PAUSE).await;
    }
    false
}

async fn read(node: u32, user: &str, stage: &Cell<Stage>) -> Result<(), String> {
    let setup = [format!("AUTH {user} secret"), format!("SELECT {DATABASE}")];
    let mut redis = None;
    let pipelines: [&[&str]; 4] = [&["GET granted"], &["GET other"], &["PING", "GET granted"], &["PING", "GET other"]];
    for pipeline in pipelines.into_iter().cycle() {
        let is_allowed = match stage.get() {
            Stage::Granted => pipeline.contains(&"GET granted"),
            Stage::Revoked => false,
            Stage::Ended => break,
        };
        if redis.is_none() {
            redis = connect(node, &[&setup[0], &setup[1]]).await;
        }
        match last_reply(redis.as_mut(), pipeline).await {
            None => redis = None,
            Some(Reply::Null) if !is_allowed => return Err(format!("node {node} serves {pipeline:?} to {user}")),
            Some(_) => {}
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

async fn last_reply(redis: Option<&mut Redis>, pipeline: &[&str]) -> Option<Reply> {
    timeout(REPLY_TIMEOUT, redis?.ask_all(pipeline)).await.ok()??.pop()
}
