//! A Redis client that increments counters with transactions and scripts, and competes for locks.

use std::time::Duration;

use kv_checkers::history::{Call, ClientId, Outcome, Quorums};
use kv_core::key::Key;
use kv_test_support::resp::{Redis, Reply};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use crate::recorder::Recorder;
use crate::redis_clients::{REPLY_TIMEOUT, connect};
use crate::workload::N;

/// How long a client holds a lock.
const TURN: Duration = Duration::from_millis(20);
/// The maximum attempts to release a lock while the outcome is unknown.
const ATTEMPTS: u32 = 5;

/// The quorums of an atomic read-modify-write.
const MAJORITY: Quorums = Quorums { n: N, r: 2, w: 2, pr: 2, pw: 2, sloppy: false, local: false };

/// Adds three and subtracts two, so that partial execution shows in the sum.
const SCRIPT: &str = "redis.call('incrby', KEYS[1], 3) if ARGV[1] == 'fail' then error('no') end return redis.call('decrby', KEYS[1], 2)";

/// Keeps its connection to the first node that it reaches.
#[derive(Default)]
pub struct Programmer {
    connection: Option<Redis>,
    /// The number of lock attempts so far, which makes each token unique.
    locks: u64,
}

impl Programmer {
    /// Increments the counter by one, or runs a script that fails halfway.
    pub async fn count(&mut self, key: &Key, id: ClientId, recorder: &Recorder, rng: &mut StdRng) {
        let name = String::from_utf8_lossy(&key.name).into_owned();
        let operation = recorder.invoke(id, key, MAJORITY, Call::Count);
        let outcome = match rng.random_range(0..5) {
            0..2 => {
                let commands = ["MULTI", &format!("INCRBY {name} 3"), &format!("DECRBY {name} 2"), "EXEC"];
                match self.ask(&commands).await {
                    Ok(Reply::Array(sums)) => outcome(sums.last().cloned()),
                    other => outcome(other.ok()),
                }
            }
            way => {
                let argument = if way == 2 { "fail" } else { "go on" };
                let reply = self.ask(&[&format!("EVAL \"{SCRIPT}\" 1 {name} \"{argument}\"")]).await;
                outcome(reply.ok())
            }
        };
        recorder.answer(operation, outcome);
    }

    /// Acquires the lock if it is free, holds it briefly, and releases it.
    pub async fn take_turns(&mut self, key: &Key, id: ClientId, recorder: &Recorder) {
        let name = String::from_utf8_lossy(&key.name).into_owned();
        self.locks += 1;
        let token = format!("{}-{}", id.0, self.locks);
        let lock = recorder.invoke(id, key, MAJORITY, Call::Lock);
        let taken = self.ask(&[&format!("SET {name} {token} NX")]).await;
        let outcome = match taken {
            Ok(Reply::Status(_)) => Outcome::Written,
            Ok(Reply::Null) => Outcome::Failed("somebody has it".into()),
            other => outcome(other.ok()),
        };
        let may_have_it = !matches!(outcome, Outcome::Failed(_));
        recorder.answer(lock, outcome);
        if !may_have_it {
            return;
        }
        sleep(TURN).await;
        let unlock = recorder.invoke(id, key, MAJORITY, Call::Unlock);
        for _ in 0..ATTEMPTS {
            if let Ok(Reply::Integer(_)) = self.ask(&[&format!("DELEX {name} IFEQ {token}")]).await {
                return recorder.answer(unlock, Outcome::Written);
            }
        }
        recorder.answer(unlock, Outcome::Unknown("nobody says".into()));
    }

    /// Sends the commands and returns the last reply. Fails if the connection is lost or times out.
    async fn ask(&mut self, commands: &[&str]) -> Result<Reply, ()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => dial().await.ok_or(())?,
        };
        let replies = timeout(REPLY_TIMEOUT, connection.ask_all(commands)).await.ok().flatten();
        let last = replies.and_then(|mut replies| replies.pop()).ok_or(())?;
        self.connection = Some(connection);
        Ok(last)
    }
}

/// Connects to the first reachable node. Most nodes are unreachable from any one client.
async fn dial() -> Option<Redis> {
    for node in 1..=N {
        if let Some(connection) = connect(node.into(), &[]).await {
            return Some(connection);
        }
    }
    None
}

fn outcome(reply: Option<Reply>) -> Outcome {
    match reply {
        Some(Reply::Integer(sum)) => Outcome::Sum(sum),
        Some(Reply::Error(error)) if !error.starts_with("UNKNOWN") => Outcome::Failed(error),
        other => Outcome::Unknown(format!("{other:?}")),
    }
}
