//! Splits five nodes 2 | 3 while Redis clients on both sides write the same mergeable keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv::client::Client;
use kv_core::bucket::CollectionMode;
use kv_core::id::NodeId;
use kv_test_support::native::{framed, greet, hello};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::resp::{Redis, Reply, leaves};
use kv_testing::wait_until_ready;
use kv_wire::message::{ToClient, ToNode};
use kv_wire::report::{Inspect, Inspection, RingReport};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::chaos::network::Network;
use crate::chaos::run::READY_WITHIN;
use crate::chaos::schedule::Fault;

const NODES: u32 = 5;
const SMALL_SIDE: [u32; 2] = [1, 4];
/// Enough for every way in which the split can divide a key's primaries.
const KEYS: u32 = 12;
/// The members that each set has before the split, which make it paged.
const OLD_MEMBERS: u32 = 300;
const DETECTED_WITHIN: Duration = Duration::from_secs(30);
const CONVERGED_WITHIN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);
/// No command may fail, so a stall of the test machine must not look like the failure of a node on the same side.
const TIMING: &str = "[timing]\npeer_timeout_ms = 8000\n";
/// The small side has leases when its clients start, and loses them during the split.
const COORDINATION: &str = "session_timeout_ms = 18000\nauto_remove_after = \"never\"\n";
/// Longer than the request timeout, so that a command which waits for the other side fails.
const WRITING_MIN: Duration = Duration::from_secs(8);

/// The contents of all keys, as the replies to the commands that read them.
type Contents = BTreeMap<String, BTreeSet<String>>;

/// What one client has done to the keys with one number.
#[derive(Default)]
struct Changes {
    increments: u32,
    added: Vec<String>,
    removed: Vec<String>,
}

/// What one client has done.
struct Session {
    node: u32,
    changes: Vec<Changes>,
}

/// Keeps the cluster split for `length`. Panics if a command fails or the merged values are not exact.
pub async fn run(length: Duration) {
    let mut network = Network::of_relays(NODES);
    let (own, coordination) = (TIMING.into(), COORDINATION.into());
    let sites = network.carrier.sites().clone();
    let setup =
        Setup { nodes: NODES, sites: sites.clone(), own, coordination, all_protocols: true, ..Setup::default() };
    let mut cluster = Cluster::prepare(setup);
    let addresses = Vec::from_iter(cluster.redis_addresses.values().cloned());
    (1..=NODES).for_each(|id| cluster.run(id));
    let servers = cluster.addresses.iter().map(|(id, address)| (NodeId(*id), address.clone())).collect();
    wait_until_ready(&servers, READY_WITHIN).await.unwrap();
    let client = Client::connect(cluster.addresses.values()).await.unwrap();
    client.set_bucket("default", [("collections", "merge")]).await.unwrap();
    for node in servers.keys() {
        let merges = |report: &RingReport| report.buckets.iter().any(|(_, b)| b.collections == CollectionMode::Merge);
        while !matches!(client.inspect(*node, Inspect::Ring).await.unwrap(), Inspection::Ring(ring) if merges(&ring)) {
            sleep(PAUSE).await;
        }
    }
    let old = Vec::from_iter((0..OLD_MEMBERS).map(|member| format!("old{member}")));
    let mut redis = Redis::connect(&addresses[0]).await;
    for key in 0..KEYS {
        assert_eq!(redis.ask(&format!("SADD set{key} {}", old.join(" "))).await, OLD_MEMBERS.to_string());
        assert_eq!(redis.ask(&format!("SET counter{key} 1000")).await, "OK");
    }

    network.begin(0, Fault::Split(SMALL_SIDE.into())).unwrap();
    let began = Instant::now();
    for (node, site) in &sites {
        while !has_detected_split(*node, &site.listen).await {
            assert!(began.elapsed() < DETECTED_WITHIN, "node {node} has not detected the split");
            sleep(5 * PAUSE).await;
        }
    }
    let healed = (began + length).max(Instant::now() + WRITING_MIN);
    // The clients go on for a moment after the split has ended.
    let stop = healed + Duration::from_secs(2);
    let writers = (1..).zip(addresses.clone()).map(|(node, address)| write(node, address, stop));
    let writers: JoinSet<_> = writers.collect();
    tokio::time::sleep_until(healed).await;
    network.end(0).unwrap();
    let sessions = writers.join_all().await;

    let expected = expected(&old, &sessions);
    for address in &addresses {
        while let Some(difference) = difference(address, &expected).await {
            assert!(healed.elapsed() < CONVERGED_WITHIN, "{address} has not converged: {difference}");
            sleep(PAUSE).await;
        }
    }
    let rounds: u32 = sessions.iter().flat_map(|session| &session.changes).map(|changes| changes.increments).sum();
    println!("merging: {} commands without an error; exact {:.1?} after healing", 4 * rounds, healed.elapsed());
}

/// Whether `node` has links to the nodes on its side and to no others. `listen` bypasses its relay, which holds the
/// clients of the small side too.
async fn has_detected_split(node: u32, listen: &str) -> bool {
    let (_, mut reader) = greet(listen, &hello()).await;
    reader.get_mut().write_all(&framed(&[ToNode::Inspect { id: 1, what: Inspect::Status }].as_slice())).await.unwrap();
    let answers: Vec<ToClient> = reader.read_one().await.unwrap().expect("the node is running");
    let [ToClient::Shown { result: Ok(report), .. }] = &answers[..] else { panic!("{answers:?}") };
    let Inspection::Status(status) = &**report else { panic!("{report:?}") };
    status.peers.iter().all(|peer| peer.up == (SMALL_SIDE.contains(&peer.node.0) == SMALL_SIDE.contains(&node)))
}

async fn write(node: u32, address: String, stop: Instant) -> Session {
    let mut redis = Redis::connect(&address).await;
    let changes = Vec::from_iter((0..KEYS).map(|_| Changes::default()));
    let mut session = Session { node, changes };
    for key in (0..KEYS).cycle().take_while(|_| Instant::now() < stop) {
        let changes = &mut session.changes[key as usize];
        changes.increments += 1;
        let round = changes.increments;
        let new = format!("new{node}-{round}");
        // A side without a primary cannot see the old members, so its attempts to remove them reply 0.
        let victim = if round.is_multiple_of(2) {
            format!("new{node}-{}", round - 1)
        } else {
            format!("old{}", round * 5 + node)
        };
        let commands = [
            format!("HSET hash{key} node{node} {node}:{round}"),
            format!("SADD set{key} {new}"),
            format!("SREM set{key} {victim}"),
            format!("INCRBY counter{key} {node}"),
        ];
        let mut replies = vec![];
        for command in commands {
            let reply = redis.ask_all(&[&command]).await.expect("the node is running").remove(0);
            let Reply::Integer(number) = reply else { panic!("node {node}: {command}: {reply}") };
            replies.push(number);
        }
        changes.added.push(new);
        changes.removed.extend((replies[2] == 1).then_some(victim));
        sleep(PAUSE).await;
    }
    session
}

fn expected(old: &[String], sessions: &[Session]) -> Contents {
    let mut contents = Contents::new();
    for key in 0..KEYS as usize {
        let (mut members, mut fields, mut sum) = (BTreeSet::from_iter(old.iter().cloned()), BTreeSet::new(), 1000);
        for Session { node, changes } in sessions {
            let Changes { increments, added, removed } = &changes[key];
            members.extend(added.iter().cloned());
            members.retain(|member| !removed.contains(member));
            fields.extend((*increments > 0).then(|| format!("{node}:{increments}")));
            sum += node * increments;
        }
        contents.insert(format!("SMEMBERS set{key}"), members);
        contents.insert(format!("HVALS hash{key}"), fields);
        contents.insert(format!("GET counter{key}"), [sum.to_string()].into());
    }
    contents
}

async fn difference(address: &str, expected: &Contents) -> Option<String> {
    let replies = Redis::connect(address).await.ask_all(&Vec::from_iter(expected.keys())).await;
    expected.iter().zip(replies.expect("the node is running")).find_map(|((command, expected), reply)| {
        let found = BTreeSet::from_iter(leaves(&reply));
        let differing = Vec::from_iter(found.symmetric_difference(expected));
        (!differing.is_empty()).then(|| format!("{command} differs in {differing:?}"))
    })
}
