//! The faults that need a host for each node: `make chaos HOSTS=1`.
//!
//! In every other round, one node has a single fault throughout, and the other nodes must make [`progress`]. The
//! remaining rounds get short faults of the same kinds, besides their usual ones.

use std::time::Duration;

use kv::client::{Client, ClientError};
use kv_wire::tree::TreeRequest;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::chaos::schedule::{Fault, Round, Strike};

/// After this time, a healthy majority must serve every request (P17).
const DEADLINE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);
const TRANSACTIONAL: &str = "transactional";
/// Each [`Filter`], of which [`Filter::All`] flaps, and a vanished host.
const KINDS: usize = 6;

/// Which packets between one node and the other nodes are dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Filter {
    IncomingConnections,
    NewIncomingConnections,
    OutgoingConnections,
    LargePackets,
    All,
}

pub fn has_lasting_fault(round: usize) -> bool {
    round.is_multiple_of(2)
}

pub fn add_faults(rounds: &mut [Round], seed: u64, nodes: u32) {
    let rng = &mut StdRng::seed_from_u64(!seed);
    let first_kind = rng.random_range(0..KINDS);
    for (number, round) in rounds.iter_mut().enumerate() {
        if has_lasting_fault(number) {
            round.strikes = strikes(rng, (first_kind + number / 2) % KINDS, nodes, Duration::ZERO, round.length);
            continue;
        }
        // No host vanishes here, because its process may have another fault.
        for kind in 0..KINDS - 1 {
            let from = round.length.mul_f64(rng.random_range(0.0..0.8));
            let until = from + round.length.mul_f64(rng.random_range(0.02..0.2));
            round.strikes.extend(strikes(rng, kind, nodes, from, until));
        }
        round.strikes.sort_by_key(|strike| strike.from);
    }
}

fn strikes(rng: &mut StdRng, kind: usize, nodes: u32, from: Duration, until: Duration) -> Vec<Strike> {
    let node = rng.random_range(1..=nodes);
    let filter = |filter| vec![Strike { from, until, fault: Fault::Filter(node, filter) }];
    match kind {
        0 => filter(Filter::IncomingConnections),
        1 => filter(Filter::NewIncomingConnections),
        2 => filter(Filter::OutgoingConnections),
        3 => filter(Filter::LargePackets),
        4 => {
            let down = Duration::from_millis(rng.random_range(1500..4000));
            let period = down + Duration::from_millis(rng.random_range(500..5000));
            let starts = (0..).map(|flap| from + period * flap).take_while(|start| *start < until);
            let flap = |from| Strike { from, until: until.min(from + down), fault: Fault::Filter(node, Filter::All) };
            starts.map(flap).collect()
        }
        // The split drops the resets of the killed process.
        _ => [Fault::Split(vec![node]), Fault::Kill(vec![node])].map(|fault| Strike { from, until, fault }).into(),
    }
}

pub async fn create_bucket(client: &Client) -> Result<(), String> {
    let properties = vec![("transactions".into(), "true".into()), ("shards".into(), "5".into())];
    let request = TreeRequest::SetBucket { bucket: TRANSACTIONAL.into(), properties };
    client.tree(request).await.map(drop).map_err(|error| format!("cannot create a transactional bucket: {error}"))
}

/// Sends large writes, increments and metadata changes during a round. None may fail after the [`DEADLINE`].
pub async fn progress(client: &Client, round: &Round) -> Result<(), String> {
    let began = Instant::now();
    let mut last_failure = Duration::ZERO;
    let mut number = 0;
    // The end of the fault is another change, which may fail a request.
    while began.elapsed() + Duration::from_secs(2) < round.length {
        let sent = began.elapsed();
        number += 1;
        if let Err(error) = send(client, number).await {
            last_failure = sent;
            if sent > DEADLINE {
                return Err(format!("a request failed {sent:?} into {:?}: {error}", round.strikes[0].fault));
            }
        }
        sleep(PAUSE).await;
    }
    println!("chaos: under {:?}, no request failed after {last_failure:.1?}", round.strikes[0].fault);
    Ok(())
}

async fn send(client: &Client, number: u32) -> Result<(), ClientError> {
    let large = vec![b'x'; 4000];
    for bucket in ["progress", TRANSACTIONAL] {
        client.put(format!("large-{}", number % 32), large.clone()).bucket(bucket).await?;
        client.add(format!("counter-{}", number % 32), 1).bucket(bucket).await?;
    }
    if number.is_multiple_of(10) {
        let create = TreeRequest::Create { path: "/chaos-".into(), data: large.into(), sequential: true, held: false };
        client.tree(create).await?;
    }
    Ok(())
}
