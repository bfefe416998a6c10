//! A file of Redis in the directory is one true moment, or Redis refuses it.

use super::*;

#[tokio::test]
async fn a_background_save_lacks_every_later_write() {
    let mut server = Server::new();
    let mut redis = server.start(OPTIONS).await;
    for (command, file) in [("BGSAVE", "dump.rdb"), ("BGREWRITEAOF", "appendonly.aof")] {
        let library = "FUNCTION LOAD \"#!lua name=lib\nredis.register_function('f', function() return 7 end)\"";
        redis.expect(&format!("{library}; SET a 1; SELECT 1; SET b 2"), "OK").await;
        let replies = redis.ask_all(&[command, "FLUSHALL", "SELECT 0", "SET later 1", "FUNCTION FLUSH"]).await;
        assert!(replies.is_some());
        until_info_has(&mut redis, "rdb_bgsave_in_progress:0").await;
        let (_copy, mut loaded) = server.load_copy(file).await;
        loaded.expect("MGET a later", "[1, nil]").await;
        loaded.expect("FCALL f 0", "7").await;
        loaded.expect("SELECT 1; GET b", "2").await;
        redis.expect("FLUSHALL", "OK").await;
    }
}

#[tokio::test]
async fn a_dump_has_all_databases_at_one_moment() {
    const DATABASES: &str = "--databases 4";
    let mut server = Server::new();
    let mut writer = server.start(DATABASES).await;
    let mut saver = Redis::connect(&server.address).await;
    let write = async {
        loop {
            for _ in 0..5 {
                for database in 0..4 {
                    writer.last_reply(&format!("SELECT {database}; INCR count")).await;
                }
            }
            writer.expect("FLUSHALL", "OK").await;
        }
    };
    let save = async {
        for _ in 0..30 {
            saver.expect("SAVE", "OK").await;
            let dump = fs::read(server.path("dump.rdb")).unwrap();
            let count_in = |database: u8| {
                let start = [&[0xfe, database][..], b"\x00\x05count\x01"].concat();
                dump.windows(start.len() + 1).find_map(|bytes| bytes.strip_prefix(&start[..])).map_or(b'0', |it| it[0])
            };
            let counts = [0, 1, 2, 3].map(count_in);
            assert!(counts.iter().rev().is_sorted() && counts[0] <= counts[3] + 1, "{}", counts.escape_ascii());
        }
    };
    tokio::select! {
        () = save => {}
        () = write => {}
    }
}

#[tokio::test]
async fn redis_refuses_the_aof_of_a_killed_server_but_loads_its_copy() {
    const AOF: &str = "--databases 2 --appendonly yes";
    if !has("redis-server", &["--version"]) {
        return;
    }
    let refusal = |server: &Server| {
        let options = format!("--bind 127.0.0.1 --port {} {AOF}", port_of(&server.address));
        let output =
            Command::new("redis-server").args(options.split(' ')).current_dir(&server.directory).output().unwrap();
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let copy_of = |server: &Server, names: &str| {
        let copy = Server::new();
        server.run("cp", &format!("-r {names} {}", copy.path("").display())).unwrap();
        copy
    };
    let mut server = Server::new();
    server.start(AOF).await.expect("SET a 1", "OK").await;
    server.process = None;
    assert_contains(&refusal(&server), &["KV-has-newer-data"]);

    let mut redis = server.start(AOF).await;
    redis.expect("BGREWRITEAOF", "Background append only file rewriting started").await;
    until_info_has(&mut redis, "aof_rewrite_in_progress:0").await;
    redis.expect("SET a 2", "OK").await;
    server.process = None;
    assert_contains(&refusal(&server), &["KV-has-newer-data"]);
    let mut copy = copy_of(&server, "appendonly.aof appendonlydir");
    copy.start(AOF).await.expect("GET a", "1").await;
    let mut copy = copy_of(&server, "appendonly.aof appendonlydir");
    copy.hand_to_redis("redis-server", AOF).await.expect("GET a", "1").await;
    // Neither server starts empty from a copy of the directory alone.
    let copy = copy_of(&server, "appendonlydir");
    assert_contains(&copy.refusal(AOF).await, &["the last AOF that KV wrote"]);
    refusal(&copy);

    server.start(AOF).await;
    assert!(server.shut_down("SHUTDOWN").await);
    server.hand_to_redis("redis-server", AOF).await.expect("GET a", "2").await;
}
