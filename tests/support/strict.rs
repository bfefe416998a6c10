//! A load of strict writes and reads with overlapping quorums, so no read may miss a write acknowledged before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv::client::{Client, ClientError};
use tokio::task::JoinSet;

use crate::load::REST;

#[derive(Default)]
pub struct Done {
    /// Acknowledged writes.
    pub written: u64,
    /// Successful reads.
    pub read: u64,
    /// Requests that were refused or have an unknown outcome.
    pub failed: u64,
    /// The error of a task's last failed request.
    pub failure: Option<ClientError>,
}

pub struct StrictLoad {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<Done>,
}

impl StrictLoad {
    /// Starts `tasks` tasks. Each increments the number in its own key at w = 2 and reads it at r = 2, with n = 3.
    /// Reading less than the last acknowledged number fails the test.
    pub fn start(client: &Client, tasks: usize) -> StrictLoad {
        let stop = Arc::new(AtomicBool::new(false));
        let mut running = JoinSet::new();
        for task in 0..tasks {
            running.spawn(work(client.clone(), format!("strict-{task}"), stop.clone()));
        }
        StrictLoad { stop, tasks: running }
    }

    /// Stops the load once the requests in flight have completed.
    pub async fn stop(self) -> Done {
        self.stop.store(true, Ordering::Relaxed);
        let add = |all: Done, done: Done| Done {
            written: all.written + done.written,
            read: all.read + done.read,
            failed: all.failed + done.failed,
            failure: all.failure.or(done.failure),
        };
        self.tasks.join_all().await.into_iter().fold(Done::default(), add)
    }
}

async fn work(client: Client, key: String, stop: Arc<AtomicBool>) -> Done {
    let (mut done, mut acknowledged) = (Done::default(), 0);
    for number in 1_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        match client.put(&key, number.to_string()).w(2).strict().await {
            Ok(_) => (acknowledged, done.written) = (number, done.written + 1),
            Err(error) => (done.failed, done.failure) = (done.failed + 1, Some(error)),
        }
        match client.get(&key).r(2).strict().await {
            Ok(read) => {
                done.read += 1;
                let numbers =
                    read.values.iter().map(|value| String::from_utf8_lossy(&value.bytes).parse::<u64>().unwrap());
                let newest = numbers.max().unwrap_or(0);
                assert!(newest >= acknowledged, "{key}: {newest} was read after {acknowledged} was acknowledged");
            }
            Err(error) => (done.failed, done.failure) = (done.failed + 1, Some(error)),
        }
        tokio::time::sleep(REST).await;
    }
    done
}
