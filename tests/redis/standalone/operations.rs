//! The process, monitoring and administration of `kv-server redis`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use kv_test_support::assertions::assert_contains;
use kv_test_support::libraries::has;
use kv_test_support::programs::{Process, built};
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::{until_listening, until_true};

use super::{Server, info, output, port_of};

const ENTRY_POINT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/config/redis-entrypoint.sh");

/// Kills the process for `nice`, as Debian's unit does, and runs the arguments.
const UNDER_FILTER: &str = r#"
import ctypes, os, platform, struct, sys
setpriority = {"x86_64": 141, "aarch64": 140}[platform.machine()]
rules = [(0x20, 0, 0, 0), (0x15, 0, 1, setpriority), (6, 0, 0, 0x80000000), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
libc = ctypes.CDLL(None)
assert libc.prctl(38, 1, 0, 0, 0) == 0
assert libc.prctl(22, 2, struct.pack("HP", len(rules), ctypes.addressof(code)), 0, 0) == 0
os.execv(sys.argv[1], sys.argv[1:])
"#;

impl Server {
    /// `command` ends with the program and its first arguments.
    async fn start_through(&mut self, command: &mut Command) -> Redis {
        let log = fs::File::create(self.path("log")).unwrap();
        command.args(["--bind", "127.0.0.1", "--port", port_of(&self.address)]).env_remove("RUST_LOG").stdout(log);
        self.process = Some(Process(command.current_dir(&self.directory).spawn().unwrap()));
        until_listening(&self.address).await;
        until_true("the server is ready", async || self.log().contains("Ready to accept")).await;
        Redis::connect(&self.address).await
    }
}

#[tokio::test]
async fn a_single_node_looks_like_one_server() {
    let mut server = Server::new();
    let mut redis = server.start("--databases 3").await;
    for refused in ["CLUSTER NODES", "CLUSTER INFO", "SENTINEL MASTERS", "REPLICAOF other 6379", "SWAPDB 0 1"] {
        redis.expect(refused, "-ERR").await;
    }
    for already_so in ["REPLICAOF NO ONE", "SLAVEOF no one", "CONFIG SET timeout 0 databases 3"] {
        redis.expect(already_so, "OK").await;
    }
    redis.expect("CONFIG SET slowlog-max-len 5 timeout 1", "-ERR").await;
    redis.expect("CONFIG GET slowlog-max-len", "[slowlog-max-len, 128]").await;

    let mut subscriber = Redis::connect(&server.address).await;
    subscriber.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    redis.expect("SELECT 2; SET a 1; DEL a; SELECT 1; SET a 1 EX 1000; CONFIG RESETSTAT", "OK").await;
    redis.expect(&format!("ECHO {}; PING", "x".repeat(5000)), "PONG").await;
    let fields = info(&mut redis).await;
    let number = |name: &str| fields[name].parse::<f64>().unwrap();
    assert_eq!(Vec::from_iter(fields.keys().filter(|name| name.starts_with("db"))), ["db1"]);
    assert!(fields["db1"].starts_with("keys=1,expires=1"), "{fields:?}");
    assert_eq!(number("pubsub_channels"), 1.0);
    assert_eq!(number("total_commands_processed"), 3.0);
    for name in ["total_net_input_bytes", "total_net_output_bytes"] {
        assert!((5000.0..5200.0).contains(&number(name)), "{fields:?}");
    }
    assert!(number("used_cpu_user") + number("used_cpu_sys") > 0.0);
    until_true("the rate is known", async || info(&mut redis).await["instantaneous_ops_per_sec"] != "0").await;
    assert_contains(&redis.last_reply("INFO transactions").await, &["db1:leader=1"]);
}

#[tokio::test]
async fn writes_need_the_configured_replicas() {
    let mut server = Server::new();
    let mut redis = server.start("--databases 1 --min-replicas-to-write 1").await;
    for write in ["SET a 1", "EVAL \"redis.call('set', 'a', 1)\" 0", "MULTI; DEL a"] {
        redis.expect(write, "-NOREPLICAS").await;
    }
    redis.expect("EXEC", "-EXECABORT").await;
    redis.expect("MULTI; GET a; EXEC", "[nil]").await;
    redis.expect("CONFIG SET min-replicas-to-write 0; SET a 1", "OK").await;
}

#[tokio::test]
async fn no_write_takes_effect_during_a_pause() {
    let mut server = Server::new();
    let mut admin = server.start("--databases 1 --rename-command incr bump").await;
    let mut writer = Redis::connect(&server.address).await;
    let writing =
        tokio::spawn(async move { while writer.last_reply("BUMP n; BUMP n; BUMP n; EXISTS stop").await == "0" {} });
    let mut last = "nil".to_owned();
    for _ in 0..20 {
        until_true("the writer has advanced", async || admin.last_reply("GET n").await != last).await;
        last = admin.last_reply("CLIENT PAUSE 1000000 WRITE; GET n").await;
        until_true("the writer waits", async || info(&mut admin).await["blocked_clients"] == "1").await;
        for _ in 0..20 {
            admin.expect("GET n", &last).await;
        }
        admin.expect("CLIENT UNPAUSE", "OK").await;
    }
    admin.expect("CLIENT PAUSE 10; SET stop 1", "OK").await;
    writing.await.unwrap();
    admin.expect("CLIENT PAUSE -1", "-ERR").await;
}

#[tokio::test]
async fn it_runs_under_a_seccomp_filter_and_hides_its_password() {
    if !has("python3", &["--version"]) {
        return;
    }
    let mut server = Server::new();
    let link = server.path("valkey-server");
    symlink(built("kv-server"), &link).unwrap();
    let mut command = Command::new("python3");
    command.args(["-c", UNDER_FILTER]).arg(&link).args(["--databases", "1", "--requirepass", "secret"]);
    let mut redis = server.start_through(&mut command).await;
    redis.expect("AUTH secret; SET a 1", "OK").await;
    let shown = fs::read_to_string(format!("/proc/{}/cmdline", info(&mut redis).await["process_id"])).unwrap();
    assert_eq!(shown.trim_end_matches('\0'), format!("{} {}", link.display(), server.address));
}

#[tokio::test]
async fn a_cache_runs_in_a_read_only_directory() {
    if !has("unshare", &["-rm", "true"]) {
        return;
    }
    let mut server = Server::new();
    let scratch = server.directory.path().to_owned();
    fs::create_dir(server.path("data")).unwrap();
    let read_only = |save: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", "mount -t tmpfs -o ro none data && exec \"$@\"", "-"]);
        command.arg(built("kv-server")).args(["redis", "--dir", "data", "--databases", "1", "--save", save]);
        command.env("TMPDIR", &scratch).current_dir(&scratch);
        command
    };
    let refusal = output(read_only("60 1").args(["--bind", "127.0.0.1", "--port", port_of(&server.address)]));
    assert_contains(&refusal.unwrap_err(), &["run in memory"]);
    let mut redis = server.start_through(&mut read_only("")).await;
    redis.expect("RPUSH jobs a b; LPOP jobs", "a").await;
    assert_contains(&server.log(), &["in memory only"]);
    // A stop that was told to save must not discard the only copy.
    redis.expect("SHUTDOWN SAVE", "-ERR Errors trying to SHUTDOWN").await;
    redis.expect("LRANGE jobs 0 -1", "[b]").await;
}

#[test]
fn the_entry_point_starts_what_the_redis_image_would() {
    let server = Server::new();
    for (name, script) in [
        ("redis-server", "echo server $(umask) \"$@\""),
        ("valkey-server", "echo valkey \"$@\""),
        ("id", "echo $USER_ID"),
        ("find", "echo chown"),
        ("setpriv", "echo $1; shift 4; USER_ID=999 exec \"$@\""),
    ] {
        fs::write(server.path(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(server.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let path = format!("{}:/usr/bin:/bin", server.directory.path().display());
    for (user, line, expected) in [
        (999, "", "server 0077"),
        (999, "--save 60 1", "server 0077 --save 60 1"),
        (999, "/etc/redis.conf --port 1", "server 0077 /etc/redis.conf --port 1"),
        (999, "valkey-server --port 1", "valkey --port 1"),
        (0, "redis-server --port 1", "chown\n--reuid=redis\nserver 0077 --port 1"),
        (0, "echo other", "other"),
    ] {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("umask 0022; exec {ENTRY_POINT} {line}")]);
        command.env("PATH", &path).env("USER_ID", user.to_string());
        assert_eq!(output(&mut command).unwrap().trim_end(), expected, "{line}");
    }
}

#[tokio::test]
async fn the_image_changes_only_the_default_of_protected_mode() {
    assert!(include_str!("../../../Containerfile").contains("KV_PROTECTED_MODE_DEFAULT=no"));
    for (options, expected) in [(&[][..], "no"), (&["--protected-mode", "yes"], "yes")] {
        let mut command = Command::new(built("kv-server"));
        command.args(["redis", "--databases", "1"]).args(options).env("KV_PROTECTED_MODE_DEFAULT", "no");
        let mut server = Server::new();
        let mut redis = server.start_through(&mut command).await;
        redis.expect("CONFIG GET protected-mode", &format!("[protected-mode, {expected}]")).await;
    }
}

#[tokio::test]
async fn a_failed_load_logs_no_key_and_other_accounts_cannot_read_the_log() {
    let server = Server::new();
    let refusal = |options: &str| {
        let command = server.command(&format!("--hide-user-data-from-log yes {options}"));
        let mut shell = Command::new("sh");
        shell.args(["-c", "umask 0; exec \"$@\"", "sh"]).arg(command.get_program()).args(command.get_args());
        output(shell.current_dir(&server.directory).env_remove("RUST_LOG")).unwrap_err()
    };
    let dump = b"REDIS0009\xfe\x00\x00\x0bsess:secret\x011\xff\0\0\0\0\0\0\0\0";
    fs::write(server.path("dump.rdb"), dump).unwrap();
    assert_contains(&refusal("--kv-set limits.key_bytes_max 10"), &["not loaded completely"]);

    let aof = ["SET sess:secret 1", "LPUSH sess:secret 1"].map(encode).concat();
    fs::write(server.path("appendonly.aof"), aof).unwrap();
    assert_contains(&refusal("--appendonly yes"), &["`lpush` fails in database 0: WRONGTYPE"]);

    let log = server.log();
    assert_contains(&log, &["a key with a name of 11 bytes in bucket", "limits.key_bytes_max"]);
    assert!(!log.contains("sess:secret") && !log.contains("hide-user-data-from-log"), "{log}");
    assert_eq!(fs::metadata(server.path("log")).unwrap().permissions().mode() & 0o777, 0o640);
}
