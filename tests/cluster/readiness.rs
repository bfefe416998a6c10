//! `/health/ready` fails only where another node can do better; `/health/cluster` fails on any fault.

use std::fs;
use std::time::{Duration, SystemTime};

use kv_config::SyncPolicy;
use kv_test_support::cli::{cli, cli_json};
use kv_test_support::files;
use kv_test_support::http::Http;
use kv_test_support::inspection::{cluster, roles};
use kv_test_support::moving::is_known;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::run;
use kv_test_support::wait::{patient, until, until_true};
use kv_testing::{Cluster, free_addresses};
use kv_wire::tls::{Authority, Holder, Tls};

const READY: &str = "/health/ready";
const CLUSTER: &str = "/health/cluster";

#[tokio::test]
async fn nodes_stay_ready_while_they_reach_a_quorum() {
    let mut nodes = Nodes::start(5).await;
    let check = |nodes: &Nodes, flags: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_kv-server"));
        run(command.arg("health").args(flags).arg("--config").arg(nodes.cluster.config(1))).0
    };
    for id in 1..=5 {
        nodes.http(id).until_answers(CLUSTER, 200, "true").await;
    }
    // The second step also stops the coordination service.
    for (killed, running) in [(&[4, 5][..], 1..=3), (&[3], 1..=2)] {
        nodes.cluster.kill(killed);
        nodes.cluster.wait_until_linked().await;
        for id in running {
            nodes.http(id).until_answers(READY, 200, "lack a majority").await;
            nodes.http(id).until_answers(CLUSTER, 503, "cannot reach node 5").await;
            assert_eq!(nodes.connect(id).await.ask("SET k v").await, "OK");
        }
    }
    assert_eq!((check(&nodes, &[]), check(&nodes, &["--cluster"])), (0, 1));
    assert!(nodes.prints(&["status"]).contains("partitions lack a majority"));
    let metrics = nodes.http(1).get("/metrics").await;
    let lacking = metrics.text().lines().find_map(|line| line.strip_prefix("kv_partitions_without_majority "));
    assert!(lacking.unwrap().parse::<f64>().unwrap() > 0.0);

    nodes.cluster.kill(&[2]);
    nodes.http(1).until_answers(READY, 503, "too few nodes").await;
    assert_eq!(nodes.http(1).get("/health/live").await.status, 200);
}

#[tokio::test]
async fn the_cluster_is_unhealthy_while_a_transactional_replica_catches_up() {
    let mut nodes = Nodes::start_with(3, "[transfer]\nbytes_per_s_max = 262144\n").await;
    cli(&nodes, "bucket set default transactions=true");
    nodes.http(1).until_answers(CLUSTER, 200, "true").await;
    nodes.cluster.stop(3).await;
    // More than the leader keeps in its log, so node 3 needs a snapshot, which is rate limited. The reported size
    // omits the entries before the first checkpoint, so the margin exceeds those.
    let client = nodes.cluster.patient_client().await;
    for key in 0..200 {
        client.put(key.to_string(), vec![1; 1_000_000]).await.unwrap();
    }
    until_true("the leader has truncated its log", async || {
        let group = &cli_json(&nodes, "bucket shards default")["shards"][0]["group"];
        // A report from before the last writes also shows a short log.
        let is_current = group["lag"].as_u64() >= Some(200);
        is_current && group["log_bytes"].as_u64().is_some_and(|bytes| bytes < 90_000_000)
    })
    .await;
    nodes.run_all().await;
    for id in 1..=3 {
        nodes.http(id).until_answers(CLUSTER, 503, r#"["node 3 has not caught up on a transactional bucket"]"#).await;
    }
}

#[tokio::test]
async fn the_cluster_is_unhealthy_while_a_voter_without_partitions_is_down() {
    let mut nodes = Nodes::start(2).await;
    let id = nodes.cluster.add(1);
    nodes.cluster.restart(id).await;
    is_known(&nodes.cluster, id).await;
    nodes.cluster.wait_until_linked().await;
    cli(&nodes, "cluster voters 1 2 3");
    let client = nodes.cluster.patient_client().await;
    until("node 3 votes", async || roles(&cluster(&client, 1).await?).0.contains(&id).then_some(())).await;
    nodes.cluster.kill(&[id]);
    nodes.http(1).until_answers(CLUSTER, 503, "cannot reach node 3").await;
}

#[tokio::test]
async fn a_full_disk_makes_a_node_unready_only_if_the_others_accept_writes() {
    let mut nodes = Nodes::start(3).await;
    for id in 1..=3 {
        let (path, reserve) = (nodes.cluster.config(id), "[storage]\ndisk_free_bytes_min = 1000000000000000\n");
        files::replace(&path, "[storage]\n", reserve);
        assert!(nodes.cluster.stop(id).await.success());
        nodes.cluster.restart(id).await;
        nodes.http(1).until_answers(READY, if id == 1 { 503 } else { 200 }, "nearly full").await;
    }
    for id in 1..=3 {
        nodes.http(id).until_answers(READY, 200, "nearly full").await;
        nodes.http(id).until_answers(CLUSTER, 503, "Node 3 refuses writes").await;
    }
}

#[tokio::test]
async fn an_expired_certificate_makes_a_node_unready_only_if_another_has_a_valid_one() {
    const HOUR: Duration = Duration::from_secs(3600);
    let valid_for = |time| SystemTime::now() - HOUR..SystemTime::now() + time;
    let (folder, authority) = (tempfile::tempdir().unwrap(), Authority::new(valid_for(HOUR)).unwrap());
    let files = [0, 1, 2].map(|i| folder.path().join(format!("{i}.pem")));
    let issue = |file, time| {
        fs::write(file, authority.issue(&Holder::node("testing", &[]), valid_for(time)).unwrap()).unwrap();
    };
    files.iter().for_each(|file| issue(file, HOUR));
    let addresses = free_addresses(3).unwrap();
    let (listeners, paths) = (Vec::from_iter(addresses.iter().cloned().map(Http)), files.clone());
    let builder = Cluster::builder().sync(SyncPolicy::Never).configure(move |config| {
        let index = config.node.id.0 as usize - 1;
        (config.node.tls, config.node.insecure) = (Some(Tls::new(&paths[index])), true);
        config.node.http.listen = Some(addresses[index].clone());
        // A link that is lost could not be opened again with an expired certificate.
        config.node.timing.peer_timeout_ms = 30_000;
    });
    let _cluster = builder.start().await.unwrap();

    files.iter().for_each(|file| issue(file, patient(Duration::from_secs(3))));
    for http in &listeners {
        http.until_answers(READY, 200, "has expired").await;
    }
    assert!(listeners[0].get("/metrics").await.text().contains("\nkv_certificates_valid 0"));
    issue(&files[0], HOUR);
    listeners[0].until_answers(READY, 200, r#""warnings":[]"#).await;
    listeners[1].until_answers(READY, 503, "has expired").await;
}
