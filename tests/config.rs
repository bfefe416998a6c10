//! The shipped configuration files, and the output and exit codes of `kv-server` for valid and invalid configurations.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use kv_config::{ClusterConfig, Config, CoordinationConfig, Overrides};
use kv_test_support::programs::run;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// `kv-server` with its environment variables cleared.
fn server() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-server"));
    command.env_clear().current_dir(ROOT);
    command
}

fn load(file: &str) -> Config {
    Config::load(&Path::new(ROOT).join("config").join(file), &Overrides::default()).unwrap_or_else(|e| panic!("{e}"))
}

#[test]
fn the_local_cluster_is_the_default_one() {
    let mut folders = Vec::new();
    let coordination = CoordinationConfig { bootstrap: true, ..CoordinationConfig::default() };
    let default = ClusterConfig { coordination, ..ClusterConfig::default() };
    for (id, file) in [(1, "node1.toml"), (2, "node2.toml"), (3, "node3.toml")] {
        let Config { cluster, node } = load(file);
        assert_eq!(cluster, default);
        assert_eq!((node.id.0, node.listen.as_str()), (id, cluster.nodes[id as usize - 1].address.as_str()));
        assert_eq!((node.arbiters, node.insecure), (1, false));
        folders.push(node.data_dir);
    }
    folders.dedup();
    assert_eq!(folders.len(), 3);
}

#[test]
fn check_prints_ok_and_a_summary() {
    let (code, out, err) = run(server().args(["check", "--config", "config/node2.toml"]));
    assert_eq!((code, err.as_str()), (0, ""));
    assert_eq!(
        out,
        "ok\nNode 2 of cluster 'kv' listens on 127.0.0.1:8001 and keeps its data in config/../data/node2 (fjall, \
         sync always). Redis clients are served on 127.0.0.1:6381. The cluster has 3 nodes; each of its 256 \
         partitions is on 3 nodes. It is coordinated by nodes 1, 2, 3, any 1 of which may be lost; this node helps to \
         create the cluster if none exists. A node that is down for 30m is removed automatically. By default n=3 r=2 \
         w=2 pr=0 pw=0: a write is acknowledged when 2 of 3 replicas have stored it, and a read when 2 have answered; \
         there are no spare nodes to act as fallbacks; a read sees every write acknowledged before it (r + w > n); \
         concurrent writes with a causal context are kept as siblings.\n"
    );
}

#[test]
fn check_reports_errors_with_file_line_and_key() {
    let folder = tempfile::tempdir().unwrap();
    fs::copy(Path::new(ROOT).join("config/cluster.toml"), folder.path().join("cluster.toml")).unwrap();
    fs::write(folder.path().join("n.toml"), "cluster = \"cluster.toml\"\nid = 4\nlsiten = \"x\"\ndata_dir = \"d\"\n")
        .unwrap();
    let (code, out, err) = run(server().current_dir(folder.path()).args(["check", "--config", "n.toml"]));
    assert_eq!((code, out.as_str()), (2, ""));
    assert!(err.starts_with("n.toml:3: lsiten: unknown field `lsiten`, expected one of "), "{err}");
}

#[test]
fn environment_overrides_the_file_and_flags_override_both() {
    let mut command = server();
    command.args(["check", "--config", "config/node1.toml", "--data-dir", "flag"]);
    command.env("KV_DATA_DIR", "variable").env("KV_LISTEN", "localhost:9");
    let (code, out, _) = run(&mut command);
    assert_eq!(code, 0);
    assert!(out.contains("Node 1 of cluster 'kv' listens on localhost:9 and keeps its data in flag "), "{out}");

    let (code, out, _) = run(server().arg("check").env("KV_CONFIG", "config/node3.toml"));
    assert!(code == 0 && out.contains("Node 3 of"), "{out}");
}

#[test]
fn a_node_joins_without_a_file() {
    let join = ["check", "--listen", "127.0.0.1:9", "--data-dir", "d"];
    let (code, out, err) = run(server().args(join).args(["--join", "10.0.0.1:8000"]));
    assert_eq!((code, err.as_str()), (0, ""));
    assert_eq!(
        out,
        "ok\nThis node (id assigned by the cluster) listens on 127.0.0.1:9 and keeps its data in d (fjall, sync \
         always). \
         It joins the cluster through 10.0.0.1:8000 as 127.0.0.1:9 in zone 'default' with weight 100.\n"
    );
    let (code, out, err) = run(server().args(join).env("KV_JOIN", "a:1,b"));
    assert_eq!((code, out.as_str()), (2, ""));
    assert_eq!(err, "--join (KV_JOIN): 'b' has no port; give host:port, for example 127.0.0.1:8000\n");
}

#[test]
fn a_node_is_configured_by_its_environment_alone() {
    let check = |variables: &[(&str, &str)]| {
        let mut command = server();
        command.args(["check", "--set", "storage.sync=never"]).envs([
            ("KV_NODES", "1|kv-0.kv:8000,2|kv-1.kv:8000,3|kv-2.kv:8000"),
            ("KV_CLUSTER_NAME", "2024"),
            ("KV_ID_FROM_HOSTNAME", "true"),
            ("KV_DATA_DIR", "d"),
            ("KV_INSECURE", "1"),
            ("KV_NEW_DISK", ""),
            ("KV_SET", "partitions = 16\n\nstorage.sync=interval\n"),
            // Neither kv-cli's variables nor Kubernetes' service links concern a node.
            ("KV_TLS", "admin.pem"),
            ("KV_PORT", "tcp://10.0.0.1:8000"),
        ]);
        let (code, out, err) = run(command.envs(variables.iter().copied()));
        format!("{code} {out}{err}")
    };
    let first = ("HOSTNAME", "kv-0");
    for (variables, expected) in [
        (
            &[first][..],
            "0 ok\nNode 1 of cluster '2024' listens on kv-0.kv:8000 and keeps its data in d (fjall, sync never)",
        ),
        (&[("HOSTNAME", "my-7-kv-2.kv.svc")], "0 ok\nNode 3 of"),
        (&[("HOSTNAME", "kv-3"), ("KV_ADVERTISE", "kv-3.kv:8000")], "0 ok\nNode 4 listens on kv-3.kv:8000"),
        (&[first, ("KV_ID", "2"), ("KV_DEV", "1")], "0 ok\nNode 2 of"),
        (&[("HOSTNAME", "db")], "2 error: --id-from-hostname: 'db' does not end in -NUMBER"),
        (&[first, ("KV_INSECURE", "false")], "2 command line: listen: kv-0.kv:8000 can be reached"),
        (&[first, ("KV_SET", "arbiters")], "2 error: KV_SET: expected KEY=VALUE"),
    ] {
        let said = check(variables);
        assert!(said.starts_with(expected), "{variables:?}: {said}");
    }
    assert!(check(&[first]).contains("each of its 16 partitions"));
    let (code, _, err) = run(server().args(["check", "--dev"]).env("KV_NODES", "1|a:1"));
    assert!(code == 2 && err.contains("--dev runs a single node, but KV_NODES is set"), "{err}");
}

#[test]
fn every_start_flag_has_a_variable() {
    let help = run(server().arg("--help")).1;
    let options = help.split_once("Options:").unwrap().1.split_once("  -h, --help").unwrap().0;
    let flags: Vec<&str> = options.split("\n      --").skip(1).collect();
    assert!(flags.len() > 10, "{options}");
    flags.iter().for_each(|flag| assert!(flag.contains("[env:"), "{flag}"));
}

#[test]
fn keys_are_kept_out_of_git_and_container_builds() {
    for (file, pattern) in [(".gitignore", "certs/"), (".dockerignore", "**/certs"), (".containerignore", "**/certs")] {
        let ignored = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        assert!(ignored.lines().any(|line| line == pattern), "{file}");
    }
}

/// Another service may get a dynamic user's ID later, and could then read the key.
#[test]
fn systemd_runs_a_node_as_a_permanent_user() {
    let unit = fs::read_to_string(Path::new(ROOT).join("config/systemd/kv@.service")).unwrap();
    assert!(unit.contains("\nUser=kv\n") && !unit.contains("\nDynamicUser="));
}

/// Runs a node in a temporary directory until a log line contains `last`, and returns the log.
fn log_until(last: &str, command: &mut Command) -> Vec<String> {
    let folder = tempfile::tempdir().unwrap();
    command.current_dir(folder.path()).env("TMPDIR", folder.path());
    let mut node = command.stderr(Stdio::piped()).spawn().expect("kv-server runs");
    let mut log = Vec::new();
    for line in BufReader::new(node.stderr.take().expect("piped")).lines() {
        log.push(line.expect("text"));
        if log.last().is_some_and(|line| line.contains(last)) {
            break;
        }
    }
    node.kill().expect("killed, or ended before");
    node.wait().expect("ended");
    assert!(log.last().is_some_and(|line| line.contains(last)), "{log:#?}");
    log
}

#[test]
fn the_short_form_needs_no_file() {
    let free = TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).unwrap().to_string();
    let mut command = server();
    command.args(["1", &free, &format!("1|{free},2|localhost:8001,3|localhost:8002")]);
    command.env("KV_ID", "2").env("KV_CONFIG", "nowhere.toml");
    let log = log_until("Node 1 of cluster 'kv' listens on ", &mut command);
    assert!(log[0].contains(" INFO  n1 kv_server: "), "{log:#?}");
    assert!(log[0].contains(&format!("listens on {free} and keeps its data in data/node1 ")), "{log:#?}");
}

#[test]
fn a_dev_node_says_what_it_deletes_and_warns_only_of_what_is_insecure() {
    let log = log_until("INSECURE: 0.0.0.0:", server().args(["--dev", "--listen", "0.0.0.0:0", "--insecure"]));
    let warnings: Vec<&String> = log.iter().filter(|line| line.contains(" WARN ")).collect();
    assert!(warnings.len() == 1 && warnings[0].contains("INSECURE"), "{log:#?}");
    let is_told = |line: &String| line.contains("DEV: a single node; ") && line.ends_with(" is deleted when it stops");
    assert!(log.iter().any(is_told), "{log:#?}");
}

#[test]
fn usage_errors_exit_with_2() {
    for (arguments, message) in [
        (
            vec![],
            "no configuration given: use --config FILE, --nodes LIST, ID LISTEN SERVERS, --join HOST:PORT or --dev",
        ),
        (vec!["check"], "no configuration given: "),
        (vec!["--dev", "--join", "a:1"], "--dev and --join cannot be used together"),
        (vec!["--join", "a:1", "--listen", "a:2"], "command line: data_dir: is missing; "),
        (vec!["x", "a:1", "1|a:1"], "invalid node ID 'x' in ID LISTEN SERVERS: expected a positive integer"),
        (vec!["--dev", "--config", "f"], "--dev and --config cannot be used together"),
        (vec!["1", "a:1", "1|a:1", "--dev"], "ID LISTEN SERVERS and --dev cannot be used together"),
        (vec!["1", "a:1", "1|a:1", "--id", "2"], "--id cannot be used with ID LISTEN SERVERS"),
        (vec!["--dev", "--id", "0"], "invalid value '0' for '--id <ID>'"),
    ] {
        let (code, _, err) = run(server().args(&arguments));
        assert_eq!(code, 2, "{arguments:?}");
        assert!(err.contains(message), "{arguments:?}: {err}");
    }
}

#[test]
fn help_shows_each_way_to_start() {
    let (code, out, _) = run(server().arg("--help"));
    assert_eq!(code, 0);
    for line in [
        "kv-server --config config/node1.toml",
        "kv-server check --config config/node1.toml",
        "kv-server 1 localhost:8000 \"1|localhost:8000,2|localhost:8001,3|localhost:8002\"",
        "kv-server --join 10.0.0.1:8000 --listen 10.0.0.4:8000 --data-dir /var/lib/kv --insecure",
        "kv-server --dev",
    ] {
        assert!(out.contains(line), "{line}\n{out}");
    }
}

/// Killing a draining node would leave its clients without responses.
#[test]
fn systemd_waits_longer_than_a_node_drains() {
    let unit = fs::read_to_string(Path::new(ROOT).join("config/systemd/kv@.service")).unwrap();
    let seconds = unit.lines().find_map(|line| line.strip_prefix("TimeoutStopSec=")).expect("TimeoutStopSec");
    let drain_ms = Config::default().node.timing.drain_timeout_ms;
    assert!(seconds.parse::<u64>().expect("seconds") * 1000 >= 2 * drain_ms);
}

#[test]
fn the_demo_does_not_overwrite_other_files() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node1.toml");
    std::fs::write(&file, "id = 1 # mine").unwrap();
    let ended = server().arg("demo").arg(folder.path()).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert!(ended.status.code() == Some(1) && said.contains("is not empty and does not contain a demo"), "{said}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "id = 1 # mine");
}

#[test]
fn an_option_without_effect_is_refused() {
    for arguments in ["demo --data-dir kept", "--data-dir kept demo", "--data-dir kept redis"] {
        let output = server().args(arguments.split(' ')).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains("--data-dir has no effect"), "{error}");
    }
}
