//! A node whose disk fails or fills up reports it and keeps serving reads. Fallbacks take its writes until it recovers.

use std::time::Duration;

use futures_util::future::join_all;
use kv::client::Client;
use kv_core::id::NodeId;
use kv_storage::disk::free_bytes;
use kv_storage::fjall::{FjallEngine, Settings};
use kv_storage::{Batch, Engine, Space};
use kv_test_support::cli::Cli;
use kv_test_support::inspection::{counter, hints, locate, status};
use kv_test_support::load::{Load, lost};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::small_disk::SmallDisk;
use kv_test_support::wait::{until, until_ok, until_true};
use kv_testing::process::Failing;
use kv_wire::report::{Inspect, Inspection};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::io::Errno;

/// The node with the faulty disk.
const ILL: u32 = 4;
/// A key written before the fault.
const BEFORE: &str = "before";

/// The reason why the node is read-only, if it is.
async fn read_only(client: &Client, id: u32) -> Option<String> {
    status(client, id).await.read_only
}

/// Waits until the node is read-only for `reason`, then checks its status and that fallbacks take its writes.
async fn others_stand_in(cluster: &Cluster, client: &Client, reason: &str) {
    let why = until("the node to say that it takes no writes", async || read_only(client, ILL).await).await;
    assert!(why.contains(reason), "{why}");
    let table = Cli::of(cluster).prints(&["status"]);
    let line = table.lines().find(|line| line.contains(cluster.address(ILL))).unwrap();
    assert!(line.contains("read-only: ") && line.contains(reason), "{table}");

    // Each key still gets three replicas, one of them through a hint.
    for i in 0..100 {
        client.put(format!("meanwhile-{i}"), "x").w(3).await.unwrap();
    }
    assert!(hints(client, &[1, 2, 3]).await > 0);
    let held = locate(client, BEFORE).await.replicas.into_iter().find(|replica| replica.node.0 == ILL).unwrap();
    assert_eq!(held.holds.unwrap().is_some(), held.owner, "it reads");
}

/// Waits until the node accepts writes and has received its hints, then checks that no write was lost.
async fn is_well_again(client: &Client, load: Load) {
    let writes = async || read_only(client, ILL).await.is_none().then_some(());
    until("the node to take writes", writes).await;
    let done = load.stop().await;
    let unexplained: Vec<_> = done.failures.iter().filter(|(_, _, error)| !error.outcome_unknown()).collect();
    assert!(unexplained.is_empty(), "{unexplained:?}");
    until_true("the hints to be delivered", async || hints(client, &[1, 2, 3]).await == 0).await;
    assert_eq!(lost(client, &done.acknowledged, 2).await, [""; 0]);
    // Stale reads are allowed: the read-only node answers sloppy reads without the writes that only a fallback has.
    let (behind, unknown) = (done.behind.len(), done.failures.len());
    println!("{} requests, {unknown} of unknown outcome, {behind} reads behind", done.requests);
}

#[tokio::test]
async fn after_a_failed_write_or_sync_a_node_only_reads_until_it_is_restarted() {
    let mut cluster = Cluster::prepare(Setup { nodes: 4, ..Setup::default() });
    if !cluster.enable_disk_faults_or_skip() {
        return;
    }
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
        cluster.fail_disk(ILL, failing).unwrap();
        let (Failing::Write(error) | Failing::Sync(error) | Failing::Read(error)) = failing;
        others_stand_in(&cluster, &client, &std::io::Error::from_raw_os_error(error).to_string()).await;
        assert!(counter(&client, ILL, "storage_errors").await > 0);
        cluster.heal_disk(ILL).unwrap();
        assert!(read_only(&client, ILL).await.is_some(), "nobody knows what it holds until it is read again");
        cluster.kill(&[ILL]);
        cluster.restart(ILL).await;
        is_well_again(&client, load).await;
    }
}

#[tokio::test]
async fn on_a_full_disk_a_node_only_reads_until_there_is_room() {
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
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

/// An incompressible value.
fn value(seed: u32) -> Vec<u8> {
    let mut value = vec![0; 400_000];
    StdRng::seed_from_u64(seed.into()).fill_bytes(&mut value);
    value
}

/// Starts one node on `disk`. The client has a short timeout, because the tests expect refusals.
async fn alone_on(disk: &SmallDisk) -> (Cluster, Client) {
    let setup = Setup { nodes: 1, disks: [(1, disk.path().into())].into(), ..Setup::default() };
    let cluster = Cluster::start_with(setup).await;
    let client = Client::builder().servers(cluster.addresses.values()).timeout(Duration::from_secs(3)).connect().await;
    (cluster, client.unwrap())
}

/// Writes until the node becomes read-only, and returns the keys written.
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

/// The engine flushes and compacts in the background, writing several times the size of the live data.
#[tokio::test]
async fn merges_leave_room_on_a_small_disk() {
    const RESERVE: u64 = 64 << 20;
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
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

/// The disk holds only the node's data, so only deleting keys can free space.
#[tokio::test]
async fn deletes_make_room_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
    let (_cluster, client) = alone_on(&disk).await;
    let written = fill(&client).await;
    client.put("one more", value(0)).await.unwrap_err();
    for key in &written {
        client.delete(key).await.unwrap();
    }
    until_true("room", async || read_only(&client, 1).await.is_none()).await;
    client.put("one more", value(0)).await.unwrap();
}

/// Another program fills the disk completely, while the node runs and before it starts. The node keeps serving reads
/// and recovers on its own.
#[tokio::test]
async fn a_node_outlives_a_disk_without_a_byte_left() {
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
    let (mut cluster, client) = alone_on(&disk).await;
    client.put(BEFORE, "x").await.unwrap();
    for restart in [false, true] {
        disk.fill(0).unwrap();
        until("the node to notice", async || read_only(&client, 1).await).await;
        // There is no room for this delete, which may put the engine into a failed state.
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

/// Fills the disk of node `id`, and makes its coordination log grow until that fails.
async fn stop_coordination(cluster: &mut Cluster, id: u32, disk: &SmallDisk) {
    // A store with recent writes would fail too, and that failure alone leads to a restart.
    cluster.kill(&[id]);
    disk.fill(0).unwrap();
    cluster.run(id);
    let cli = Cli::of(cluster);
    let data = "x".repeat(100_000);
    until_true("the coordination log fails", async || {
        // It fails if this node is asked or leads.
        cli.run(&["coord", "create", "--sequential", "/filler", &data, "--timeout", "1s"]);
        cluster.log(id).contains("of the coordination service: when Write")
    })
    .await;
}

async fn await_bucket_change(cli: &Cli, bucket: &str) {
    until_ok("a bucket can be changed", async || {
        let (code, _, stderr) = cli.run(&["bucket", "set", bucket, "r=1"]);
        if code == 0 { Ok(()) } else { Err(stderr) }
    })
    .await;
}

#[tokio::test]
async fn a_single_node_reopens_its_coordination_log_once_there_is_space() {
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
    let (mut cluster, client) = alone_on(&disk).await;
    client.put(BEFORE, "x").await.unwrap();
    stop_coordination(&mut cluster, 1, &disk).await;
    disk.empty().unwrap();
    await_bucket_change(&Cli::of(&cluster), "later").await;
    until("a read", async || client.get(BEFORE).await.ok().filter(|read| read.value().is_some())).await;
}

#[tokio::test]
async fn commands_avoid_a_node_without_coordination_until_it_has_space() {
    let Some(disks) = Option::<Vec<_>>::from_iter((0..3).map(|_| SmallDisk::mount_or_skip())) else { return };
    let paths = (1..).zip(&disks).map(|(id, disk)| (id, disk.path().into())).collect();
    let mut cluster = Cluster::start_with(Setup { nodes: 3, disks: paths, ..Setup::default() }).await;
    let client = cluster.patient_client().await;
    // Among healthy nodes, a client asks the one with the lowest store ID.
    let statuses = join_all((1..=3).map(|id| status(&client, id))).await;
    let full = statuses.iter().min_by_key(|status| status.store).unwrap().node.0;
    let healthy = full % 3 + 1;
    let disk = &disks[full as usize - 1];
    stop_coordination(&mut cluster, full, disk).await;
    for seed in [full, healthy] {
        await_bucket_change(&Cli { servers: cluster.address(seed).into() }, &format!("through-{seed}")).await;
    }
    let epoch = status(&client, healthy).await.epoch;
    assert!(status(&client, full).await.epoch < epoch);
    let through_full = Client::connect([cluster.address(full)]).await.unwrap();
    assert!(through_full.ring().ring.epoch >= epoch);

    disk.empty().unwrap();
    until_true("the node has the current ring", async || {
        let report = client.inspect(NodeId(full), Inspect::Status).await;
        matches!(report, Ok(Inspection::Status(status)) if status.leased && status.epoch >= epoch)
    })
    .await;
}

/// A new node has no data to serve in read-only mode.
#[tokio::test]
async fn a_first_start_waits_for_room() {
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
    disk.fill(0).unwrap();
    let setup = Setup { nodes: 1, disks: [(1, disk.path().into())].into(), ..Setup::default() };
    let mut cluster = Cluster::prepare(setup);
    cluster.run(1);
    let waits = async || cluster.log(1).contains("not enough disk space to start").then_some(());
    until("it to say what it waits for", waits).await;
    disk.empty().unwrap();
    cluster.wait_until_ready().await;
}
