//! A stream of strict requests for keys that keep enough primaries during the outage, and checks of the results.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kv::client::{Client, ClientError, Failure};
use kv_test_support::ring::{candidate_keys, primaries};
use kv_test_support::wait::patient;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Gone, SESSION};

/// The lease renewal interval plus some slack. A lease may be this much shorter when the majority is lost.
const RENEWED_WITHIN: Duration = Duration::from_millis(1500);
const KEYS: usize = 20;
/// The pause between requests.
const EVERY: Duration = Duration::from_millis(20);

/// The timing and result of one request.
pub struct Told {
    asked: Instant,
    answered: Instant,
    /// The operation and key.
    what: String,
    result: Result<(), ClientError>,
}

impl Told {
    fn is_refused_as_stale(&self) -> bool {
        matches!(self.result, Err(ClientError::Failure(Failure::RingMayBeStale { .. })))
    }
}

pub struct Strict {
    stop: Arc<AtomicBool>,
    told: Arc<Mutex<Vec<Told>>>,
    task: JoinHandle<()>,
}

impl Strict {
    /// Alternates strict writes and reads at w = r = `quorum`, on keys that need none of the `going` nodes.
    pub fn start(client: &Client, quorum: u8, going: &[u32]) -> Strict {
        let (stop, told) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let keys = keys(client, quorum, going);
        let task = tokio::spawn(work(client.clone(), quorum, keys, stop.clone(), Arc::clone(&told)));
        Strict { stop, told, task }
    }

    /// Whether a request sent after `moment` has succeeded.
    pub fn is_served_since(&self, moment: Instant) -> bool {
        let told = self.told.lock().unwrap();
        told.iter().rev().take_while(|told| told.asked > moment).any(|told| told.result.is_ok())
    }

    /// Stops the stream and returns all results in order.
    pub async fn stop(self) -> Vec<Told> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
        std::mem::take(&mut self.told.lock().unwrap())
    }
}

fn keys(client: &Client, quorum: u8, going: &[u32]) -> Vec<String> {
    let live = |name: &str| primaries(client, name).iter().filter(|id| !going.contains(id)).count();
    let keys = Vec::from_iter(candidate_keys("strict-").filter(|name| live(name) >= usize::from(quorum)).take(KEYS));
    assert_eq!(keys.len(), KEYS, "too few keys keep {quorum} primaries");
    keys
}

async fn work(client: Client, quorum: u8, keys: Vec<String>, stop: Arc<AtomicBool>, told: Arc<Mutex<Vec<Told>>>) {
    for (turn, key) in keys.iter().cycle().enumerate() {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let asked = Instant::now();
        let (what, result) = if (turn / keys.len()).is_multiple_of(2) {
            ("put", client.put(key, turn.to_string()).w(quorum).strict().await.map(drop))
        } else {
            ("get", client.get(key).r(quorum).strict().await.map(drop))
        };
        let what = format!("{what} {key}");
        told.lock().unwrap().push(Told { asked, answered: Instant::now(), what, result });
        sleep(EVERY).await;
    }
}

/// Asserts that requests succeed until the leases expire, and then fail only for lack of a lease.
pub fn judge(all: &[Told], gone: &Gone) {
    let (lost, back) = (gone.time.start, gone.time.end);
    let lease = SESSION * 9 / 10;
    let (over_first, over_last) = (lost + lease - patient(RENEWED_WITHIN).min(lease), lost + lease);
    let (mut served, mut unknown, mut between, mut refused) = (0, 0, 0, 0);
    for told in all {
        let Told { asked, answered, what, result } = told;
        let at = asked.checked_duration_since(lost);
        if *answered < over_first {
            match result {
                Ok(()) => served += 1,
                Err(error) if error.outcome_unknown() && gone.is_unnoticed(*answered) => unknown += 1,
                Err(error) => panic!("{what} was refused {at:?} after the loss, while there were leases: {error}"),
            }
        } else if *asked > over_last && *answered < back {
            assert!(told.is_refused_as_stale(), "{what} {at:?} after the loss, without a lease: {result:?}");
            refused += 1;
        } else if *answered < back {
            between += 1;
        }
    }
    let first = all.iter().find(|told| told.is_refused_as_stale());
    println!(
        "strict: {served} served until {:?} after the loss ({unknown} in flight at it have an unknown outcome), {between} while \
         leases ended (the first refusal {:?} after the loss), then {refused} refused as RingMayBeStale",
        over_first - lost,
        first.and_then(|told| told.asked.checked_duration_since(lost)),
    );
    assert!(served > 0 && refused > 0);
}
