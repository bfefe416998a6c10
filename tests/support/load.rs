//! A steady background load of writes and reads that records every acknowledged write.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kv::client::{Client, ClientError, Get};
use tokio::task::JoinSet;

use crate::lock::lock;
use crate::wait::until;

/// The pause after each write and read pair. Without it, the load starves the nodes and other tests of CPU.
pub const REST: Duration = Duration::from_millis(20);

/// The number of successful writes that counts as progress.
const SOME: usize = 100;

const CHECKED_AT_ONCE: usize = 500;

#[derive(Default)]
pub struct Done {
    /// Every acknowledged write. No key is written twice.
    pub acknowledged: BTreeMap<String, String>,
    /// The time, description and error of each failed request.
    pub failures: Vec<(Instant, String, ClientError)>,
    /// Stale reads, which missed a write acknowledged before they began. Must be empty while a quorum of each key's
    /// primaries is up.
    pub behind: Vec<(Instant, String)>,
    /// Requests sent, including those that failed.
    pub requests: usize,
}

pub struct Load {
    stop: Arc<AtomicBool>,
    progress: Arc<Progress>,
    tasks: JoinSet<Done>,
}

struct Progress {
    /// Successful writes.
    answered: AtomicUsize,
    /// When the latest successful write was sent.
    asked: Mutex<Instant>,
}

impl Load {
    /// Starts `tasks` tasks. Each repeatedly writes a new key at w = 2 and reads one of its earlier keys at r = 2.
    pub fn start(client: &Client, tasks: usize) -> Load {
        Load::start_at(2, client, tasks)
    }

    /// Like [`Load::start`], with `name` as the key prefix.
    pub fn start_named(name: &str, client: &Client, tasks: usize) -> Load {
        Load::run(name, 2, REST, client, tasks)
    }

    /// Like [`Load::start`], with w = r = `quorum`.
    pub fn start_at(quorum: u8, client: &Client, tasks: usize) -> Load {
        Load::run("load", quorum, REST, client, tasks)
    }

    /// Like [`Load::start`], pausing for `rest` after each write and read pair.
    pub fn start_paced(rest: Duration, client: &Client, tasks: usize) -> Load {
        Load::run("load", 2, rest, client, tasks)
    }

    fn run(name: &str, quorum: u8, rest: Duration, client: &Client, tasks: usize) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let progress = Arc::new(Progress { answered: AtomicUsize::new(0), asked: Mutex::new(Instant::now()) });
        let mut running = JoinSet::new();
        for task in 0..tasks {
            running.spawn(work(client.clone(), quorum, rest, format!("{name}-{task}"), stop.clone(), progress.clone()));
        }
        Load { stop, progress, tasks: running }
    }

    /// Waits for more writes to succeed.
    pub async fn goes_on(&self) {
        self.goes_on_after(Instant::now()).await;
    }

    /// Waits until writes sent after `moment` have succeeded.
    pub async fn goes_on_after(&self, moment: Instant) {
        tokio::time::sleep_until(moment.into()).await;
        let made_after = async || (*lock(&self.progress.asked) > moment).then_some(());
        until("the load gets there", made_after).await;
        let enough = self.progress.answered.load(Ordering::Relaxed) + SOME;
        let answered = async || (self.progress.answered.load(Ordering::Relaxed) >= enough).then_some(());
        until("the load goes on", answered).await;
    }

    /// Stops the load once the requests in flight have completed.
    pub async fn stop(self) -> Done {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Done::default();
        for mut done in self.tasks.join_all().await {
            all.acknowledged.append(&mut done.acknowledged);
            all.failures.append(&mut done.failures);
            all.behind.append(&mut done.behind);
            all.requests += done.requests;
        }
        all
    }
}

async fn work(
    client: Client,
    quorum: u8,
    rest: Duration,
    name: String,
    stop: Arc<AtomicBool>,
    progress: Arc<Progress>,
) -> Done {
    let succeeded = |asked| {
        progress.answered.fetch_add(1, Ordering::Relaxed);
        *lock(&progress.asked) = asked;
    };
    let mut done = Done::default();
    for turn in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let (key, value) = (format!("{name}-{turn}"), format!("value {turn} of {name}"));
        let asked = Instant::now();
        match client.put(&key, value.clone()).w(quorum).await {
            Ok(_) => {
                succeeded(asked);
                done.acknowledged.insert(key, value);
            }
            Err(error) => done.failures.push((Instant::now(), format!("put {key}"), error)),
        }
        let earlier = format!("{name}-{}", turn / 2);
        let expected = done.acknowledged.get(&earlier);
        match client.get(&earlier).r(quorum).await {
            Ok(read) if expected.is_some() => {
                let value = read.value().map(|value| String::from_utf8_lossy(value).into_owned());
                if value.as_ref() != expected {
                    done.behind.push((Instant::now(), earlier));
                }
            }
            Ok(_) => {}
            Err(error) => done.failures.push((Instant::now(), format!("get {earlier}"), error)),
        }
        done.requests += 2;
        tokio::time::sleep(rest).await;
    }
    done
}

/// Reads every acknowledged key at `r`. Returns the keys that are missing or have a different value.
pub async fn lost(client: &Client, acknowledged: &BTreeMap<String, String>, r: u8) -> Vec<String> {
    let mut lost = vec![];
    let all: Vec<_> = acknowledged.iter().collect();
    for some in all.chunks(CHECKED_AT_ONCE) {
        let reads = client.multi_get(some.iter().map(|(key, _)| Get::new(key).r(r))).await;
        for ((key, value), read) in some.iter().zip(reads) {
            let read = read.unwrap_or_else(|error| panic!("reading {key} at r = {r}: {error}"));
            let found: Vec<_> = read.siblings().collect();
            if found[..] != [value.as_bytes()] {
                lost.push((*key).clone());
            }
        }
    }
    lost
}
