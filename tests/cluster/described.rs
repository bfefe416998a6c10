//! Checks the HTTP API against its OpenAPI description. Schemathesis generates valid and invalid requests from
//! `/openapi.json`. No response may be undocumented, a server error, or late.
//!
//! For more requests, run `KV_API_CASES=2000 cargo test --release --test end_to_end described -- --nocapture`.

use std::collections::BTreeMap;

use kv_test_support::libraries::{SCRIPTS, command, libraries};
use kv_test_support::process::{Cluster, Setup};
use kv_testing::free_addresses;
use serde_json::Value;

/// The default for `KV_API_CASES`.
const CASES: usize = 300;
/// The number of API operations for which more than one request is generated.
const OPERATIONS: usize = 30;
/// The request timeout.
const PATIENCE_S: &str = "30";
/// Allowed growth of the node's memory, including allocator overhead.
const GROWTH_KB_MAX: u64 = 32 << 10;

#[tokio::test]
async fn every_answer_is_as_described() {
    let Some(libraries) = libraries() else { return };
    let cases = std::env::var("KV_API_CASES").map_or(CASES, |cases| cases.parse().expect("a number"));
    let http = free_addresses(1).unwrap().remove(0);
    let own = format!("[http]\nlisten = \"{http}\"\n");
    let cluster = Cluster::start_with(Setup { nodes: 1, own, sync: "never", ..Setup::default() }).await;

    let report = cluster.path("requests.json");
    let (before, _) = cluster.memory_kb(1);
    let asked = command("python3", &libraries)
        .args(["-m", "schemathesis.cli", "--config-file", &format!("{SCRIPTS}/schemathesis.toml")])
        .args(["run", &format!("http://{http}/openapi.json"), "--no-color", "--generation-deterministic"])
        .args([
            "--checks",
            "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance",
        ])
        .args(["--phases", "fuzzing,stateful", "--max-examples", &cases.div_ceil(OPERATIONS).to_string()])
        .args(["--request-timeout", PATIENCE_S, "--report", "har", "--report-har-path"])
        .arg(&report)
        .current_dir(cluster.path(""))
        .output()
        .unwrap();
    let (after, _) = cluster.memory_kb(1);
    let told = String::from_utf8_lossy(&asked.stdout);
    assert!(asked.status.success(), "{told}{}", String::from_utf8_lossy(&asked.stderr));

    let report: Value = serde_json::from_slice(&std::fs::read(report).unwrap()).unwrap();
    let mut statuses = BTreeMap::<u64, usize>::new();
    for request in report["log"]["entries"].as_array().unwrap() {
        *statuses.entry(request["response"]["status"].as_u64().unwrap()).or_default() += 1;
    }
    let made: usize = statuses.values().sum();
    println!("{made} requests, answered {statuses:?}; {before} kB of memory before, {after} kB after");
    assert!(made >= cases, "only {made} requests were made");
    assert!(after <= before + GROWTH_KB_MAX, "{before} kB of memory became {after} kB");
}
