//! One readable copy of a write is enough, however many nodes have damaged journals.

use std::os::unix::fs::MetadataExt;

use kv_test_support::cli::cli;

use super::*;

const BUCKETS: &str = "[buckets.db1]\ntransactions = true\n[buckets.db2]\nw = 1\nr = 1\n\
                       [buckets.db3]\ntransactions = true\nshards = 3\n";
const ONE_COPY: u32 = 2;
const TRANSACTIONAL: [u32; 2] = [1, 3];
const ALL: [u32; 4] = [ONE_COPY, 0, 1, 3];

async fn start(count: u32) -> Nodes {
    let mut nodes = durable_nodes(count, "", BUCKETS).await;
    write_round(&nodes, 1, &ALL, 0).await;
    until_round(&mut nodes, &ALL, 0).await;
    nodes
}

async fn write_round(nodes: &Nodes, id: u32, databases: &[u32], round: u32) {
    for database in databases {
        let mut redis = nodes.connect_to(id, *database).await;
        let sets = Vec::from_iter((0..KEYS).map(|key| format!("SET {key} {}", value(key, round))));
        until_ok("the bucket takes writes", async || ask(&mut redis, &sets).await).await;
    }
}

async fn ask(redis: &mut Redis, commands: &[String]) -> Result<Vec<Reply>, String> {
    let replies = redis.ask_all(commands).await.ok_or("disconnected")?;
    match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
        Some(error) => Err(error.to_string()),
        None => Ok(replies),
    }
}

/// Waits until every node returns the round's values. A transactional bucket must never return others.
async fn until_round(nodes: &mut Nodes, databases: &[u32], round: u32) {
    until_ok("every node returns every key", async || {
        assert_eq!(nodes.cluster.ended(), None);
        for id in nodes.cluster.ids() {
            for database in databases {
                let checked = check_round(nodes.address(id), *database, round).await;
                checked.map_err(|error| format!("node {id}, database {database}: {error}"))?;
            }
        }
        Ok::<(), String>(())
    })
    .await;
}

async fn check_round(address: &str, database: u32, round: u32) -> Result<(), String> {
    let mut redis = Redis::dial(address).await.map_err(|error| error.to_string())?;
    ask(&mut redis, &[format!("SELECT {database}"), "GET 0".into()]).await?;
    let gets = Vec::from_iter((0..KEYS).map(|key| format!("GET {key}")));
    for (key, reply) in (0..).zip(ask(&mut redis, &gets).await?) {
        if reply != Reply::Bulk(value(key, round).into()) {
            assert!(!TRANSACTIONAL.contains(&database), "key {key} of database {database}: {reply}");
            return Err(format!("key {key} is outdated"));
        }
    }
    Ok(())
}

async fn recovers(nodes: &mut Nodes, databases: &[u32], round: u32) {
    for id in nodes.cluster.ids() {
        nodes.cluster.run(id);
    }
    until_round(nodes, databases, round).await;
    assert!(nodes.cluster.ids().into_iter().all(|id| !is_quarantined(nodes, id)));
}

fn journal(nodes: &Nodes, id: u32) -> PathBuf {
    nodes.cluster.data(id).join("engine/0.jnl")
}

/// Without the preallocated zeros.
fn read_journal(nodes: &Nodes, id: u32) -> Vec<u8> {
    let mut content = fs::read(journal(nodes, id)).unwrap();
    let pages = content.chunks(PAGE_BYTES).take_while(|page| **page != [0; PAGE_BYTES]).count();
    content.truncate(pages * PAGE_BYTES);
    content.truncate(content.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    content
}

/// Stops the nodes, and truncates their journals inside one more acknowledged write.
async fn lose_last_write(nodes: &mut Nodes, ids: &[u32], signal: Signal) {
    const VALUE: &str = "the-last-write";
    let write = format!("write last {VALUE} {}", ids.len());
    until_ok("the nodes take a write", async || nodes.cluster.cli(&write)).await;
    nodes.cluster.stop_all(signal);
    for id in ids {
        let content = read_journal(nodes, *id);
        let at = content.windows(VALUE.len()).position(|bytes| bytes == VALUE.as_bytes()).unwrap();
        fs::write(journal(nodes, *id), &content[..at]).unwrap();
    }
}

#[tokio::test]
async fn one_intact_journal_of_three_is_enough() {
    const CASES_MAX: u64 = 12;
    let mut rng = StdRng::seed_from_u64(crate::redis::seed());
    for _ in 0..number("KV_DAMAGE_CASES").unwrap_or(2).min(CASES_MAX) {
        let mut nodes = start(3).await;
        let mut ids = [1, 2, 3];
        ids.shuffle(&mut rng);
        let [intact, current, behind] = ids;
        // Every quorum includes the intact node from here on.
        nodes.cluster.stop(behind).await;
        write_round(&nodes, intact, &ALL, 1).await;
        nodes.cluster.stop_all(Signal::KILL);
        for id in [current, behind] {
            let fault = Fault::ALL[rng.random_range(0..Fault::ALL.len())];
            println!("{fault:?} the journal of node {id}");
            fault.inject(&journal(&nodes, id), &mut rng);
        }
        recovers(&mut nodes, &ALL, 1).await;
        write_round(&nodes, behind, &ALL, 2).await;
    }
}

#[tokio::test]
async fn all_nodes_may_lose_the_ends_of_their_journals() {
    let mut nodes = start(3).await;
    for (round, signal) in [(0, Signal::KILL), (1, Signal::TERM)] {
        lose_last_write(&mut nodes, &[1, 2, 3], signal).await;
        recovers(&mut nodes, &ALL, round).await;
        write_round(&nodes, 2, &ALL, round + 1).await;
    }
}

#[tokio::test]
async fn a_damaged_journal_passes_on_the_writes_that_only_it_has() {
    let mut nodes = start(3).await;
    nodes.cluster.kill(&[1, 2]);
    write_round(&nodes, 3, &[ONE_COPY], 1).await;
    lose_last_write(&mut nodes, &[3], Signal::KILL).await;
    recovers(&mut nodes, &[ONE_COPY], 1).await;
    until_round(&mut nodes, &TRANSACTIONAL, 0).await;
}

#[tokio::test]
async fn all_nodes_may_lose_any_subset_of_their_unsynced_pages() {
    let mut rng = StdRng::seed_from_u64(crate::redis::seed());
    for count in [1, 3] {
        let mut nodes = start(count).await;
        nodes.cluster.stop_all(Signal::KILL);
        for id in 1..=count {
            files::replace(&nodes.cluster.config(id), "\"always\"", "\"never\"");
        }
        recovers(&mut nodes, &ALL, 0).await;
        for unit in [4096, 512] {
            let ledgers = Vec::from_iter((1..=count).map(|id| {
                // `progress` has a copy of the ledger.
                let paths = [journal(&nodes, id).with_file_name("ledger"), nodes.cluster.data(id).join("progress")];
                (paths.map(|path| (fs::read(&path).unwrap(), path)), read_journal(&nodes, id).len())
            }));
            write_round(&nodes, 1, &[4], 1).await;
            nodes.cluster.stop_all(Signal::KILL);
            for (id, (files, synced_bytes)) in (1..).zip(ledgers) {
                let written = read_journal(&nodes, id);
                let mut torn = written.clone();
                for page in torn.chunks_mut(unit).filter(|_| rng.random_bool(0.4)) {
                    page.fill(0);
                }
                torn[..synced_bytes].copy_from_slice(&written[..synced_bytes]);
                fs::write(journal(&nodes, id), torn).unwrap();
                for (ledger, path) in files {
                    fs::write(path, ledger).unwrap();
                }
            }
            recovers(&mut nodes, &ALL, 0).await;
        }
    }
}

#[tokio::test]
async fn the_only_copy_is_salvaged_once_the_operator_confirms() {
    let mut nodes = start(1).await;
    lose_last_write(&mut nodes, &[1], Signal::TERM).await;
    let damaged = read_journal(&nodes, 1);
    for (arguments, message) in [(&[][..], "kv-server salvage"), (&["salvage"], "Nothing was changed")] {
        let (code, output) = nodes.cluster.run_to_its_end(1, arguments).await;
        assert!(code == Some(1) && output.contains(message), "{output}");
        assert!(read_journal(&nodes, 1) == damaged);
    }
    if rustix::process::geteuid().is_root() {
        let directories = [nodes.cluster.path(""), nodes.cluster.root()];
        assert!(Command::new("chown").args(["-R", "65534"]).args(directories).status().unwrap().success());
    }
    for message in ["Done: ", "needs no salvage"] {
        let (code, output) = nodes.cluster.run_to_its_end(1, &["salvage", "--yes"]).await;
        assert!(code == Some(0) && output.contains(message), "{output}");
        let is_root = |path: &PathBuf| path.metadata().unwrap().uid() == 0;
        assert!(output.contains("running as root") || !files(&nodes.cluster.data(1)).iter().any(is_root));
    }
    recovers(&mut nodes, &ALL, 0).await;
    until_ok("the cut is reported", async || nodes.cluster.cli("coord get /kv/loss-node-1")).await;
    cli(&nodes, "backup after");
}
