//! Checks the Prometheus metrics, and that the documentation and the dashboard match them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::process::{Command, Stdio};

use kv_node::stats::{Latency, Size};
use kv_test_support::cli::cli;
use kv_test_support::http::Http;
use kv_test_support::in_process;
use kv_test_support::nodes::Nodes;
use kv_test_support::skip::skip_part;
use kv_test_support::wait::until_ok;
use kv_testing::Cluster;
use kv_wire::tls::Tls;

use crate::cluster::granted::certificates;

const MANUAL: &str = include_str!("../../docs/reference/metrics.md");
const DASHBOARD: &str = include_str!("../../config/grafana.json");

/// With `tls`, the nodes export additional metrics but still accept unauthenticated plaintext connections.
async fn cluster(tls: Option<Tls>) -> (Cluster, Http) {
    let (cluster, _, [http, ..]) = in_process::start(move |config| {
        config.node.tls.clone_from(&tls);
        config.node.insecure = tls.is_some();
    })
    .await;
    (cluster, http)
}

/// Checks that the manual has one row for each served metric, with its type, its help and the labels of its samples.
fn check_manual(served: &str) {
    let rows = Vec::from_iter(MANUAL.lines().filter(|line| line.starts_with("| `")));
    let families = Vec::from_iter(served.split("# HELP ").skip(1));
    for family in &families {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (suffix, mark) = match lines.next().unwrap().rsplit(' ').next().unwrap() {
            "counter" => ("_total", ""),
            "info" => ("_info", ""),
            "histogram" => ("", "Histogram: "),
            _ => ("", ""),
        };
        let start = format!("| `{name}{suffix}` ");
        let end = format!("| {mark}{help} |");
        let labels = rows.iter().find_map(|row| row.strip_prefix(&start)?.strip_suffix(&end));
        let labels = labels.unwrap_or_else(|| panic!("docs/reference/metrics.md needs this row:\n{start}{end}"));
        for (label, _) in lines.flat_map(|sample| sample.split(['{', ','])).filter_map(|part| part.split_once('=')) {
            assert!(label == "le" || labels.contains(&format!("`{label}`")), "the row of {name} lacks `{label}`");
        }
    }
    assert_eq!(rows.len(), families.len(), "docs/reference/metrics.md lists a metric that is not served");
}

/// The metric names that occur in `text`.
pub fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("kv_") || word.starts_with("process_")).collect()
}

#[tokio::test]
async fn they_are_listed_drawn_and_well_formed() {
    let folder = certificates();
    let (cluster, http) = cluster(Some(Tls::new(folder.path().join("node.pem")))).await;
    let client = cluster.client().await.unwrap();
    client.put("foo", "bar").w(3).await.unwrap();
    client.get("foo").r(3).await.unwrap();

    let served = http.ask("GET", "/metrics", &["Accept: application/openmetrics-text"], "").await;
    assert!(served.header("content-type").unwrap().starts_with("application/openmetrics-text"));
    let served = served.text().to_string();
    assert!(served.ends_with("# EOF\n"));
    check_manual(&served);
    let strangers: Vec<&str> = names(DASHBOARD).difference(&names(&served)).copied().collect();
    assert!(strangers.is_empty(), "the dashboard draws what there is not: {strangers:?}");

    let plain = http.get("/metrics").await;
    assert!(plain.header("content-type").unwrap().starts_with("text/plain"));
    let samples: BTreeMap<&str, &str> = plain.text().lines().filter_map(|line| line.rsplit_once(' ')).collect();
    let last = samples.iter().filter(|(name, _)| name.contains("le=\"+Inf\""));
    let counted = last.inspect(|(name, count)| {
        let all = name.replace("_bucket", "_count").replace(",le=\"+Inf\"", "").replace("{le=\"+Inf\"}", "");
        assert_eq!(samples.get(&*all), Some(*count), "{name}");
    });
    assert!(counted.count() >= Latency::ALL.len() + Size::ALL.len());
    match Command::new("promtool").args(["check", "metrics"]).stdin(Stdio::piped()).spawn() {
        Ok(mut promtool) => {
            promtool.stdin.take().unwrap().write_all(&plain.body).unwrap();
            assert!(promtool.wait().unwrap().success(), "promtool says why");
        }
        Err(error) => skip_part(&format!("promtool does not start: {error}")),
    }
}

#[tokio::test]
async fn only_buckets_that_refuse_writes_have_a_fill_ratio_above_one() {
    let nodes = Nodes::start(1).await;
    let client = nodes.cluster.patient_client().await;
    for (bucket, properties) in [
        ("cache", "max_bytes=1MiB transactions=true eviction=lru"),
        ("large", "max_bytes=9MiB"),
        ("ordinary", "max_bytes=1MiB"),
        ("persistent", "max_bytes=1MiB transactions=true eviction=ttl"),
        ("transactional", "max_bytes=1MiB transactions=true"),
    ] {
        cli(&nodes, &format!("bucket set {bucket} {properties}"));
        for key in ["a", "b"] {
            client.put(key, vec![0u8; 600_000]).bucket(bucket).await.unwrap();
        }
    }
    until_ok("the sizes are counted", async || {
        let response = nodes.http(1).get("/metrics").await;
        let full = Vec::from_iter(response.text().lines().filter_map(|line| {
            let (bucket, ratio) = line.strip_prefix("kv_bucket_fill_ratio{bucket=\"")?.split_once("\"} ")?;
            Some((bucket, ratio.parse::<f64>().unwrap() > 1.0))
        }));
        let expected = [("large", false), ("ordinary", true), ("persistent", true), ("transactional", true)];
        if full == expected { Ok(()) } else { Err(format!("{full:?}")) }
    })
    .await;
}
