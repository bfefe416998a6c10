//! A node's disk fails, or fills up: the node says so, goes on reading, and others stand in for it until it writes again.

use std::time::Duration;

use kv::client::Client;
use kv::storage::disk::free_bytes;
use kv::storage::fjall::{FjallEngine, Settings};
use kv::storage::{Batch, Engine, Space};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use rustix::io::Errno;

use crate::command_line::Cli;
use crate::failing::{Failing, FailingDisk};
use crate::inspection::{counter, hints, locate, status};
use crate::load::{Load, lost};
use crate::powerloss::Skip;
use crate::process::{Cluster, Setup};
use crate::skip::skip;
use crate::small_disk::SmallDisk;
use crate::wait::until;

/// The node whose disk it is.
const ILL: u32 = 4;
/// Written before anything happens.
const BEFORE: &str = "before";

/// Why a node takes no writes.
async fn read_only(client: &Client, id: u32) -> Option<String> {
    status(client, id).await.read_only
}

/// While a node takes no writes, which it says in these words: what all others see of it.
async fn others_stand_in(cluster: &Cluster, client: &Client, reason: &str) {
    let why = until("the node to say that it takes no writes", async || read_only(client, ILL).await).await;
    assert!(why.contains(reason), "{why}");
    let table = Cli::of(cluster).prints(&["status"]);
    let line = table.lines().find(|line| line.contains(cluster.address(ILL))).unwrap();
    assert!(line.contains("read-only: ") && line.contains(reason), "{table}");

    // All three replicas of each key, one of them with a hint.
    for i in 0..100 {
        client.put(format!("meanwhile-{i}"), "x").w(3).await.unwrap();
    }
    assert!(hints(client, &[1, 2, 3]).await > 0);
    let held = locate(client, BEFORE).await.replicas.into_iter().find(|replica| replica.node.0 == ILL).unwrap();
    assert_eq!(held.holds.unwrap().is_some(), held.owner, "it reads");
}

/// It takes writes again, has what it missed, and nothing is lost.
async fn is_well_again(client: &Client, load: Load) {
    let writes = async || read_only(client, ILL).await.is_none().then_some(());
    until("the node to take writes", writes).await;
    let done = load.stop().await;
    let unexplained: Vec<_> = done.failures.iter().filter(|(_, _, error)| !error.outcome_unknown()).collect();
    assert!(unexplained.is_empty(), "{unexplained:?}");
    until("the hints to be delivered", async || (hints(client, &[1, 2, 3]).await == 0).then_some(())).await;
    assert_eq!(lost(client, &done.acknowledged, 2).await, [""; 0]);
    // It reads what it has, and what only a fallback holds it has not: sloppy reads may miss that.
    let (behind, unknown) = (done.behind.len(), done.failures.len());
    println!("{} requests, {unknown} of unknown outcome, {behind} reads behind", done.requests);
}

#[tokio::test]
async fn after_a_failed_write_or_sync_a_node_only_reads_until_it_is_restarted() {
    let disk = match FailingDisk::build() {
        Ok(disk) => disk,
        Err(Skip(why)) => return skip(&why),
    };
    let mut cluster = Cluster::prepare(Setup { nodes: 4, ..Setup::default() });
    cluster.environment = disk.environment(&cluster.data(ILL).join("engine")).into();
    cluster.run_all().await;
    let client = cluster.patient_client().await;
    client.put(BEFORE, "x").w(3).await.unwrap();
    for failing in [
        Failing::Write(Errno::IO.raw_os_error()),
        Failing::Sync(Errno::IO.raw_os_error()),
        Failing::Write(Errno::NOSPC.raw_os_error()),
        Failing::Write(Errno::ROFS.raw_os_error()),
    ] {
        let load = Load::start_named(&format!("{failing:?}"), &client, 4);
        disk.fail(failing);
        let (Failing::Write(error) | Failing::Sync(error)) = failing;
        others_stand_in(&cluster, &client, &std::io::Error::from_raw_os_error(error).to_string()).await;
        assert!(counter(&client, ILL, "storage_errors").await > 0);
        disk.heal();
        assert!(read_only(&client, ILL).await.is_some(), "nobody knows what it holds until it is read again");
        cluster.kill(&[ILL]);
        cluster.restart(ILL).await;
        is_well_again(&client, load).await;
    }
}

#[tokio::test]
async fn on_a_full_disk_a_node_only_reads_until_there_is_room() {
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(why) => return skip(&format!("no small disk can be mounted: {why}")),
    };
    let disks = [(ILL, disk.path().to_path_buf())].into();
    let cluster = Cluster::start_with(Setup { nodes: 4, disks, ..Setup::default() }).await;
    let client = cluster.patient_client().await;
    client.put(BEFORE, "x").w(3).await.unwrap();
    let load = Load::start(&client, 4);
    disk.fill(100 << 20).unwrap();
    others_stand_in(&cluster, &client, "its disk is nearly full").await;
    disk.empty().unwrap();
    is_well_again(&client, load).await;
}

/// Values that the engine cannot make smaller.
fn value(seed: u32) -> Vec<u8> {
    let mut value = vec![0; 400_000];
    StdRng::seed_from_u64(seed.into()).fill_bytes(&mut value);
    value
}

/// A single node on a small disk, and a client that gives up soon: refusals are what is looked for.
async fn alone_on(disk: &SmallDisk) -> (Cluster, Client) {
    let setup = Setup { nodes: 1, disks: [(1, disk.path().into())].into(), ..Setup::default() };
    let cluster = Cluster::start_with(setup).await;
    let client = Client::builder().servers(cluster.addresses.values()).timeout(Duration::from_secs(3)).connect().await;
    (cluster, client.unwrap())
}

/// Keys that a node was given until it took no more.
async fn fill(client: &Client) -> Vec<String> {
    let mut written = vec![];
    while read_only(client, 1).await.is_none() {
        let key = format!("key-{}", written.len());
        if client.put(&key, value(written.len() as u32)).await.is_ok() {
            written.push(key);
        }
    }
    written
}

/// The engine writes in the background what it was given long ago: several times what there is to read in the end.
#[tokio::test]
async fn merges_leave_room_on_a_small_disk() {
    const RESERVE: u64 = 64 << 20;
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(why) => return skip(&format!("no small disk can be mounted: {why}")),
    };
    let settings = Settings { reserve_bytes: RESERVE, ..Settings::default() };
    let engine = FjallEngine::open(&disk.path().join("engine"), &settings).unwrap();
    for number in 0..1000u32 {
        let has_room = async || (free_bytes(disk.path()).unwrap() >= engine.bytes_wanted(RESERVE)).then_some(());
        until("room", has_room).await;
        let mut batch = Batch::default();
        batch.put(Space::Objects, (number % 100).to_be_bytes().to_vec(), value(number));
        engine.apply(batch).unwrap();
    }
    engine.sync().unwrap();
}

/// Nobody else has anything on this disk that could be deleted.
#[tokio::test]
async fn deletes_make_room_on_a_full_disk() {
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(why) => return skip(&format!("no small disk can be mounted: {why}")),
    };
    let (_cluster, client) = alone_on(&disk).await;
    let written = fill(&client).await;
    client.put("one more", value(0)).await.unwrap_err();
    for key in &written {
        client.delete(key).await.unwrap();
    }
    until("room", async || read_only(&client, 1).await.is_none().then_some(())).await;
    client.put("one more", value(0)).await.unwrap();
}

/// Others take the last byte, under a running node and before one starts. It serves what it has, and goes on by itself.
#[tokio::test]
async fn a_node_outlives_a_disk_without_a_byte_left() {
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(why) => return skip(&format!("no small disk can be mounted: {why}")),
    };
    let (mut cluster, client) = alone_on(&disk).await;
    client.put(BEFORE, "x").await.unwrap();
    for restart in [false, true] {
        disk.fill(0).unwrap();
        until("the node to notice", async || read_only(&client, 1).await).await;
        // It finds no room for this one, and may fail for good of that.
        let _ = client.delete("anything").await;
        if restart {
            cluster.kill(&[1]);
            cluster.run(1);
        }
        until("reads", async || client.get(BEFORE).await.ok().filter(|read| read.value().is_some())).await;
        disk.empty().unwrap();
        until("writes", async || client.put("again", value(1)).await.ok()).await;
    }
}

/// It has nothing that it could serve.
#[tokio::test]
async fn a_first_start_waits_for_room() {
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(why) => return skip(&format!("no small disk can be mounted: {why}")),
    };
    disk.fill(0).unwrap();
    let setup = Setup { nodes: 1, disks: [(1, disk.path().into())].into(), ..Setup::default() };
    let mut cluster = Cluster::prepare(setup);
    cluster.run(1);
    let waits = async || cluster.log(1).contains("not enough disk space to start").then_some(());
    until("it to say what it waits for", waits).await;
    disk.empty().unwrap();
    cluster.wait_until_ready().await;
}
