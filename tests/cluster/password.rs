//! Clusters without TLS whose default user has a password.

use std::fs;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv::client::Client;
use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use kv_test_support::assertions::assert_contains;
use kv_test_support::files;
use kv_test_support::inspection::{cluster, roles};
use kv_test_support::native::{greet, hello};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Outcome, Release, run};
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Redis;
use kv_test_support::wait::{until, until_listening, until_ok, until_true};
use kv_wire::handshake::{Hello, Keeper, Refusal, Role, Welcome};
use kv_wire::proof::lacks_password;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PASSWORD: &str = "open-sesame";
const START: Start = Start { store: StoreId(1), number: 1, nonce: 1 };

fn configure_password(nodes: &Nodes, id: u32, password: &str) {
    files::replace(&nodes.cluster.config(id), "[resp]", &format!("[resp]\npassword = '{password}'"));
}

async fn start_with_password(count: u32) -> Nodes {
    let mut nodes = Nodes::prepare(count, "");
    for id in 1..=count {
        configure_password(&nodes, id, PASSWORD);
        nodes.cluster.run(id);
    }
    nodes.until_healthy().await;
    nodes
}

async fn set_password(nodes: &Nodes, id: u32) {
    let mut redis = nodes.connect(id).await;
    let command = format!("CONFIG SET requirepass {PASSWORD}");
    // The reply is an error while a member is down.
    until_true("the password is set", async || {
        redis.ask(&command).await;
        nodes.connect(id).await.ask("GET key").await.starts_with("-NOAUTH")
    })
    .await;
}

async fn log_in(nodes: &Nodes, id: u32) -> Redis {
    let mut redis = Redis::connect(&nodes.cluster.redis_addresses[&id]).await;
    redis.expect(&format!("AUTH {PASSWORD}"), "OK").await;
    redis
}

async fn until_reads(nodes: &Nodes, id: u32, value: &str) {
    let mut redis = log_in(nodes, id).await;
    until_true("the node has the value", async || redis.ask("GET key").await == format!("\"{value}\"")).await;
}

fn cli(nodes: &Nodes, command: &str, password: &str) -> Outcome {
    run(nodes.cli(&Vec::from_iter(command.split(' '))).env("KV_SECRET", password))
}

async fn until_cli_succeeds(nodes: &Nodes, command: &str) {
    until_ok(command, async || match cli(nodes, command, PASSWORD) {
        (0, ..) => Ok(()),
        (_, _, stderr) => Err(stderr),
    })
    .await;
}

fn authorization(password: &str) -> String {
    format!("Authorization: Basic {}", BASE64_STANDARD.encode(format!("default:{password}")))
}

fn cluster_id(nodes: &Nodes) -> ClusterId {
    let identity: toml::Table = fs::read_to_string(nodes.cluster.data(1).join("store.toml")).unwrap().parse().unwrap();
    identity["cluster_id"].as_str().unwrap().parse().unwrap()
}

fn keeper(cluster: Option<ClusterId>) -> Role {
    Role::Keeper(Keeper { cluster, generation: 0, node: Some(NodeId(9)), start: START, address: "unused".into() })
}

async fn call(nodes: &Nodes, id: u32, role: Role) -> Welcome {
    until_listening(nodes.cluster.address(id)).await;
    greet(nodes.cluster.address(id), &Hello::new(None, role)).await.0
}

async fn asks_for_password(nodes: &Nodes, id: u32) -> bool {
    matches!(call(nodes, id, keeper(None)).await, Welcome::Refused(refusal) if lacks_password(&refusal))
}

#[tokio::test]
async fn http_needs_the_password_except_for_health_checks() {
    let nodes = start_with_password(1).await;
    let http = nodes.http(1);
    for path in ["/", "/metrics", "/stats", "/openapi.json", "/ui/", "/buckets?buckets=true"] {
        for headers in [&[][..], &[authorization("wrong").as_str()]] {
            let response = http.ask("GET", path, headers, "").await;
            assert_eq!(response.status, 401, "{path}");
            assert!(response.header("www-authenticate").unwrap().starts_with("Basic "), "{path}");
        }
        assert_eq!(http.ask("GET", path, &[&authorization(PASSWORD)], "").await.status, 200, "{path}");
    }
    for path in ["/ping", "/health/live", "/health/ready"] {
        let mut stream = TcpStream::connect(&http.0).await.unwrap();
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert_contains(&response, &["HTTP/1.1 200", "Connection: close"]);
    }
    assert_eq!(nodes.cluster.run_to_its_end(1, &["health"]).await.0, Some(0));
}

#[tokio::test]
async fn an_http_connection_with_the_password_keeps_working_when_it_is_set() {
    let nodes = Nodes::start(1).await;
    let mut stream = TcpStream::connect(&nodes.http(1).0).await.unwrap();
    let request = format!("HEAD /stats HTTP/1.1\r\nHost: localhost\r\n{}\r\n\r\n", authorization(PASSWORD));
    let mut ask = async || {
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = vec![];
        while !response.ends_with(b"\r\n\r\n") {
            response.push(stream.read_u8().await.unwrap());
        }
        assert_contains(str::from_utf8(&response).unwrap(), &["HTTP/1.1 200"]);
    };
    ask().await;
    set_password(&nodes, 1).await;
    ask().await;
}

#[tokio::test]
async fn tools_work_with_the_password_and_ask_for_it() {
    let nodes = start_with_password(3).await;
    let (code, _, stderr) = cli(&nodes, "read key", "");
    assert!(code == 6 && stderr.contains("set KV_SECRET to that password"), "{stderr}");
    let (code, _, stderr) = cli(&nodes, "read key", "wrong");
    assert!(code == 6 && stderr.contains("wrong user name or secret"), "{stderr}");
    for command in
        ["write key value", "read key", "status", "cluster status", "user add web", "backup saved", "restore saved"]
    {
        let (code, stdout, stderr) = cli(&nodes, command, PASSWORD);
        assert!(code == 0 && !stderr.contains("not enforced"), "{command}: {stdout}{stderr}");
    }
    let builder = Client::builder().servers([nodes.cluster.address(1)]).timeout(Duration::from_secs(30));
    assert!(builder.clone().connect().await.is_err_and(|error| error.is_denied()));
    let client = builder.user("default", PASSWORD).connect().await.unwrap();
    assert_eq!(client.get("key").await.unwrap().value().unwrap(), "value");
}

#[tokio::test]
async fn status_names_a_node_that_lacks_the_password_of_the_others() {
    let mut nodes = start_with_password(2).await;
    nodes.cluster.stop(1).await;
    files::replace(&nodes.cluster.config(1), &format!("password = '{PASSWORD}'"), "");
    nodes.cluster.run(1);
    nodes.until_healthy().await;
    let (_, status, _) = cli(&nodes, "status", PASSWORD);
    assert_contains(&status, &["has a password on other nodes, but not on node 1."]);

    set_password(&nodes, 1).await;
    let (code, status, stderr) = cli(&nodes, "status", PASSWORD);
    assert!(code == 0 && !status.contains("password"), "{status}{stderr}");
}

#[tokio::test]
async fn a_node_joins_only_with_the_password() {
    let mut nodes = Nodes::start(1).await;
    nodes.connect(1).await.expect("SET key value", "OK").await;
    set_password(&nodes, 1).await;
    let id = nodes.cluster.prepare_joiner().unwrap();
    for (arguments, message) in [
        (&[][..], "the node has a password"),
        (&["--set", "resp.password=guess"], "wrong password"),
        (&["--id", "1", "--new-disk"], "the node has a password"),
    ] {
        let (code, output) = nodes.cluster.run_to_its_end(id, arguments).await;
        assert_ne!(code, Some(0));
        assert_contains(&output, &[message, "resp.password"]);
    }
    assert_contains(&nodes.cluster.log(1), &["refused user=default"]);

    configure_password(&nodes, id, PASSWORD);
    nodes.cluster.run(id);
    nodes.until_healthy().await;
    until_reads(&nodes, id, "value").await;
    assert!(!nodes.cluster.log(1).contains(PASSWORD) && !nodes.cluster.log(id).contains(PASSWORD));
}

#[tokio::test]
async fn the_password_of_a_restricted_user_admits_no_node() {
    let mut nodes = Nodes::start(1).await;
    let rules = "ACL SETUSER admin on >all ~* &* +@all; ACL SETUSER default >some resetkeys ~shop:*";
    nodes.connect(1).await.expect(rules, "OK").await;
    let id = nodes.cluster.prepare_joiner().unwrap();
    let (_, output) = nodes.cluster.run_to_its_end(id, &["--set", "resp.password=some"]).await;
    assert_contains(&output, &["wrong password", "needs all permissions"]);
    configure_password(&nodes, id, "all");
    nodes.cluster.run(id);
    nodes.until_healthy().await;
}

#[tokio::test]
async fn only_nodes_and_administrators_learn_the_cluster_id() {
    let nodes = Nodes::start(1).await;
    let id = cluster_id(&nodes);
    let Welcome::Keeper { keeper: callee, .. } = call(&nodes, 1, keeper(None)).await else { panic!("it is open") };
    assert_eq!(callee.cluster, Some(id.public_part()));
    set_password(&nodes, 1).await;

    let public = id.public_part();
    let peer = Role::Peer { node: NodeId(9), cluster: public, start: START, callee: callee.start.store, arbiter: 0 };
    for role in [peer, keeper(Some(public))] {
        assert_eq!(call(&nodes, 1, role).await, Welcome::Refused(Refusal::OtherCluster { id: public }));
    }
    let mut shown = log_in(&nodes, 1).await.ask("INFO everything").await;
    shown += &log_in(&nodes, 1).await.ask("CLUSTER MYSHARDID").await;
    shown += &cli(&nodes, "status --json", PASSWORD).1;
    shown += &nodes.cluster.log(1);
    for path in ["/metrics", "/stats"] {
        shown += nodes.http(1).ask("GET", path, &[&authorization(PASSWORD)], "").await.text();
    }
    assert!(!shown.contains(&id.to_string()), "{shown}");
}

#[tokio::test]
async fn a_member_that_missed_the_password_returns_and_admits_nobody() {
    let mut nodes = Nodes::start(3).await;
    nodes.connect(1).await.expect("SET key value", "OK").await;
    nodes.cluster.stop(3).await;
    set_password(&nodes, 1).await;
    let stranger = nodes.cluster.add(3);
    nodes.cluster.run(stranger);
    nodes.cluster.until_logged(stranger, "waiting to join").await;

    nodes.cluster.run(3);
    nodes.cluster.wait_for_end(stranger).await;
    assert_contains(&nodes.cluster.log(stranger), &["the node has a password"]);
    nodes.until_healthy().await;
    until_reads(&nodes, 3, "value").await;
}

#[tokio::test]
async fn a_starting_member_enforces_its_stored_password() {
    let mut nodes = Nodes::start(3).await;
    nodes.connect(1).await.expect(&format!("CONFIG SET requirepass {PASSWORD}"), "OK").await;
    nodes.cluster.stop(1).await;
    // Its check with these peers now lasts until they resume.
    nodes.cluster.pause(2);
    nodes.cluster.pause(3);
    files::replace(&nodes.cluster.config(1), "[timing]", "[timing]\nconnect_timeout_ms = 60000");
    nodes.cluster.run(1);
    assert!(asks_for_password(&nodes, 1).await);
    let (welcome, _) = greet(nodes.cluster.address(1), &hello()).await;
    assert_contains(&format!("{welcome:?}"), &["Starting", "see the node's log"]);
    assert_contains(nodes.http(1).get("/health/ready").await.text(), &["see the node's log"]);
    nodes.cluster.resume(2);
    nodes.cluster.resume(3);
    nodes.until_healthy().await;
}

#[tokio::test]
async fn a_lost_disk_is_replaced_only_with_the_password() {
    let mut nodes = Nodes::start(3).await;
    nodes.connect(1).await.expect("SET key value", "OK").await;
    set_password(&nodes, 1).await;
    nodes.cluster.kill(&[3]);
    until_true("node 2 has the password", async || asks_for_password(&nodes, 2).await).await;
    nodes.cluster.wipe(3);
    nodes.cluster.run_on_new_disk(3);
    nodes.cluster.until_logged(3, "the node has a password").await;

    nodes.cluster.kill(&[3]);
    configure_password(&nodes, 3, PASSWORD);
    nodes.cluster.run_on_new_disk(3);
    nodes.until_healthy().await;
    until_reads(&nodes, 3, "value").await;
}

#[tokio::test]
async fn a_quarantined_store_is_replaced_without_the_password() {
    let mut nodes = Nodes::start(3).await;
    nodes.connect(1).await.expect(&format!("SET key value; CONFIG SET requirepass {PASSWORD}"), "OK").await;
    nodes.cluster.stop(3).await;
    let copy = nodes.cluster.copy_data(3);
    nodes.cluster.run(3);
    nodes.until_healthy().await;
    nodes.cluster.stop(3).await;
    nodes.cluster.put_back(3, &copy);
    nodes.cluster.run(3);
    nodes.cluster.until_logged(3, "is quarantined").await;
    nodes.until_healthy().await;
    until_reads(&nodes, 3, "value").await;
}

#[tokio::test]
async fn the_first_node_of_a_grown_cluster_rejoins_through_callers_with_the_password() {
    let mut nodes = start_with_password(1).await;
    for _ in 0..2 {
        let id = nodes.cluster.prepare_joiner().unwrap();
        configure_password(&nodes, id, PASSWORD);
        nodes.cluster.run(id);
        nodes.until_healthy().await;
    }
    until_cli_succeeds(&nodes, "cluster grow --yes").await;
    let client = Client::builder().servers([nodes.cluster.address(2)]).user("default", PASSWORD);
    let client = client.connect().await.unwrap();
    until("all three vote", async || (roles(&cluster(&client, 2).await?).0 == [1, 2, 3]).then_some(())).await;
    let id = cluster_id(&nodes);

    nodes.cluster.kill(&[1]);
    nodes.cluster.wipe(1);
    nodes.cluster.run_on_new_disk(1);
    nodes.until_healthy().await;
    assert_eq!(cluster_id(&nodes), id);
}

/// The node would send its password to the caller's address.
#[tokio::test]
async fn a_node_without_a_cluster_asks_a_member_for_the_password() {
    let mut nodes = Nodes::prepare(3, "");
    configure_password(&nodes, 1, PASSWORD);
    nodes.cluster.run(1);
    let welcome = call(&nodes, 1, keeper(Some(ClusterId(1)))).await;
    assert!(matches!(&welcome, Welcome::Refused(refusal) if lacks_password(refusal)), "{welcome:?}");
    nodes.cluster.until_logged(1, "node 9 expects a member at its address").await;
}

#[tokio::test]
async fn an_upgrade_from_the_previous_release_keeps_members_and_clients_connected() {
    let Some(server) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::prepare(3, "");
    for id in 1..=3 {
        configure_password(&nodes, id, PASSWORD);
        nodes.cluster.run_program(id, &server);
    }
    nodes.until_healthy().await;
    // The previous release accepts a stored default user on the native port, but without the permission `admin`.
    let mut redis = log_in(&nodes, 1).await;
    let store = format!("CONFIG SET requirepass {PASSWORD}");
    until_true("the default user is stored", async || redis.ask(&store).await == "OK").await;
    until_cli_succeeds(&nodes, "user list").await;
    for id in 1..=3 {
        nodes.cluster.stop(id).await;
        nodes.cluster.run(id);
        nodes.until_healthy().await;
        assert!(asks_for_password(&nodes, id).await);
        for through in 1..=3 {
            let command = format!("write key {id} 3 --servers {}", nodes.cluster.address(through));
            until_cli_succeeds(&nodes, &command).await;
        }
    }

    let old = nodes.cluster.add(1);
    nodes.cluster.run_program(old, &server);
    nodes.cluster.until_logged(old, "with release 0.1.8 or newer").await;
}

#[tokio::test]
async fn a_restore_neither_changes_nor_omits_a_password() {
    let source = Nodes::start(1).await;
    assert_eq!(cli(&source, "bucket set carts conflict=lww", "").0, 0);
    let mut redis = source.connect(1).await;
    redis.expect("SET key value; ACL SETUSER app on >secret db=0 ~k?y +get; CONFIG SET requirepass old", "OK").await;
    let folder = tempfile::tempdir().unwrap();
    let [closed, open] = ["closed", "open"].map(|name| folder.path().join(name).display().to_string());
    assert_eq!(cli(&source, &format!("backup {closed}"), "old").0, 0);
    redis.expect("ACL SETUSER default nopass", "OK").await;
    assert_eq!(cli(&source, &format!("backup {open}"), "old").0, 0);

    for backup in [&closed, &open] {
        let target = start_with_password(1).await;
        let (code, _, notes) = cli(&target, &format!("restore {backup}"), PASSWORD);
        assert_eq!(code, 0, "{notes}");
        assert_contains(&notes, &["the user default keeps its password"]);
        assert!(asks_for_password(&target, 1).await);
        until_reads(&target, 1, "value").await;
        assert_contains(&cli(&target, "user list", PASSWORD).1, &["ACL rules: on ~k?y resetchannels db=0 -@all +get"]);
    }

    let target = Nodes::start(1).await;
    let buckets = run(&mut target.cli(&["bucket", "list", "--json"])).1;
    let (code, _, error) = run(&mut target.cli(&["restore", &closed]));
    assert_eq!(run(&mut target.cli(&["bucket", "list", "--json"])).1, buckets);
    assert_ne!(code, 0);
    assert_contains(&error, &["has a password and this cluster has none"]);
    target.connect(1).await.expect("GET key", "nil").await;
}

#[tokio::test]
async fn an_import_of_users_keeps_the_password_that_it_needs() {
    let Some(source) = RedisServer::start().await else { return };
    let mut redis = Redis::connect(&source.address).await;
    redis.expect("SET key value; ACL SETUSER app on; CONFIG SET requirepass old", "OK").await;
    let target = start_with_password(1).await;
    let (code, _, notes) = cli(&target, &format!("import redis://:old@{} --users", source.address), PASSWORD);
    assert_eq!(code, 0, "{notes}");
    log_in(&target, 1).await.expect("ACL USERS", "[app, default]").await;
    until_reads(&target, 1, "value").await;
}
