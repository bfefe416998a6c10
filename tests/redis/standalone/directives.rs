//! The configuration files of current Redis and Valkey releases.

use kv_test_support::resp::{Reply, encode};

use super::*;

const LARGEST_VALUE_BYTES: usize = 64 << 20;

#[tokio::test]
async fn tuning_and_bundled_modules_do_not_stop_the_start() {
    let without_effect = [
        "backupdirname backupdir",
        "backup-sealed-ttl 0",
        "off-cpu-tracking yes",
        "bitmap-default-roaring no",
        "forkless-policy require-fork",
        "maxmemory-scripts 5%",
        "preload-file \"\"",
        "search-timeout 500",
        "ts-num-threads 3",
        "bf-error-rate 0.01",
        "json.max-path-limit 128",
    ];
    let modules = ["rejson.so", "redisbloom.so", "redisearch.so WORKERS 2", "redistimeseries.so", "libvalkey_bloom.so"];
    let mut file = without_effect.join("\n") + "\nnotify-keyspace-events Egab\n";
    file.extend(modules.map(|module| format!("loadmodule /usr/lib/redis/modules/{module}\n")));
    let mut server = Server::new();
    fs::write(server.path("redis.conf"), file).unwrap();
    let mut redis = server.start("--include redis.conf").await;
    redis.expect("JSON.SET document $ 1; CONFIG GET notify*", "[notify-keyspace-events, gE]").await;
    assert_contains(&server.log(), &without_effect.map(|line| line.split(' ').next().unwrap()));
    assert_contains(&server.log(), &["lacks the module redistimeseries", "redisearch is built in"]);

    for (option, reason) in [
        ("--loadmodule /opt/rejson-acl.so", "loads no modules"),
        ("--preload-file rdb:/backup.rdb", "kv-cli import"),
        ("--role reader +@read", "no ACL roles"),
        ("--ldap.servers ldap://directory", "LDAP"),
        ("--kv-http 8098", "HOST:PORT"),
    ] {
        assert_contains(&server.refusal(option).await, &[reason]);
    }
}

#[tokio::test]
async fn the_slow_log_has_the_default_and_the_names_of_redis_and_valkey() {
    let mut server = Server::new();
    let mut redis = server.start("").await;
    redis.expect("CONFIG GET slowlog-log-slower-than", "[slowlog-log-slower-than, 10000]").await;
    let mut redis = server.start("--commandlog-execution-slower-than 0 --commandlog-slow-execution-max-len 2").await;
    redis.expect("SET a 1; SET a 2; SET a 3", "OK").await;
    redis.expect("SLOWLOG LEN", "2").await;
    redis.expect("CONFIG SET commandlog-slow-execution-max-len 1; SLOWLOG LEN", "1").await;
}

#[tokio::test]
async fn a_smaller_queue_keeps_the_smaller_values() {
    let mut server = Server::new();
    let mut redis = server.start("--kv-set limits.link_queue_bytes_max 33554432").await;
    redis.expect("CONFIG GET proto-max-bulk-len", "[proto-max-bulk-len, 16777216]").await;
    let mut redis = server.start("--kv-set limits.key_bytes_max 8192").await;
    redis.expect("CONFIG GET proto-max-bulk-len", "[proto-max-bulk-len, 67108864]").await;
}

#[tokio::test]
async fn the_largest_value_survives_a_cluster_a_backup_and_a_dump() {
    // Compression must not shrink it.
    let numbers = (1..).map(|number: u64| format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
    let value = String::from_iter(numbers.take(LARGEST_VALUE_BYTES / 16));
    let has_value = async |server: &Server| {
        let replies = Redis::connect(&server.address).await.pipeline(&["GET large"]).await;
        matches!(&replies[0], Reply::Bulk(stored) if stored == value.as_bytes())
    };
    let (servers, _) = grow("--databases 1").await;
    let mut redis = Redis::connect(&servers[1].address).await;
    redis.send(&encode(&format!("SET large {value}"))).await;
    redis.expect_next("OK").await;
    redis.expect("APPEND large x", "-ERR").await;
    assert!(has_value(&servers[2]).await);

    servers[0].admin("backup copy").unwrap();
    redis.expect("SAVE", "OK").await;
    let mut loaded = Server::new();
    fs::copy(servers[1].path("dump.rdb"), loaded.path("dump.rdb")).unwrap();
    loaded.start("").await;
    assert!(has_value(&loaded).await);
    let mut restored = Server::new();
    restored.start("").await;
    restored.admin(&format!("restore {}", servers[0].path("copy").display())).unwrap();
    assert!(has_value(&restored).await);
}

#[tokio::test]
async fn clients_are_sent_to_the_kind_of_port_that_they_use() {
    if !has("redis-cli", &["--version"]) {
        return;
    }
    let mut servers = [Server::new(), Server::new(), Server::new()];
    servers[0].run(built("kv-cli"), "certs --cluster-name redis --node localhost").unwrap();
    let certificate = servers[0].path("certs/localhost.pem").display().to_string();
    let authority = servers[0].path("certs/ca.crt").display().to_string();
    let addresses = free_addresses(6).unwrap();
    let (native, secure) = addresses.split_at(3);
    for index in 0..3 {
        let mut options = format!(
            "--tls-port {} --tls-cert-file {certificate} --tls-key-file {certificate} --tls-auth-clients no \
             --kv-set resp.redirects true --kv-listen {}",
            port_of(&secure[index]),
            native[index]
        );
        if index > 0 {
            servers[index].copy_certificates(&servers[0]);
            options += &format!(" --kv-join {}", native[0]);
        }
        servers[index].start(&options).await;
    }
    servers[0].admin("cluster grow --yes").unwrap();
    let plain = servers.each_ref().map(|server| port_of(&server.address).to_owned());
    let tls = [0, 1, 2].map(|index| port_of(&secure[index]).to_owned());
    let client = |ports: &[String; 3], index: usize, command: &str| {
        let mut client = Command::new("redis-cli");
        client.args(["-h", "localhost", "-p", &ports[index]]);
        if *ports == tls {
            client.args(["--tls", "--cacert", &authority]);
        }
        client.args(command.split(' '));
        client
    };
    let ask = |ports, index, command| output(&mut client(ports, index, command)).unwrap();
    let named = |reply: &str, ports: &[String; 3]| {
        let words = Vec::from_iter(reply.split([' ', '\n', ':', '@']));
        Vec::from_iter((0..3).filter(|index| words.contains(&&*ports[*index])))
    };

    const MASTER: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME any";
    for (own, other) in [(&plain, &tls), (&tls, &plain)] {
        for (command, nodes) in [("CLUSTER SLOTS", 3), ("CLUSTER NODES", 3), ("SENTINEL SENTINELS any", 2), (MASTER, 1)]
        {
            until_true(command, async || named(&ask(own, 1, command), own).len() == nodes).await;
            assert_eq!(named(&ask(own, 1, command), other), [0; 0], "{command}");
        }
        let redirect = async || (0..3).map(|index| ask(own, index, "GET a")).find(|reply| reply.contains("MOVED"));
        assert_eq!(named(&until("a node redirects", redirect).await, own).len(), 1);
    }
    assert_contains(&ask(&plain, 1, "CLUSTER SHARDS"), &[&format!("\nport\n{}\ntls-port\n{}\n", plain[2], tls[2])]);

    let master = named(&ask(&plain, 0, MASTER), &plain)[0];
    let sentinel = (master + 1) % 3;
    let heard = |ports: &[String; 3]| fs::read_to_string(servers[sentinel].path(&ports[0])).unwrap();
    let mut subscribers = vec![];
    for ports in [&plain, &tls] {
        let file = fs::File::create(servers[sentinel].path(&ports[0])).unwrap();
        subscribers.push(Process(client(ports, sentinel, "SUBSCRIBE +switch-master").stdout(file).spawn().unwrap()));
        until_true("the client has subscribed", async || heard(ports).contains("subscribe")).await;
    }
    ask(&plain, sentinel, MASTER);
    ask(&plain, master, "SHUTDOWN NOSAVE");
    for (own, other) in [(&plain, &tls), (&tls, &plain)] {
        until_true("the new master is announced", async || named(&heard(own), own).len() >= 2).await;
        assert_eq!(named(&heard(own), other), [0; 0]);
    }
}
