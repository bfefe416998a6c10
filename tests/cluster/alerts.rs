//! `config/alerts.yaml`, with promtool and with a real Prometheus.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};

use kv_test_support::cli::{cli, cli_json};
use kv_test_support::http::Http;
use kv_test_support::load::Load;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Process, run};
use kv_test_support::skip::skip_unless_required;
use kv_test_support::wait::{until_listening, until_ok, until_true};
use kv_testing::free_addresses;
use serde_json::{Value, json};

const RULES: &str = include_str!("../../config/alerts.yaml");
const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/alerts.yaml");

fn is_installed(program: &str) -> bool {
    let skip = |_: &_| skip_unless_required("KV_REQUIRE_DEPLOYMENT", "Prometheus is not installed");
    Command::new(program).arg("--version").output().inspect_err(skip).is_ok()
}

#[test]
fn every_rule_uses_real_metrics_and_passes_its_test() {
    for metric in crate::cluster::metrics::names(RULES) {
        assert!(include_str!("../../docs/reference/metrics.md").contains(&format!("`{metric}`")), "{metric}");
    }
    for alert in RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(fs::read_to_string(TESTS).unwrap().contains(&format!("alertname=\"{alert}\"")), "{alert}");
        assert!(include_str!("../../docs/operations/monitoring.md").contains(&format!("`{alert}`")), "{alert}");
    }
    if is_installed("promtool") {
        let (code, stdout, stderr) = run(Command::new("promtool").args(["test", "rules", TESTS]));
        assert_eq!(code, 0, "{stdout}{stderr}");
    }
}

async fn evaluate(prometheus: &Http, query: &str) -> Vec<Value> {
    let response = prometheus.get(&format!("/api/v1/query?query={query}")).await;
    if response.status == 200 { response.json()["data"]["result"].as_array().unwrap().clone() } else { vec![] }
}

async fn until_firing(prometheus: &Http, expected: &[&str]) {
    until_ok(&format!("exactly {expected:?} fire"), async || {
        let alerts = evaluate(prometheus, "ALERTS").await;
        let names = BTreeSet::from_iter(alerts.iter().map(|alert| alert["metric"]["alertname"].as_str().unwrap()));
        if names.iter().eq(expected) { Ok(()) } else { Err(format!("{names:?}")) }
    })
    .await;
}

#[tokio::test]
async fn only_an_old_backup_and_a_stopped_node_fire_alerts() {
    if !is_installed("prometheus") {
        return;
    }
    let mut nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set db1 transactions=true");
    cli(&nodes, "backup partial --node 1");
    assert!(cli(&nodes, "status").contains(", no backup\n"));
    let taken_ms = cli_json(&nodes, "backup first")["manifest"]["taken_ms"].as_u64().unwrap();
    until_true("status shows it", async || cli_json(&nodes, "status")["last_backup"]["taken_ms"] == taken_ms).await;
    for http in (1..=3).map(|id| nodes.http(id)) {
        until_true("the cluster is healthy", async || http.get("/health/cluster").await.status == 200).await;
    }

    // The test of promtool covers the delays.
    let rules = Vec::from_iter(RULES.lines().filter(|line| !line.trim().starts_with("for: "))).join("\n");
    let targets = [1, 2, 3].map(|id| nodes.http(id).0);
    let config = json!({
        "global": { "scrape_interval": "2s", "evaluation_interval": "1s" },
        "rule_files": ["rules.yaml"],
        "scrape_configs": [{ "job_name": "kv", "static_configs": [{ "targets": targets }] }],
    });
    fs::write(nodes.cluster.path("rules.yaml"), rules).unwrap();
    fs::write(nodes.cluster.path("prometheus.yaml"), config.to_string()).unwrap();
    let (prometheus, mut command) = (Http(free_addresses(1).unwrap().remove(0)), Command::new("prometheus"));
    command.args(["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb", "--web.listen-address", &prometheus.0]);
    let _server = Process(command.current_dir(nodes.cluster.path("")).stderr(Stdio::null()).spawn().unwrap());
    until_listening(&prometheus.0).await;

    let load = Load::start(&nodes.cluster.patient_client().await, 4);
    let busy = "changes(kv_writes_total%5B5m%5D)%3E2";
    until_true("all nodes report writes", async || evaluate(&prometheus, busy).await.len() == 3).await;
    until_firing(&prometheus, &[]).await;
    cli(&nodes, &format!("coord set --force /kv/last-backup {}", json!({ "taken_ms": taken_ms - 14 * 3_600_000 })));
    until_firing(&prometheus, &["KvBackupOld"]).await;
    assert!(cli(&nodes, "status").contains(", last backup 14h"));
    load.stop().await;
    cli(&nodes, "backup second");
    nodes.cluster.stop(3).await;
    until_firing(&prometheus, &["KvBucketRedundancyLost", "KvNodeDown", "KvRedundancyLost"]).await;
    nodes.cluster.stop(2).await;
    nodes.cluster.stop(1).await;
    until_firing(&prometheus, &["KvClusterDown", "KvNodeDown"]).await;
}
