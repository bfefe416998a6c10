//! Passwords on a Redis port without TLS.

use std::fs::{self, File};
use std::process::Command;

use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::built;
use kv_test_support::resp::Redis;
use kv_test_support::wait::{until_listening, until_true};

#[tokio::test]
async fn plaintext_needs_authentication_and_opens_no_other_port() {
    let mut nodes = Nodes::prepare(1, "");
    let config = nodes.cluster.config(1);
    files::replace(&config, "[resp]", "[resp]\nplaintext = true");
    let (code, output) = nodes.cluster.run_to_its_end(1, &["check"]).await;
    assert!(code == Some(2) && output.contains("resp.password"), "{output}");
    let exposed = ["check", "--resp", "0.0.0.0:1", "--set", "resp.password=pw"];
    assert_eq!(nodes.cluster.run_to_its_end(1, &exposed).await.0, Some(0));

    let directory = nodes.cluster.path("");
    let succeeds = |arguments: &str, password: &str| {
        fs::write(directory.join("password"), password).unwrap();
        let mut cli = Command::new(built("kv-cli"));
        cli.args(["--config", "cluster.toml"]).args(arguments.split(' ')).current_dir(&directory);
        cli.env("KV_SECRET", password).stdin(File::open(directory.join("password")).unwrap());
        cli.output().unwrap().status.success()
    };
    let admin = |arguments: &str, password| succeeds(&format!("--tls certs/admin.pem {arguments}"), password);
    assert!(succeeds("certs", ""));
    files::replace(&config, "data_dir", "tls = 'certs/node1.pem'\ndata_dir");
    nodes.cluster.run(1);
    until_true("the node is ready", async || admin("write a 1", "") && admin("user list", "")).await;
    assert!(admin("user add default --password-stdin", " old ") && admin("user grant default read", ""));

    let mut redis = nodes.connect(1).await;
    redis.expect("GET a", "-NOAUTH").await;
    redis.expect("AUTH \" old \"; GET a", "1").await;
    assert!(succeeds("--tls certs/ca.crt --user default read a", " old \n"));
    assert!(!succeeds("--user default read a", " old ") && !succeeds("--tls certs/ca.crt read a", ""));

    redis.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    assert!(admin("user rotate default --password-stdin", "new") && admin("user retire default", ""));
    redis.expect_closed().await;
}

#[tokio::test]
async fn the_log_hides_a_shared_password_that_is_sent_as_a_user_name() {
    let mut nodes = Nodes::prepare(1, "");
    files::replace(&nodes.cluster.config(1), "[resp]", "[resp]\npassword = 'old-password'");
    nodes.cluster.run(1);
    until_listening(nodes.address(1)).await;
    let mut redis = Redis::connect(nodes.address(1)).await;
    for command in ["AUTH old-password \"\"", "HELLO 2 AUTH old-password x"] {
        until_true("the login is refused", async || redis.ask(command).await.starts_with("-WRONGPASS")).await;
    }
    let log = nodes.cluster.log(1);
    assert!(log.matches("refused user=?").count() == 2 && !log.contains("old-password"), "{log}");
}
