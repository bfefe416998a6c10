//! `config/haproxy.cfg` in front of three nodes, one of which loses its peers.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use kv_test_support::http::Http;
use kv_test_support::native::hello;
use kv_test_support::resp::Redis;
use kv_test_support::wait::{SOON, until, until_ok};
use kv_testing::relay::{Relays, Site};
use kv_wire::dial::dial;
use kv_wire::handshake::Welcome;
use kv_wire::tls::Transport;

use super::network::{Container, Network, skip};
use super::probe;

/// Forwards each node's native port from host 11, 12 or 13, until the result is dropped.
fn forward(network: &Network) -> Relays {
    let at = |host| format!("{}:{}", network.ip(host), network.ports[0]);
    let site = |id| Site { listen: at(id), address: at(10 + id), ..Site::default() };
    Relays::start((1..).zip([1, 2, 3].map(site)).collect()).unwrap()
}

/// Waits until new connections to the proxy reach exactly these nodes.
async fn routes_to(proxy: &str, expected: &[u32]) {
    until_ok("the proxy routes to the expected nodes", async || {
        let (mut reached, mut open) = (BTreeSet::new(), vec![]);
        for _ in 0..9 {
            match dial(proxy, &hello(), SOON, &Transport::default()).await.map_err(|error| error.to_string())? {
                (Welcome::Accepted { node, .. }, stream) => {
                    reached.insert(node.0);
                    open.push(stream);
                }
                (other, _) => panic!("{other:?}"),
            }
        }
        if reached.iter().eq(expected) { Ok(()) } else { Err(format!("{reached:?}")) }
    })
    .await;
}

#[tokio::test]
async fn requests_avoid_a_node_that_is_cut_off() {
    let is_installed = |program: &&str| Command::new(program).arg("-v").output().is_ok();
    let Some(haproxy) = ["/usr/sbin/haproxy", "haproxy"].into_iter().find(is_installed) else {
        return skip("haproxy is not installed");
    };
    let Some(mut network) = Network::new() else { return };
    let [native, http, resp] = network.ports;
    let mut config = network.shipped("haproxy.cfg").replace("0.0.0.0", &network.ip(9));
    let links = forward(&network);
    for id in 1..=3 {
        config = config.replace(&format!("10.0.0.{id}"), &network.ip(id));
        // All links to and from node 3 pass through the forwarders.
        let node = Container { dns: format!("hosts{id}"), ..network.container(&format!("db{id}"), id) };
        let host = |peer| if id == 3 || peer == 3 { 10 + peer } else { peer };
        network.publish(&node.dns, &[1, 2, 3].map(|peer| (format!("db{peer}"), network.ip(host(peer)))), 0);
        let start = format!(
            "kv-server --nodes 1|db1:{native},2|db2:{native},3|db3:{native} --id {id} --data-dir data{id} --insecure \
             --listen 0.0.0.0:{native} --http 0.0.0.0:{http} --resp 0.0.0.0:{resp} --set partitions=16 --set arbiters=1"
        );
        network.start(&node, &start.split(' ').collect::<Vec<_>>());
    }
    fs::write(network.path("haproxy.cfg"), config).unwrap();
    let file = network.path("haproxy.cfg");
    network.spawn("haproxy", Command::new(haproxy).arg("-db").arg("-f").arg(file));
    let at = |host, port| format!("{}:{port}", network.ip(host));
    routes_to(&at(9, native), &[1, 2, 3]).await;

    drop(links);
    until("node 3 is not ready", async || (probe(at(3, http), "/health/ready").await? == 503).then_some(())).await;
    assert_eq!(Http(at(3, http)).put("/buckets/b/keys/k", &[], "v").await.status, 503);
    routes_to(&at(9, native), &[1, 2]).await;
    for i in 0..9 {
        assert_eq!(Http(at(9, http)).put(&format!("/buckets/b/keys/{i}"), &[], "v").await.status, 204);
        assert_eq!(Redis::connect(&at(9, resp)).await.ask(&format!("SET {i} v")).await, "OK");
    }

    let _links = forward(&network);
    routes_to(&at(9, native), &[1, 2, 3]).await;
}
