//! `kv-cli` against a real cluster: introductory commands, and the output and exit codes that scripts rely on.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Child, Command, Output, Stdio};

use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::Cli;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::programs::Outcome;
use kv_test_support::wait::until;
use kv_testing::free_addresses;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

fn code(outcome: &Outcome) -> i32 {
    outcome.0
}

#[tokio::test]
async fn the_first_commands_work_as_written() {
    let cluster = Cluster::start().await;
    let cli = Cli::of(&cluster);
    assert!(cli.prints(&["write", "foo", "bar", "3"]).starts_with("written, held by node "));
    assert_eq!(cli.prints(&["read", "foo", "2"]), "bar\n");

    let nowhere = Cli { servers: "localhost:1".into() };
    let list = cluster.server_list();
    assert_eq!(code(&nowhere.run(&["write", "foo", "baz", "2", &list])), 0);
    assert_eq!(nowhere.prints(&["read", "foo", "3", &list]), "baz\n");
    let file = cluster.config(2).display().to_string();
    assert_eq!(nowhere.prints(&["read", "foo", "--config", &file]), "baz\n");

    let read = cli.json(&["read", "foo", "3"]);
    assert_eq!((&read["values"], read["replicas"].as_array().unwrap().len()), (&json!(["baz"]), 3));
    assert!(read["context"].is_string() && read["time_ms"].is_f64(), "{read}");
    assert!(cli.prints(&["delete", "foo", "3"]).starts_with("deleted, held by node "));
    assert_eq!(cli.run(&["read", "foo"]), (1, "".into(), "not found\n".into()));
}

#[tokio::test]
async fn siblings_are_shown_and_the_note_resolves_them() {
    let cluster = Cluster::start().await;
    let cli = Cli::of(&cluster);
    for value in ["apples", "pears"] {
        assert_eq!(code(&cli.run(&["write", "cart", value, "3", "--sibling"])), 0);
    }
    let (code, values, note) = cli.run(&["read", "cart", "2"]);
    assert_eq!((code, values.as_str()), (0, "pears\napples\n"));
    assert!(note.starts_with("note: 2 siblings"), "{note}");
    let command = note.lines().last().unwrap().trim().replace("VALUE", "both");
    let arguments: Vec<&str> = command.split_whitespace().skip(1).collect();
    assert!(cli.prints(&arguments).starts_with("written"));
    assert_eq!(cli.prints(&["read", "cart", "3"]), "both\n");
}

#[tokio::test]
async fn each_way_to_end_has_its_exit_code() {
    // Keep a paused node from being marked down, so that the request's own timeout ends the wait.
    let own = "[timing]\npeer_timeout_ms = 60000\n".into();
    let mut cluster = Cluster::start_with(Setup { own, ..Setup::default() }).await;
    let cli = Cli::of(&cluster);
    assert_eq!(code(&cli.run(&["write", "k", "v", "3"])), 0);
    assert_eq!(code(&cli.run(&["read", "nothing"])), 1);
    for wrong in [&["write", "k", "v", "4"][..], &["read", "k", "many"], &["write", "k", "v", "--context", "00"]] {
        let (code, stdout, stderr) = cli.run(wrong);
        assert_eq!((code, stdout.as_str()), (2, ""), "{wrong:?}: {stderr}");
    }

    cluster.kill(&[3]);
    cluster.wait_until_linked().await;
    let (code, stdout, stderr) = cli.run(&["write", "k", "v", "3", "--strict"]);
    assert_eq!((code, stdout.as_str()), (3, ""));
    assert!(stderr.contains("node 3 is unreachable") && stderr.contains("nothing was written"), "{stderr}");
    let (_, _, stderr) = cli.run(&["write", "k", "v", "3"]);
    assert!(stderr.contains("Down or unavailable: node 3.") && stderr.contains("with --w 2."), "{stderr}");
    assert!(!stderr.contains("--sloppy"), "sloppy quorums are the default: {stderr}");
    assert_eq!(cli.run(&["write", "k", "v", "--w", "2"]).0, 0);

    // Node 1 stores the write, but whether the paused node 2 will is unknown.
    cluster.restart(3).await;
    cluster.pause(2);
    cluster.pause(3);
    let (code, stdout, stderr) = cli.run(&["write", "k", "v", "2", "--blind", "--timeout", "2s"]);
    assert_eq!((code, stdout.as_str()), (4, ""), "{stderr}");
    assert_contains(&stderr, &["outcome is unknown", "read the key before writing it again"]);

    cluster.kill(&[1, 2, 3]);
    let (code, _, stderr) = cli.run(&["read", "k"]);
    assert_eq!(code, 5);
    assert!(stderr.contains(cluster.address(2)) && stderr.contains("--servers"), "{stderr}");
}

#[tokio::test]
async fn operators_see_nodes_keys_and_counters() {
    let mut cluster = Cluster::start().await;
    let cli = Cli::of(&cluster);
    cli.prints(&["write", "foo", "bar", "3"]);

    let located = cli.json(&["locate", "foo"]);
    let replicas = located["replicas"].as_array().unwrap();
    let versions: Vec<_> = replicas.iter().map(|replica| &replica["holds"]["Ok"]["context"]).collect();
    assert!(versions.len() == 3 && versions.iter().all(|v| v.is_string() && *v == versions[0]), "{located}");
    assert!(cli.prints(&["locate", "foo"]).starts_with("default/foo: token 824a1000e2665c04, partition "));
    assert_eq!(code(&cli.run(&["locate", "nothing"])), 1);

    let stats = cli.json(&["stats"]);
    let stored: u64 = stats["nodes"].as_array().unwrap().iter().map(|node| counter(node, "writes")).sum();
    assert_eq!(stored, 1, "{stats}");
    assert!(cli.prints(&["stats"]).contains("read_repairs"));
    assert!(cli.prints(&["ring"]).starts_with("cluster test, ring epoch "));

    cluster.kill(&[2]);
    cluster.wait_until_linked().await;
    let status = cli.json(&["status"]);
    let up: Vec<_> = status["nodes"].as_array().unwrap().iter().map(|node| node["up"].as_bool().unwrap()).collect();
    assert_eq!(up, [true, false, true]);
    assert_eq!(status["nodes"][0]["status"]["store"].as_str().unwrap().len(), 32, "a number of 128 bits: {status}");
    let table = cli.prints(&["status"]);
    let line = |id: u32| table.lines().find(|line| line.contains(cluster.address(id))).unwrap().to_string();
    assert!(line(2).contains("down: ") && line(1).contains("fjall") && line(1).contains("always"), "{table}");
    assert!(line(1).contains("2 (") && line(3).contains("2 ("), "they cannot reach node 2: {table}");
}

/// Runs `kv-server check` on node 1's configuration with these environment variables, and returns its output.
fn checked(cluster: &Cluster, variables: &[(&str, &str)]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-server"));
    command.arg("check").arg("--config").arg(cluster.config(1)).envs(variables.iter().copied());
    let Output { stdout, stderr, .. } = command.output().unwrap();
    String::from_utf8([stdout, stderr].concat()).unwrap()
}

#[tokio::test]
async fn a_variable_that_is_set_and_empty_counts_as_none() {
    let mut cluster = Cluster::prepare(Setup { nodes: 1, ..Setup::default() });
    for variable in ["KV_CONFIG", "KV_ID", "KV_LISTEN", "KV_HTTP", "KV_RESP", "KV_DATA_DIR", "KV_JOIN"] {
        let printed = checked(&cluster, &[(variable, "")]);
        assert!(printed.starts_with("ok\n"), "{variable}: {printed}");
    }
    assert!(checked(&cluster, &[("KV_ID", "x")]).contains("invalid value 'x'"));

    cluster.environment = vec![("RUST_LOG", "".into())];
    cluster.run_all().await;
    assert!(cluster.log(1).contains("INFO"), "an empty RUST_LOG logs as by default");
    cluster.stop(1).await;
    cluster.environment = vec![("RUST_LOG", "verbose".into())];
    cluster.run_all().await;
    let log = cluster.log(1);
    assert!(log.contains("RUST_LOG: ignoring 'verbose'") && log.contains("info, debug or trace"), "{log}");
}

#[tokio::test]
async fn signals_that_mean_nothing_to_a_node_do_not_end_it_as_a_crash() {
    let mut cluster = Cluster::start_with(Setup { nodes: 1, ..Setup::default() }).await;
    for (signal, name) in [(Signal::USR1, "SIGUSR1: "), (Signal::USR2, "SIGUSR2: "), (Signal::HUP, "SIGHUP: ")] {
        cluster.signal(1, signal);
        cluster.until_logged(1, name).await;
    }
    // If the test runs in a terminal, SIGHUP has already stopped the node.
    assert_eq!(cluster.stop(1).await.code(), Some(0));
    assert!(cluster.data(1).join("clean").exists());
}

fn demo(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-server"));
    command.arg("demo").args(arguments).stdin(Stdio::null());
    command
}

/// Stops the demo, and with it its nodes, even if the test fails.
pub struct RunningDemo(pub Child);

impl Drop for RunningDemo {
    fn drop(&mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn demo_help_lists_only_its_own_options() {
    let help = String::from_utf8(demo(&["--help"]).output().unwrap().stdout).unwrap();
    let options: Vec<&str> = help.split_whitespace().filter(|word| word.starts_with("--")).collect();
    assert_eq!(options, ["--base-port", "--zones", "--delay", "--help"], "{help}");

    // With valid options, the demo gets as far as rejecting the directory.
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("unrelated"), "").unwrap();
    for (options, expected) in [
        (&["--zones", "2"][..], 1),
        (&["--id", "2", "--http", "127.0.0.1:1", "--insecure", "--log-format", "json"], 2),
        (&["--id", "0"], 2),
        (&["--dev", "--config", "node.toml"], 2),
        (&["--base-port", "0"], 2),
        (&["--base-port", "65528"], 2),
        (&["--zones", "1"], 2),
        (&["--delay", "80ms"], 2),
        (&["--zones", "2", "--delay", "80"], 2),
    ] {
        let output = demo(options).arg(folder.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(expected), "{options:?}: {output:?}");
    }
}

fn bind(port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind(("127.0.0.1", port))
}

/// The first of nine free ports.
pub fn free_base_port() -> u16 {
    let candidates = free_addresses(20).unwrap();
    let mut ports = candidates.iter().map(|address| address.rsplit(':').next().unwrap().parse::<u16>().unwrap());
    ports.find(|&base| (base..base + 9).all(|port| bind(port).is_ok())).unwrap()
}

#[tokio::test]
async fn the_demo_uses_nine_ports_from_the_base_port() {
    let base = free_base_port();
    let folder = tempfile::tempdir().unwrap();
    let start = |base: u16| {
        let mut command = demo(&["try", "--base-port", &base.to_string()]);
        command.current_dir(&folder);
        command
    };
    let error = |base: u16| {
        let output = start(base).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };

    let taken = bind(base + 8).unwrap();
    assert!(error(base).contains(&format!("cannot listen on 127.0.0.1:{}", base + 8)));
    drop(taken);

    let stdout = folder.path().join("stdout");
    let _running = RunningDemo(start(base).stdout(File::create(&stdout).unwrap()).spawn().unwrap());
    let welcome = until("the demo to be ready", async || {
        Some(fs::read_to_string(&stdout).unwrap()).filter(|text| text.contains("Ctrl-C stops them"))
    })
    .await;
    let servers = [0, 1, 2].map(|node| format!("127.0.0.1:{}", base + node)).join(",");
    for expected in [
        format!("KV_SERVERS={servers}"),
        format!("curl 127.0.0.1:{}/", base + 3),
        format!("-p {}", base + 6),
        format!("Web console: http://127.0.0.1:{}/ui", base + 3),
    ] {
        assert!(welcome.contains(&expected), "{expected}: {welcome}");
    }
    assert!((base..base + 9).all(|port| bind(port).is_err()));
    assert_eq!(Cli { servers }.run(&["write", "foo", "bar"]).0, 0);
    assert!(error(base + 1).contains("contains a demo that uses other ports"));
}

fn counter(node: &Value, name: &str) -> u64 {
    let counters = node["counters"].as_array().unwrap();
    counters.iter().find(|counter| counter[0] == name).unwrap()[1].as_u64().unwrap()
}
