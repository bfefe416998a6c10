//! One run: rounds of faults under a workload, convergence after each round, and the final checks.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kv::client::{Client, ClientError};
use kv_checkers::history::{Call, ClientId, Quorums, What, WriteId};
use kv_checkers::invariants;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::small_disk::SmallDisk;
use kv_testing::wait_until_ready;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::chaos::databases;
use crate::chaos::figures::Figures;
use crate::chaos::hosts;
use crate::chaos::nemesis::Nemesis;
use crate::chaos::network::Network;
use crate::chaos::peace::{converge, holdings};
use crate::chaos::recorder::Recorder;
use crate::chaos::schedule::{Targets, schedule};
use crate::chaos::workload::Worker;

pub const NODES: u32 = 5;
/// Concurrent clients.
const CLIENTS: u32 = 10;
/// The client that does the final reads.
const JUDGE: ClientId = ClientId(CLIENTS);
/// Quorums that require every primary.
const EVERYBODY: Quorums = Quorums { n: 3, r: 3, w: 3, pr: 3, pw: 3, sloppy: false, local: false };
/// The timeout for the cluster to form.
pub const READY_WITHIN: Duration = Duration::from_secs(60);
/// The clients' request timeout: long enough for responses, and shorter than most faults.
const CLIENT_PATIENCE: Duration = Duration::from_millis(2500);
const JUDGE_PATIENCE: Duration = Duration::from_secs(20);
/// Attempts per final read.
const FINAL_READS: usize = 5;
const PROGRESS_EVERY: Duration = Duration::from_secs(60);
/// How many violations are printed.
const TOLD_MAX: usize = 10;
/// Node settings: sweep misplaced data, retry rejected hints and compare replicas soon after a round, and require less
/// free space than the small disk has.
const OWN: &str = "disk_free_bytes_min = 67108864\n[transfer]\nsweep_interval_ms = 5000\n\
    [hints]\nretry_max_ms = 2000\n[anti_entropy]\ninterval_ms = 20000\n";
/// Sessions expire during the longer faults, and no node is removed automatically.
const COORDINATION: &str = "session_timeout_ms = 3000\nauto_remove_after = \"never\"\n";

/// Runs for `length` with the faults of `seed`. If a guarantee was violated, saves the logs and panics.
pub async fn run(seed: u64, length: Duration, network: Network, has_host_faults: bool) {
    let recorder = Arc::new(Recorder::new());
    let mut nemesis = set_up(seed, network);
    databases::configure(&nemesis.cluster);
    let ended = tokio::select! {
        ended = play(&mut nemesis, &recorder, seed, length, has_host_faults) => ended,
        interrupted = tokio::signal::ctrl_c() => Err(format!("interrupted: {interrupted:?}")),
    };
    let (convergence, troubles): (_, Vec<String>) = match ended {
        Ok((convergence, trouble)) => (convergence, trouble.into_iter().chain(judge(&recorder)).collect()),
        Err(trouble) => (vec![], vec![trouble]),
    };
    let figures = Figures { nemesis: &nemesis, tally: recorder.tally(), convergence };
    println!("chaos: {figures}");
    if !troubles.is_empty() {
        let kept = keep_logs(&nemesis.cluster, seed);
        for trouble in troubles.iter().take(TOLD_MAX) {
            println!("chaos: {trouble}");
        }
        panic!("{} promises broken under KV_CHAOS_SEED={seed}; logs are in {}", troubles.len(), kept.display());
    }
}

/// Prepares five nodes, one of them on a small disk if that can be mounted.
fn set_up(seed: u64, network: Network) -> Nemesis {
    println!("chaos: seed {seed}");
    let node = 1 + (seed % u64::from(NODES)) as u32;
    let small_disk = match SmallDisk::mount() {
        Ok(disk) => Some((node, disk)),
        Err(why) => {
            println!("chaos: no disk is filled, for none can be mounted: {why}");
            None
        }
    };
    let setup = Setup {
        nodes: NODES,
        own: OWN.into(),
        coordination: COORDINATION.into(),
        sites: network.carrier.sites().clone(),
        disks: small_disk.iter().map(|(node, disk)| (*node, disk.path().to_path_buf())).collect(),
        ..Setup::default()
    };
    Nemesis { cluster: Cluster::prepare(setup), network, small_disk, counts: BTreeMap::new(), resident_kb_max: 0 }
}

/// Runs the rounds, stopping at the first that does not converge, and then the final reads. Returns each round's
/// convergence time and the reason for a failure to converge.
async fn play(
    nemesis: &mut Nemesis,
    recorder: &Arc<Recorder>,
    seed: u64,
    length: Duration,
    has_host_faults: bool,
) -> Result<(Vec<Duration>, Option<String>), String> {
    let small_disk = nemesis.small_disk.as_ref().map(|(node, _)| *node);
    let targets = Targets { nodes: NODES, small_disk, delays: nemesis.network.carrier.delays() };
    let nodes = nemesis.cluster.ids();
    nodes.iter().for_each(|node| nemesis.cluster.run(*node));
    let reached: BTreeMap<NodeId, String> =
        nemesis.cluster.addresses.iter().map(|(node, address)| (NodeId(*node), address.clone())).collect();
    wait_until_ready(&reached, READY_WITHIN).await.map_err(|error| error.to_string())?;
    let mut workers = vec![];
    for id in (0..CLIENTS).map(ClientId) {
        let client = connect(&reached, CLIENT_PATIENCE, seed ^ u64::from(id.0)).await?;
        workers.push(Worker::new(id, client, recorder.clone(), seed));
    }
    let client = connect(&reached, JUDGE_PATIENCE, seed).await?;

    let (began, mut told, mut convergence, mut trouble) = (Instant::now(), Instant::now(), vec![], None);
    let mut written = vec![];
    let mut rounds = schedule(seed, length, targets);
    if has_host_faults {
        hosts::add_faults(&mut rounds, seed, NODES);
        hosts::create_bucket(&client).await?;
    }
    for (number, round) in rounds.into_iter().enumerate() {
        recorder.work_begins();
        let mut working = JoinSet::new();
        for worker in workers.drain(..) {
            working.spawn(worker.work(number, round.length));
        }
        if has_host_faults && hosts::has_lasting_fault(number) {
            tokio::try_join!(nemesis.strike(&round), hosts::progress(&client, &round))?;
        } else {
            written
                .extend(tokio::try_join!(nemesis.strike(&round), databases::write(&client, number, round.length))?.1);
        }
        workers = working.join_all().await;
        recorder.work_ends();
        let keys = recorder.keys();
        let converged = tokio::select! {
            converged = converge(&client, &nodes, &keys) => converged,
            Err(ended) = nemesis.watch() => return Err(ended),
        };
        match converged {
            Ok(peace) => convergence.push(peace),
            Err(why) => {
                trouble = Some(why);
                break;
            }
        }
        if told.elapsed() >= PROGRESS_EVERY {
            told = Instant::now();
            let figures = Figures { nemesis, tally: recorder.tally(), convergence: convergence.clone() };
            println!("chaos: after {} s: {}", began.elapsed().as_secs(), figures.line());
        }
    }
    read_all(&client, recorder).await?;
    databases::check(&client, &written).await?;
    Ok((convergence, trouble))
}

async fn connect(nodes: &BTreeMap<NodeId, String>, patience: Duration, seed: u64) -> Result<Client, String> {
    let builder = Client::builder().servers(nodes.values().cloned()).timeout(patience).seed(seed);
    builder.connect().await.map_err(|error| error.to_string())
}

/// For every key, records a read from all primaries and each replica's copy.
async fn read_all(client: &Client, recorder: &Recorder) -> Result<(), String> {
    for key in recorder.keys() {
        recorder.record(&key, What::Settled);
        let mut tries = 1;
        while let Err(error) = read_finally(client, recorder, &key).await {
            if tries == FINAL_READS {
                return Err(format!("{key} cannot be read at the end: {error}"));
            }
            tries += 1;
            sleep(Duration::from_secs(1)).await;
        }
        for holding in holdings(client, &key).await? {
            if holding.is_owner || holding.object.is_some() {
                let (store, owner, object) = (holding.store, holding.is_owner, holding.object);
                recorder.record(&key, What::Holds { store, key: key.clone(), owner, object });
            }
        }
    }
    Ok(())
}

async fn read_finally(client: &Client, recorder: &Recorder, key: &Key) -> Result<(), ClientError> {
    let operation = recorder.invoke(JUDGE, key, EVERYBODY, Call::Get);
    match client.get(&key.name).bucket(&key.bucket).r(EVERYBODY.r).pr(EVERYBODY.pr).sloppy(EVERYBODY.sloppy).await {
        Ok(read) => {
            let values = read.values.iter().map(|value| WriteId::of_value(&value.bytes)).collect();
            recorder.read(key, operation, values);
            Ok(())
        }
        Err(error) => {
            recorder.failed(key, operation, EVERYBODY.sloppy, &error);
            Err(error)
        }
    }
}

/// Checks every history and returns the violations.
fn judge(recorder: &Recorder) -> Vec<String> {
    let histories = recorder.histories();
    let violations = histories.values().flat_map(invariants::check);
    violations.map(|violation| violation.to_string()).collect()
}

/// Copies the nodes' logs to a directory that outlives the test.
pub fn keep_logs(cluster: &Cluster, seed: u64) -> PathBuf {
    let kept = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("chaos-{seed}"));
    fs::create_dir_all(&kept).unwrap();
    for node in cluster.ids() {
        let log = cluster.log_path(node);
        // A node that never started has no log.
        if log.exists() {
            fs::copy(&log, kept.join(log.file_name().expect("a file"))).unwrap();
        }
    }
    kept
}
