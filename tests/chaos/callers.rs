//! Measures how long callers wait while nodes fail one at a time.
//!
//! Many applications have only a list of nodes, and try the next one after an error or a timeout. These callers do the
//! same, for every protocol and kind of request, while nodes are killed, paused and partitioned in turn. The measure is
//! the time from the first attempt to the first success, whatever errors came in between. Finally, each caller requests
//! every key once more to check that no key is stuck.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::io;
use std::time::Duration;

use kv::client::Client;
use kv_core::id::NodeId;
use kv_test_support::process::{Cluster, Setup};
use kv_testing::wait_until_ready;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::chaos::databases;
use crate::chaos::nemesis::Nemesis;
use crate::chaos::network::Network;
use crate::chaos::run::{READY_WITHIN, keep_logs};
use crate::chaos::schedule::{Round, in_turn};

const NODES: u32 = 5;
/// Callers per protocol and kind of request.
const ALIKE: u32 = 2;
/// Keys per kind of request, shared by all callers.
const KEYS: u32 = 30;
/// The timeout of one attempt.
const PATIENCE: Duration = Duration::from_secs(1);
/// The delay before trying the next node.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// The longest pause between two requests of a caller.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A caller abandons a request after this long.
const GIVE_UP: Duration = Duration::from_secs(30);
/// A longer wait fails the test.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The protocol that a caller uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Door {
    Native,
    Redis,
    Http,
}

/// The kind of request that a caller sends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    /// A write without a causal context.
    Write,
    Read,
    /// A write that depends on the current value.
    Condition,
}

/// The time that one request took, including retries.
struct Wait {
    began: Instant,
    took: Duration,
    /// The address and error of the last failed attempt.
    told: String,
}

struct Caller {
    /// Distinguishes callers with the same protocol and kind.
    number: u32,
    door: Door,
    kind: Kind,
    client: Client,
    /// Each node's address for this caller's protocol.
    nodes: Vec<String>,
    /// The index of the node currently in use.
    node: usize,
    rng: StdRng,
    requests: u32,
    longest: Wait,
}

/// Runs for `length` with the faults of `seed`. If a caller waited too long, saves the logs and panics.
pub async fn run(seed: u64, length: Duration) {
    println!("chaos: callers, seed {seed}");
    let network = Network::of(NODES);
    let sites = network.carrier.sites().clone();
    let coordination = "auto_remove_after = \"never\"\n".into();
    let mut cluster =
        Cluster::prepare(Setup { nodes: NODES, coordination, sites, all_protocols: true, ..Setup::default() });
    databases::configure(&cluster);
    let doors = [
        (Door::Native, &cluster.addresses),
        (Door::Redis, &cluster.redis_addresses),
        (Door::Http, &cluster.http_addresses),
    ];
    let doors = BTreeMap::from(doors.map(|(door, addresses)| (door, Vec::from_iter(addresses.values().cloned()))));
    cluster.ids().into_iter().for_each(|node| cluster.run(node));
    let reached = cluster.addresses.iter().map(|(node, address)| (NodeId(*node), address.clone())).collect();
    wait_until_ready(&reached, READY_WITHIN).await.unwrap();
    let mut nemesis = Nemesis { cluster, network, small_disk: None, counts: BTreeMap::new(), resident_kb_max: 0 };

    let (round, mut working) = (in_turn(seed, length, NODES), JoinSet::new());
    let began = Instant::now();
    for (door, kind) in
        doors.keys().flat_map(|door| [Kind::Write, Kind::Read, Kind::Condition].map(|kind| (*door, kind)))
    {
        for number in 0..ALIKE {
            let builder = Client::builder().servers(reached.values().cloned()).timeout(PATIENCE);
            let caller = Caller {
                number,
                door,
                kind,
                client: builder.connect().await.unwrap(),
                nodes: doors[&door].clone(),
                node: (number + kind as u32) as usize % NODES as usize,
                rng: StdRng::seed_from_u64(seed ^ (u64::from(number) << 40)),
                requests: 0,
                longest: Wait { began, took: Duration::ZERO, told: String::new() },
            };
            working.spawn(caller.work(began + round.length));
        }
    }
    let struck = nemesis.strike(&round).await;
    let callers = working.join_all().await;
    let (mut figures, mut is_stuck) = (String::new(), false);
    for caller in &callers {
        is_stuck |= caller.longest.took > WAIT_MAX;
        writeln!(figures, "  {caller} {}", faults(&round, began, &caller.longest)).unwrap();
    }
    let requests: u32 = callers.iter().map(|caller| caller.requests).sum();
    println!(
        "chaos: {requests} requests by callers who ask the next node; {:?}; the longest time without a success:",
        nemesis.counts
    );
    print!("{figures}");
    if is_stuck || struck.is_err() {
        let kept = keep_logs(&nemesis.cluster, seed);
        panic!(
            "a caller waited for more than {WAIT_MAX:?}, or {struck:?}; KV_CHAOS_SEED={seed}; logs are in {}",
            kept.display()
        );
    }
}

/// Describes the faults that overlapped a wait.
fn faults(round: &Round, began: Instant, wait: &Wait) -> String {
    let (from, until) = (wait.began - began, wait.began + wait.took - began);
    let overlaps = round.strikes.iter().filter(|strike| strike.from <= until && strike.until >= from);
    overlaps
        .map(|strike| {
            format!("{:?} from {:.1} to {:.1} s", strike.fault, strike.from.as_secs_f64(), strike.until.as_secs_f64())
        })
        .collect::<Vec<_>>()
        .join(", ")
}

impl Caller {
    async fn work(mut self, until: Instant) -> Caller {
        while Instant::now() < until {
            let key = self.rng.random_range(0..KEYS);
            self.succeed(key).await;
            sleep(PAUSE_MAX.mul_f64(self.rng.random())).await;
        }
        for key in 0..KEYS {
            self.succeed(key).await;
        }
        self
    }

    /// Tries the nodes in turn until the request succeeds or `GIVE_UP` has passed.
    async fn succeed(&mut self, key: u32) {
        self.requests += 1;
        let (began, mut told) = (Instant::now(), String::new());
        while began.elapsed() < GIVE_UP {
            let at = self.nodes[self.node].clone();
            match timeout(PATIENCE, self.ask(&at, key)).await {
                Ok(Ok(())) => break,
                Ok(Err(refusal)) => told = format!("{at}: {refusal}"),
                Err(_) => told = format!("{at}: no answer"),
            }
            self.node = (self.node + 1) % self.nodes.len();
            sleep(RETRY_AFTER).await;
        }
        if began.elapsed() > self.longest.took {
            self.longest = Wait { began, took: began.elapsed(), told };
        }
    }

    async fn ask(&self, at: &str, key: u32) -> Result<(), String> {
        let (value, counter, plain) = (self.requests, format!("counter-{key}"), format!("plain-{key}"));
        let claim = format!("claim-{}-{value}", self.number);
        let answer = match (self.door, self.kind) {
            (Door::Native, Kind::Write) => return told(self.client.put(plain, value.to_string()).await),
            (Door::Native, Kind::Read) => return told(self.client.get(plain).await),
            (Door::Native, Kind::Condition) => return told(self.client.add(counter, 1).await),
            (Door::Redis, Kind::Write) => exchange(at, format!("SET {plain} {value}\r\nQUIT\r\n")).await,
            (Door::Redis, Kind::Read) => exchange(at, format!("GET {plain}\r\nQUIT\r\n")).await,
            (Door::Redis, Kind::Condition) => exchange(at, format!("INCR {counter}\r\nQUIT\r\n")).await,
            (Door::Http, Kind::Write) => exchange(at, http("PUT", &plain, "", value)).await,
            (Door::Http, Kind::Read) => exchange(at, http("GET", &plain, "", value)).await,
            (Door::Http, Kind::Condition) => exchange(at, http("PUT", &claim, "If-None-Match: *\r\n", value)).await,
        };
        let answer = answer.map_err(|error| error.to_string())?;
        let first = answer.lines().next().unwrap_or_default();
        let is_refused = match self.door {
            // "Not found" and "already exists" count as successes.
            Door::Http => !["200", "204", "300", "404", "412"].iter().any(|status| first.contains(status)),
            _ => first.is_empty() || first.starts_with('-'),
        };
        if is_refused { Err(answer) } else { Ok(()) }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Caller { door, kind, longest, .. } = self;
        let told: String = longest.told.escape_debug().take(200).collect();
        write!(f, "{:.2} s  {door:?} {kind:?}: {told};", longest.took.as_secs_f64())
    }
}

fn told<T, E: fmt::Display>(result: Result<T, E>) -> Result<(), String> {
    result.map(drop).map_err(|error| error.to_string())
}

fn http(method: &str, key: &str, condition: &str, value: u32) -> String {
    let value = value.to_string();
    let head = "Host: localhost\r\nConnection: close\r\nContent-Type: text/plain\r\n";
    let length = value.len();
    format!("{method} /buckets/default/keys/{key} HTTP/1.1\r\n{head}{condition}Content-Length: {length}\r\n\r\n{value}")
}

/// Sends a request on a new connection and reads until the server closes it.
async fn exchange(at: &str, request: String) -> io::Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect(at).await?, vec![]);
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_end(&mut answer).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
