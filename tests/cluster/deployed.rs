//! The deployment files in `config/`, run as local processes.
//!
//! Commands, variables, mounts and probes are read from those files. Only port numbers and mount points are replaced.

mod chart;
mod compose;
mod debian;
mod haproxy;
mod image;
mod kubernetes;
mod network;

use kv_test_support::http::Http;
use serde_json::Value;
use tokio::net::TcpStream;

use self::network::Network;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[][..], Vec::as_slice)
}

fn texts(value: &Value) -> Vec<&str> {
    list(value).iter().map(text).collect()
}

/// The number of nodes that `kv-cli status` shows as up and connected to all their peers.
fn linked(status: &str) -> usize {
    status.lines().filter(|line| line.contains(" up ") && line.trim_end().ends_with('-')).count()
}

/// The status of an HTTP `GET`; `None` if the port is closed.
async fn probe(address: String, path: &str) -> Option<u16> {
    TcpStream::connect(&address).await.ok()?;
    Some(Http(address).get(path).await.status)
}

#[tokio::test]
async fn a_node_waits_for_its_own_name_and_a_client_for_a_slow_one() {
    let Some(mut network) = Network::new() else { return };
    let (node, client) = (network.container("db", 1), network.container("client", 2));
    let [native, http, _] = network.ports.map(|port| format!("db.test:{port}"));
    let start = format!("kv-server --nodes 1|{native} --id 1 --http {http} --data-dir d --insecure --set partitions=4");
    network.start(&node, &start.split(' ').collect::<Vec<_>>());
    network.logs("db", "waiting for DNS to listen on db.test:").await;
    let get = |timeout| network.exec(&client, &["kv-cli", "get", "k", "--servers", &native, "--timeout", timeout]);
    assert!(get("20s").unwrap_err().contains("cannot resolve db.test"));

    network.publish("hosts", &[("db.test".into(), node.ip.clone())], 1500);
    network.logs("db", "serving HTTP on").await;
    network.cli(&client, &format!("set k v --servers {native}"), |out| out.contains("written")).await;
    assert!(get("200ms").unwrap_err().contains("DNS did not resolve the name in time"));
}
