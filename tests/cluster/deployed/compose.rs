//! `config/compose.yaml`, and `kv-cli` through one of its published ports.

use std::fs;

use kv_test_support::programs::built;
use kv_test_support::wait::until_ok;
use serde_json::Value;

use super::network::{Container, Network};
use super::{linked, text, texts};

const NODES: [&str; 3] = ["kv1", "kv2", "kv3"];

fn container(network: &Network, name: &str, host: usize, service: &Value) -> Container {
    let variables = service["environment"].as_object().unwrap().iter();
    let mounts = texts(&service["volumes"]).into_iter().map(|volume| {
        let parts: Vec<&str> = volume.split(':').collect();
        network.mount(parts[0], parts[1])
    });
    Container {
        environment: variables.map(|(name, value)| (name.clone(), text(value).into())).collect(),
        mounts: mounts.collect(),
        ..network.container(name, host)
    }
}

#[tokio::test]
async fn the_services_form_a_cluster_that_one_forwarded_port_administers() {
    let Some(mut network) = Network::new() else { return };
    let Some(documents) = network.documents("compose.yaml") else { return };
    let services = &documents[0]["services"];
    assert!(include_str!("../../../Containerfile").contains("\nENTRYPOINT [\"kv-server\"]\n"));
    let mut certs = container(&network, "certs", 9, &services["certs"]);
    let programs = built("kv-cli").parent().unwrap().display().to_string();
    certs.environment.insert("PATH".into(), format!("{programs}:/usr/bin:/bin"));
    let issue = |network: &Network, more: &[&str]| {
        let words = texts(&services["certs"]["entrypoint"]).into_iter().chain(more.iter().copied());
        network.exec(&certs, &Vec::from_iter(words.map(|word| word.replace("$$", "$")))).unwrap()
    };
    issue(&network, &[]);
    assert!(issue(&network, &[]).starts_with("nothing to do"), "it runs again at each start");

    let nodes = [0, 1, 2].map(|i| container(&network, NODES[i], i + 1, &services[NODES[i]]));
    for node in &nodes {
        let files = node.mounts.iter().flat_map(|(_, volume)| fs::read_dir(volume).unwrap());
        let visible = Vec::from_iter(files.map(|file| fs::read(file.unwrap().path()).unwrap()));
        let own = fs::read(network.path(&format!("certs/{}.pem", node.name))).unwrap();
        assert!(visible == [own], "{} must get only its own certificate", node.name);
    }
    network.publish("hosts", &nodes.clone().map(|node| (node.name, node.ip)), 0);
    let health = |network: &Network, node: &Container| {
        network.exec(node, texts(&services[&node.name]["healthcheck"]["test"]).strip_prefix(&["CMD"]).unwrap())
    };
    for node in &nodes {
        assert!(health(&network, node).unwrap_err().starts_with("exit status: 1: no answer from"));
        network.start(node, &[vec!["kv-server"], texts(&services[&node.name]["command"])].concat());
    }
    for node in &nodes {
        until_ok("the node is healthy", async || health(&network, node)).await;
    }
    let cli = container(&network, "cli", 8, &services["cli"]);
    network.cli(&cli, "status", |out| linked(out) == 3).await;

    // The host cannot resolve the nodes' names, and reaches only node 2.
    let mut host = Container { dns: "none".into(), ..network.container("host", 10) };
    let forwarded = format!("{}:{}", nodes[1].ip, network.ports[0]);
    host.environment = [("KV_SERVERS".into(), forwarded), ("KV_TLS".into(), "certs/admin.pem".into())].into();
    fs::write(network.path("large"), vec![b'x'; 900_000]).unwrap();
    fs::write(network.path("in.jsonl"), "{\"key\":\"imported\",\"value\":\"v\"}\n").unwrap();
    network.cli(&host, "status", |out| linked(out) == 3).await;
    for (line, expected) in [
        ("set large --file large --w 3", "held by node 1, 2, 3"),
        ("import in.jsonl", "imported"),
        ("get imported", "v"),
        ("keys", "large"),
        ("export --prefix imp", "imported"),
        ("backup monday", "from node 1, 2, 3"),
        ("restore monday", ""),
        ("stats", "node 3"),
        ("hints", "no hints"),
        ("tombstones --node 1", "TOMBSTONES"),
        ("anti-entropy status", "3"),
        ("repair --node 3 --bucket default", ""),
        ("locate large", "3"),
        ("cluster status --node 3", "as seen by node 3"),
        ("coord status --all", "follower"),
        ("bucket set carts w=all", "carts"),
        ("user add web", ""),
        ("delete large", "deleted"),
    ] {
        let is_complete = |out: &str| !out.contains("did not respond") && !out.contains("down:");
        network.cli(&host, &format!("{line} --timeout 20s"), |out| out.contains(expected) && is_complete(out)).await;
    }

    issue(&network, &["--new-authority"]);
    for node in NODES {
        network.logs(node, "reloaded TLS certificates").await;
    }
    issue(&network, &["--retire-authority", "--timeout", "20s"]);
    network.cli(&cli, "status", |out| linked(out) == 3).await;

    network.stop("kv3").await;
    network.cli(&host, "status", |out| out.contains("cannot resolve kv3") && out.contains("no link to node 3")).await;
}
