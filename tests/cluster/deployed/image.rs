//! The default command of the `Containerfile`'s last stage.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use kv_test_support::resp::Redis;
use kv_test_support::wait::{until_listening, until_true};

use super::network::{Container, Network};

fn command(network: &Network) -> Vec<String> {
    let line = include_str!("../../../Containerfile").lines().rev().find_map(|line| line.strip_prefix("CMD "));
    let arguments: Vec<String> = serde_json::from_str(&network.with_free_ports(line.unwrap())).unwrap();
    [vec!["kv-server".into()], arguments].concat()
}

fn container(network: &Network, variables: &[(&str, &str)]) -> Container {
    let variables = variables.iter().chain(&[("KV_SET", "partitions = 4")]);
    Container {
        environment: variables.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        mounts: vec![network.mount("volume", "/var/lib/kv")],
        ..network.container("kv", 1)
    }
}

/// Runs the image until it has shown that it needs the password in `file`. Returns its output.
async fn expect_password(network: &mut Network, variables: &[(&str, &str)], file: &str) -> String {
    let node = container(network, variables);
    network.start(&node, &command(network));
    network.logs("kv", "ready: ").await;
    let password = fs::read_to_string(network.path(file)).unwrap();
    let mut redis = Redis::connect(&format!("{}:{}", node.ip, network.ports[2])).await;
    assert!(redis.ask("GET k").await.starts_with("-NOAUTH"));
    redis.expect(&format!("AUTH {}", password.trim()), "OK").await;
    drop(redis);
    network.stop("kv").await;
    network.log("kv")
}

#[tokio::test]
async fn a_generated_password_is_kept_and_printed_once() {
    let Some(mut network) = Network::new() else { return };
    let first = expect_password(&mut network, &[("KV_PASSWORD", "")], "volume/password").await;
    let path = network.path("volume/password");
    let password = fs::read_to_string(&path).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(first.matches(password.trim()).count(), 1, "{first}");

    let second = expect_password(&mut network, &[], "volume/password").await;
    assert_eq!(fs::read_to_string(&path).unwrap(), password);
    assert!(!second.contains(password.trim()), "{second}");
}

#[tokio::test]
async fn a_given_password_is_neither_kept_nor_printed() {
    let Some(mut network) = Network::new() else { return };
    fs::write(network.path("secret"), "given-4711\n").unwrap();
    for variable in [("KV_PASSWORD", "given-4711"), ("KV_PASSWORD_FILE", "secret")] {
        let output = expect_password(&mut network, &[variable], "secret").await;
        assert!(!output.contains("given-4711") && !network.path("volume/password").exists(), "{output}");
    }

    fs::write(network.path("empty"), "\n").unwrap();
    let long = "given-4711".repeat(30);
    for (variable, reason) in [
        (("KV_PASSWORD_FILE", "empty"), "empty has no password"),
        (("KV_PASSWORD_FILE", "missing"), "cannot read the password in missing"),
        (("KV_PASSWORD", &long), "up to 255 bytes"),
    ] {
        let refusal = network.exec(&container(&network, &[variable]), &command(&network)).unwrap_err();
        assert!(refusal.starts_with("exit status: 2") && refusal.contains(reason), "{refusal}");
        assert!(!refusal.contains("given-4711"), "{refusal}");
    }
}

#[tokio::test]
async fn a_start_restores_a_password_that_a_command_has_removed_or_replaced() {
    let Some(mut network) = Network::new() else { return };
    // Each is the given password, and the one that a command sets afterwards.
    for (given, later) in [("first", "\"\""), ("first", "changed"), ("second", "second")] {
        let node = container(&network, &[("KV_PASSWORD", given)]);
        network.start(&node, &command(&network));
        let address = format!("{}:{}", node.ip, network.ports[2]);
        until_listening(&address).await;
        let mut redis = Redis::connect(&address).await;
        until_true("the given password applies", async || redis.ask(&format!("AUTH {given}")).await == "OK").await;
        until_true("the node serves", async || redis.ask("PING").await == "PONG").await;
        let anonymous = async || Redis::connect(&address).await.ask("GET k").await;
        until_true("it is required", async || anonymous().await.starts_with("-NOAUTH")).await;
        redis.expect(&format!("CONFIG SET requirepass {later}"), "OK").await;
        drop(redis);
        network.stop("kv").await;
    }
}
