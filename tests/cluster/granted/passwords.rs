//! Users with an existing password instead of a generated secret.

use std::fs::{self, File};
use std::time::Duration;

use futures_util::future::join_all;
use kv::client::Client;
use kv_core::access::{Right, UserChange};
use kv_test_support::cli::cli;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Outcome, Release, run};
use kv_test_support::resp::Redis;
use kv_testing::relay::{Cut, Link, Relays};
use kv_wire::password::Password;

use super::{Locked, grants, login};

fn with_password(nodes: &Nodes, command: &str, input: &str) -> Outcome {
    let path = nodes.cluster.path("password");
    fs::write(&path, input).unwrap();
    run(nodes.cli(&Vec::from_iter(command.split(' '))).arg("--password-stdin").stdin(File::open(path).unwrap()))
}

async fn accepts(nodes: &Nodes, id: u32, password: &str) -> bool {
    let reply = nodes.connect(id).await.ask(&format!("AUTH web {password}")).await;
    assert!(reply.contains("OK") || reply.contains("WRONGPASS"), "{reply}");
    reply.contains("OK")
}

/// Each way to log in has its own user, so none of them finds a cached result.
#[tokio::test]
async fn every_protocol_verifies_a_password() {
    let locked = Locked::start().await;
    for user in ["native", "http", "pool", "default", "hello", "multi"] {
        locked.change(user, UserChange::Add(Some(Password::new(&login(user).secret.0).unwrap().hash()))).await;
        locked.change(user, UserChange::Grant(grants(&[Right::Read], None, None))).await;
    }
    locked.native("native").await.unwrap();
    assert_eq!(locked.http("http", "GET", "/buckets/default/keys/none").await.status, 404);
    for mut redis in join_all((0..20).map(|_| locked.redis("pool"))).await {
        assert_eq!(redis.ask("ACL WHOAMI").await, "\"pool\"");
    }
    for (commands, expected) in [
        ("AUTH wrong", "NOAUTH"),
        ("AUTH secret-of-default", "default"),
        ("AUTH secret-of-pool", "NOAUTH"),
        ("HELLO 2 SETNAME auth AUTH hello secret-of-hello", "hello"),
        ("AUTH secret-of-default;MULTI;AUTH multi secret-of-multi;EXEC", "multi"),
    ] {
        let mut redis = Redis::on(locked.transport.connect(&locked.resp, None).await.unwrap());
        let replies = redis.ask_all(&Vec::from_iter(commands.split(';').chain(["ACL WHOAMI"]))).await.unwrap();
        assert!(replies.last().unwrap().to_string().contains(expected), "{commands}: {replies:?}");
    }
}

#[tokio::test]
async fn a_password_survives_a_restart_and_a_restore_but_not_its_revocation() {
    let mut nodes = Nodes::start(1).await;
    assert_eq!(with_password(&nodes, "user add web", "\n").0, 2);
    let (code, stdout, stderr) = with_password(&nodes, "user add web", "\u{feff}first-password\r\n");
    assert!(code == 0 && !format!("{stdout}{stderr}").contains("first-password"), "{stdout}{stderr}");
    cli(&nodes, "backup saved");
    assert_eq!(with_password(&nodes, "user rotate web", "second-password").0, 0);
    nodes.cluster.stop(1).await;
    nodes.run_all().await;
    assert!(accepts(&nodes, 1, "first-password").await && accepts(&nodes, 1, "second-password").await);

    let mut open = nodes.connect(1).await;
    open.ask("AUTH first-password web").await;
    open.ask("AUTH web first-password").await;
    cli(&nodes, "user retire web");
    assert!(open.ask("GET key").await.contains("revoked"));
    assert!(!accepts(&nodes, 1, "first-password").await && accepts(&nodes, 1, "second-password").await);
    let generated = cli(&nodes, "user rotate web");
    assert!(accepts(&nodes, 1, generated.trim()).await);
    cli(&nodes, "user remove web");
    assert!(!accepts(&nodes, 1, "second-password").await);
    assert!(!nodes.cluster.log(1).contains("first-password"));

    let other = Nodes::start(1).await;
    other.prints(&["restore", nodes.cluster.path("saved").to_str().unwrap()]);
    assert!(accepts(&other, 1, "first-password").await);
}

#[tokio::test]
async fn passwords_work_with_a_node_and_the_cli_of_the_previous_release() {
    let Some(server) = Release::PREVIOUS.require("kv-server") else { return };
    let Some(old_cli) = Release::PREVIOUS.require("kv-cli") else { return };
    let mut nodes = Nodes::prepare(2, "");
    nodes.cluster.run_program(1, &server);
    nodes.run_all().await;
    assert_eq!(with_password(&nodes, "user add web", "password").0, 0);
    for command in
        ["user grant web all", "backup saved --user web", "user remove web", "restore saved --overwrite-metadata"]
    {
        let arguments = Vec::from_iter(command.split(' '));
        let (code, _, stderr) = run(nodes.command(&old_cli, &arguments).env("KV_SECRET", "password"));
        assert_eq!(code, 0, "{command}: {stderr}");
    }
    assert!(accepts(&nodes, 1, "password").await && accepts(&nodes, 2, "password").await);
}

#[tokio::test]
async fn a_login_may_take_longer_than_the_connect_timeout() {
    const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
    let nodes = Nodes::start(1).await;
    let secret = cli(&nodes, "user add web");
    let (relay, address) = Relays::to_server(nodes.cluster.address(1)).unwrap();
    let builder = Client::builder().servers([address]).connect_timeout(CONNECT_TIMEOUT);
    relay.set_all(|_, _| Link::cut(Cut::Hold));
    let held = relay.clone();
    tokio::spawn(async move {
        tokio::time::sleep(2 * CONNECT_TIMEOUT).await;
        held.set_all(|_, _| Link::default());
    });
    builder.timeout(Duration::from_secs(30)).user("web", secret.trim()).connect().await.unwrap();
}
