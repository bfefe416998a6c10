//! Dumps and append-only files of `kv-server redis`.

mod aof;
mod loads;
mod moments;
mod swaps;
mod versions;

use std::process::Stdio;

use kv_test_support::resp::encode;
use kv_test_support::wait::{SOON, within};
use tokio::net::UnixDatagram;

use super::*;

const OPTIONS: &str = "--databases 2";

impl Server {
    /// Returns whether the exit code is 0.
    async fn shut_down(&mut self, command: &str) -> bool {
        let mut redis = Redis::connect(&self.address).await;
        redis.send(&encode(command)).await;
        redis.expect_closed().await;
        self.wait_for_exit().await.success()
    }

    /// Starts Redis or Valkey in KV's directory.
    async fn hand_to_redis(&mut self, program: &str, options: &str) -> Redis {
        let Server { address, directory, process, .. } = self;
        let mut command = Command::new(program);
        command.args(["--bind", "127.0.0.1", "--port", port_of(address)]).args(options.split_whitespace());
        let process = process.insert(Process(command.current_dir(directory).stdout(Stdio::null()).spawn().unwrap()));
        let is_ready = async || {
            assert!(process.0.try_wait().unwrap().is_none(), "{program} does not start with {options}");
            let Ok(mut redis) = Redis::dial(address).await else { return false };
            redis.ask("PING").await.contains("PONG")
        };
        until_true("Redis has loaded its data", is_ready).await;
        Redis::connect(address).await
    }

    /// Another server, which has loaded a copy of the file.
    async fn load_copy(&self, name: &str) -> (Server, Redis) {
        let mut copy = Server::new();
        fs::copy(self.path(name), copy.path("dump.rdb")).unwrap();
        let redis = copy.start(OPTIONS).await;
        (copy, redis)
    }
}

async fn until_info_has(redis: &mut Redis, line: &str) {
    until_true(line, async || redis.ask("INFO persistence").await.contains(line)).await;
}

#[tokio::test]
async fn saves_are_reported_and_a_failed_one_leaves_the_dump() {
    let mut server = Server::new();
    let mut redis = server.start(OPTIONS).await;
    redis.expect("CONFIG GET save", "[save, 3600 1 300 100 60 10000]").await;
    redis.expect("SET a 1; SET b 2; GET a", "1").await;
    until_info_has(&mut redis, "rdb_changes_since_last_save:2").await;
    redis.expect("SAVE", "OK").await;
    let info = redis.ask("INFO persistence").await;
    assert_contains(&info, &["rdb_changes_since_last_save:0", "rdb_saves:1", "bgsave_status:ok", "aof_enabled:0"]);
    let saved = fs::read(server.path("dump.rdb")).unwrap();

    fs::create_dir(server.path("dump.rdb.kv-temp")).unwrap();
    redis.expect("SET a 2; SAVE", "-ERR no dump was written").await;
    redis.expect("SHUTDOWN SAVE", "-ERR Errors trying to SHUTDOWN").await;
    assert_contains(&redis.ask("INFO persistence").await, &["rdb_last_bgsave_status:err", "rdb_saves:1"]);
    redis.expect("CONFIG SET stop-writes-on-bgsave-error no; SET a 3", "OK").await;
    assert!(!server.shut_down("SHUTDOWN").await);
    assert_eq!(fs::read(server.path("dump.rdb")).unwrap(), saved);
    fs::remove_dir(server.path("dump.rdb.kv-temp")).unwrap();

    let mut redis = server.start(OPTIONS).await;
    redis.expect("CONFIG SET save \"1 1\"", "OK").await;
    until_info_has(&mut redis, "rdb_saves:1").await;
    redis.expect("CONFIG SET save \"\"; SELECT 1; SET c 4; BGSAVE", "Background saving started").await;
    until_info_has(&mut redis, "rdb_saves:2").await;
    let (_copy, mut loaded) = server.load_copy("dump.rdb").await;
    loaded.expect("MGET a b", "[3, 2]").await;
    loaded.expect("SELECT 1; GET c", "4").await;
}

#[tokio::test]
async fn a_dump_that_the_save_points_cannot_update_moves_aside() {
    let mut server = Server::new();
    server.start(OPTIONS).await.expect("SET a 1; SAVE; SET a 2", "OK").await;
    let full = "--databases 2 --save 1 1 --kv-set storage.disk_free_bytes_min 1000000000000000";
    let mut redis = server.start(full).await;
    until_info_has(&mut redis, "rdb_last_bgsave_status:err").await;
    assert!(!server.path("dump.rdb").exists() && server.path("dump.rdb.outdated").exists());
    assert_contains(&redis.ask("SAVE").await, &["free disk space"]);
}

#[tokio::test]
async fn systemd_learns_of_the_start_and_the_stop() {
    let mut server = Server::new();
    let systemd = UnixDatagram::bind(server.path("notify")).unwrap();
    let mut command = server.command("--databases 1 --supervised systemd");
    server.process = Some(Process(command.env("NOTIFY_SOCKET", server.path("notify")).spawn().unwrap()));
    let until_notice = async |start: &str| {
        let mut notice = [0; 256];
        while !notice.starts_with(start.as_bytes()) {
            within(SOON, start, systemd.recv(&mut notice)).await.unwrap();
        }
    };
    until_notice("EXTEND_TIMEOUT_USEC=").await;
    until_notice("READY=1").await;
    Redis::connect(&server.address).await.send(&encode("SHUTDOWN")).await;
    until_notice("STOPPING=1").await;
}

#[tokio::test]
async fn the_last_dump_has_every_acknowledged_write() {
    let mut server = Server::new();
    let mut writer = server.start(OPTIONS).await;
    writer.expect("INCR count", "1").await;
    let write = async {
        let mut acknowledged = 1;
        while writer.ask_all(&["INCR count"]).await.is_some() {
            acknowledged += 1;
        }
        acknowledged
    };
    let stop = async { Redis::connect(&server.address).await.ask_all(&["SHUTDOWN SAVE"]).await };
    let (acknowledged, reply) = within(SOON, "the shutdown", async { tokio::join!(write, stop) }).await;
    assert!(reply.is_none());
    let (_copy, mut loaded) = server.load_copy("dump.rdb").await;
    assert!(loaded.last_reply("GET count").await.parse::<u64>().unwrap() >= acknowledged);
}

#[tokio::test]
async fn a_dump_has_a_moving_key_once() {
    let mut server = Server::new();
    let mut mover = server.start(OPTIONS).await;
    mover.expect("SET moving 1", "OK").await;
    let mut saver = Redis::connect(&server.address).await;
    let keep_moving = async {
        loop {
            mover.expect("SELECT 0; MOVE moving 1; SELECT 1; MOVE moving 0", "1").await;
        }
    };
    let save = async {
        for _ in 0..10 {
            saver.expect("SAVE", "OK").await;
            let dump = fs::read(server.path("dump.rdb")).unwrap();
            assert_eq!(dump.windows(6).filter(|bytes| bytes == b"moving").count(), 1);
        }
    };
    tokio::select! {
        biased;
        () = save => {}
        () = keep_moving => {}
    }
}

#[tokio::test]
async fn a_dump_of_redis_6_keeps_its_version_as_long_as_possible() {
    let mut server = Server::new();
    fs::write(server.path("dump.rdb"), b"REDIS0009\xfa\x09redis-ver\x056.2.6\xff\0\0\0\0\0\0\0\0").unwrap();
    let mut redis = server.start(OPTIONS).await;
    for (write, header) in [("XADD s * a b", b"REDIS0009"), ("HSETEX h EX 999 FIELDS 1 a b", b"REDIS0012")] {
        redis.expect(&format!("{write}; SAVE"), "OK").await;
        assert!(fs::read(server.path("dump.rdb")).unwrap().starts_with(header), "{write}");
    }
}

#[tokio::test]
async fn another_dump_replaces_only_data_that_was_saved() {
    let mut server = Server::new();
    server.start(OPTIONS).await.expect("SET state good; SAVE", "OK").await;
    let backup = fs::read(server.path("dump.rdb")).unwrap();
    let dump = server.path("dump.rdb");
    let put_back = |bytes: &[u8]| {
        fs::write(dump.with_extension("new"), bytes).unwrap();
        fs::rename(dump.with_extension("new"), &dump).unwrap();
    };

    // Even the last dump is a restore if it is put back.
    Redis::connect(&server.address).await.expect("SET state unsaved", "OK").await;
    put_back(&backup);
    server.process = None;
    assert_contains(&server.refusal(OPTIONS).await, &["To keep KV's data", "To load Redis's data"]);
    fs::remove_file(&dump).unwrap();
    server.start(OPTIONS).await.expect("SAVE; GET state", "unsaved").await;

    // A load that fails gives the earlier data back.
    put_back(&backup[..backup.len() - 3]);
    server.process = None;
    assert_contains(&server.refusal(OPTIONS).await, &["invalid RDB file", "earlier data"]);
    fs::remove_file(&dump).unwrap();
    server.start(OPTIONS).await.expect("GET state", "unsaved").await;
    assert!(server.shut_down("SHUTDOWN").await);

    // A copy of the directory knows the copy of the dump.
    let mut copy = Server::new();
    server.run("cp", &format!("-r dump.kv dump.rdb {}", copy.directory.path().display())).unwrap();
    copy.start(OPTIONS).await.expect("GET state", "unsaved").await;
    assert!(!copy.path("dump.kv/replaced").exists());

    put_back(&backup);
    server.start(OPTIONS).await.expect("SET other 1; SAVE; GET state", "good").await;
    assert!(server.path("dump.kv/replaced/data/store.toml").exists());
    assert_eq!(fs::read(server.path("dump.rdb.before-kv")).unwrap(), backup);
}

#[tokio::test]
async fn a_dump_outlives_a_loss_of_its_writes() {
    let mut server = Server::new();
    server.start(OPTIONS).await.expect("SET a old; SAVE", "OK").await;
    // A copy of the same run has the same start number.
    server.run("cp", "-a dump.kv/data older").unwrap();
    Redis::connect(&server.address).await.expect("SET a new; SAVE", "OK").await;
    server.start(OPTIONS).await.expect("SET b 1; SAVE", "OK").await;
    assert!(server.shut_down("SHUTDOWN").await);
    assert!(!server.path("dump.rdb.before-loss").exists());
    let complete = fs::read(server.path("dump.rdb")).unwrap();

    fs::remove_dir_all(server.path("dump.kv/data")).unwrap();
    fs::rename(server.path("older"), server.path("dump.kv/data")).unwrap();
    let mut redis = server.start(OPTIONS).await;
    assert!(server.path("dump.rdb.before-loss").exists(), "a write and a kill could hide the loss");
    redis.expect("SET c 1; SAVE; GET a", "old").await;
    assert!(server.shut_down("SHUTDOWN").await);
    assert_eq!(fs::read(server.path("dump.rdb.before-loss")).unwrap(), complete);

    fs::rename(server.path("dump.rdb.before-loss"), server.path("dump.rdb")).unwrap();
    server.start(OPTIONS).await.expect("MGET a b c", "[new, 1, nil]").await;
}

#[tokio::test]
async fn a_resharding_is_no_loss_but_a_return_to_the_former_shards_is() {
    let mut server = Server::new();
    server.start(OPTIONS).await.expect("SET a old; SAVE", "OK").await;
    server.run("cp", "-a dump.kv/data older").unwrap();
    server.admin("bucket set default shards=2").unwrap();
    Redis::connect(&server.address).await.expect("SET a new; SAVE", "OK").await;
    assert!(server.shut_down("SHUTDOWN").await);
    assert!(!server.path("dump.rdb.before-loss").exists());

    fs::remove_dir_all(server.path("dump.kv/data")).unwrap();
    fs::rename(server.path("older"), server.path("dump.kv/data")).unwrap();
    server.start(OPTIONS).await;
    assert!(server.path("dump.rdb.before-loss").exists());
}

#[tokio::test]
async fn a_database_that_is_removed_on_purpose_is_no_loss() {
    let mut server = Server::new();
    let mut redis = server.start(OPTIONS).await;
    redis.expect("SELECT 1; SET a 1; SELECT 2; SET a 2; SAVE; FLUSHDB; SELECT 1", "OK").await;
    server.admin("bucket drop db1 --yes").unwrap();
    server.admin("bucket set db2 transactions=false").unwrap();
    redis.expect("SET b 1; SAVE; KEYS *", "[b]").await;
    assert!(!server.path("dump.rdb.before-loss").exists());
}

#[tokio::test]
async fn a_dump_outlives_a_loss_of_its_functions() {
    let mut server = Server::new();
    let library = "#!lua name=library\nredis.register_function('f', function() return 1 end)";
    let mut redis = server.start(OPTIONS).await;
    redis.expect(&format!("FUNCTION LOAD \"{library}\""), "library").await;
    redis.expect("FCALL f 0", "1").await;
    assert!(server.shut_down("SHUTDOWN SAVE").await);
    let complete = fs::read(server.path("dump.rdb")).unwrap();

    fs::write(server.path("dump.kv/data/coordination.redb"), "").unwrap();
    server.run(built("kv-server"), "salvage --config dump.kv/node.toml --yes").unwrap();
    server.start(OPTIONS).await.expect("SAVE", "OK").await;
    assert_eq!(fs::read(server.path("dump.rdb.before-loss")).unwrap(), complete);
}

#[tokio::test]
async fn a_restore_beyond_maxmemory_can_be_undone() {
    let mut source = Server::new();
    source.start(OPTIONS).await.expect("SETRANGE large 20000 x; SAVE", "OK").await;
    let mut server = Server::new();
    let options = "--maxmemory 10kb --maxmemory-policy allkeys-lru";
    server.start(options).await.expect("SET own 1", "OK").await;
    assert!(server.shut_down("SHUTDOWN").await);
    fs::rename(source.path("dump.rdb"), server.path("dump.rdb")).unwrap();
    assert_contains(&server.refusal(options).await, &["Raise maxmemory", "earlier data"]);
    fs::remove_file(server.path("dump.rdb")).unwrap();
    server.start(options).await.expect("KEYS *", "[own]").await;
}

#[tokio::test]
async fn redis_cli_gets_a_dump_and_a_replica_is_refused() {
    if !has("redis-cli", &["--version"]) {
        return;
    }
    let mut server = Server::new();
    let mut redis = server.start(OPTIONS).await;
    redis.expect("SETRANGE large 1000000 x", "1000001").await;
    server.run("redis-cli", &format!("-p {} --rdb copy.rdb", port_of(&server.address))).unwrap();
    assert!(!server.path("dump.rdb").exists());
    let (_copy, mut loaded) = server.load_copy("copy.rdb").await;
    loaded.expect("GETRANGE large -1 -1", "x").await;

    redis.send(&[encode("PSYNC ? -1"), encode("SYNC")].concat()).await;
    redis.expect_next("-ERR KV cannot be the primary of a Redis replica. Use `redis-cli --rdb` for a copy").await;
    redis.expect_closed().await;
}

#[tokio::test]
async fn a_restore_counts_the_keys_that_it_leaves_unchanged() {
    let mut server = Server::new();
    let mut redis = server.start(OPTIONS).await;
    redis.expect("SET a 1; SET b 1; RPUSH c 1", "1").await;
    server.admin("backup saved").unwrap();
    redis.expect("SET a 2; DEL b", "1").await;
    assert_contains(&server.admin("restore saved --skip-existing").unwrap(), &["left unchanged: 2 keys"]);
    redis.expect("MGET a b", "[2, 1]").await;
}
