//! The default command of the `Containerfile`'s last stage.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use kv_test_support::resp::Redis;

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

/// Runs the image until it has served a client that logs in with `password`, and sets the password `later`.
async fn change_password(network: &mut Network, variables: &[(&str, &str)], password: &str, later: &str) -> String {
    let node = container(network, variables);
    network.start(&node, &command(network));
    network.logs("kv", "serving on ").await;
    let mut redis = Redis::connect(&format!("{}:{}", node.ip, network.ports[2])).await;
    redis.expect("GET k", "-NOAUTH").await;
    redis.expect(&format!("AUTH {password}; CONFIG SET requirepass {later}"), "OK").await;
    drop(redis);
    network.stop("kv").await;
    network.log("kv")
}

#[tokio::test]
async fn a_start_restores_a_password_before_it_serves_clients() {
    let Some(mut network) = Network::new() else { return };
    change_password(&mut network, &[("KV_PASSWORD", "first")], "first", "\"\"").await;
    for given in ["first", "second"] {
        let log = change_password(&mut network, &[("KV_PASSWORD", given)], given, "changed").await;
        let (before_clients, _) = log.split_once("serving on ").unwrap();
        assert!(before_clients.contains("the configured password has replaced"), "{log}");
    }
}

#[tokio::test]
async fn a_password_that_a_failed_start_has_generated_applies_once() {
    let Some(mut network) = Network::new() else { return };
    change_password(&mut network, &[("KV_PASSWORD", "first")], "first", "forgotten").await;
    let node = container(&network, &[]);
    let occupied = TcpListener::bind(format!("{}:{}", node.ip, network.ports[2])).unwrap();
    network.exec(&node, &command(&network)).unwrap_err();
    drop(occupied);

    let generated = fs::read_to_string(network.path("volume/password")).unwrap();
    change_password(&mut network, &[], generated.trim(), "later").await;
    change_password(&mut network, &[], "later", "later").await;
}
