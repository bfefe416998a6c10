//! The node file and its overrides.

use super::*;

#[test]
fn address_and_listen_follow_from_the_node_list() {
    let config = load(NODE, CLUSTER).unwrap();
    assert_eq!((config.node.listen.as_str(), config.node.advertise.as_str()), ("127.0.0.1:7001", "127.0.0.1:7001"));
    assert!(config.node.data_dir.is_absolute() && config.node.data_dir.ends_with("d"), "relative to the file");
    let rest = (config.node.storage, config.node.limits, config.node.timing);
    assert_eq!(rest, Default::default());
}

#[test]
fn cluster_id_and_data_dir_are_required() {
    assert_eq!(
        load("", CLUSTER).unwrap_err(),
        [
            "n.toml: cluster: is missing; expected the path of cluster.toml, relative to this file; \
             or join, to join a running cluster",
            "n.toml: data_dir: is missing; expected this node's data directory, relative to this file (or --data-dir)",
            "n.toml: id: is missing; expected this node's id in the cluster file (or --id)",
        ]
    );
}

#[test]
fn a_wrong_id_is_not_compared_with_the_list() {
    let node = NODE.replace("id = 1", "id = 0\nadvertise = \"127.0.0.1:7002\"");
    assert_eq!(one(load(&node, CLUSTER)), "n.toml:2: id: found 0, expected a number from 1 to 4294967295");
}

#[test]
fn arguments_override_the_file() {
    let overrides = Overrides {
        id: Some(NodeId(2)),
        listen: Some("0.0.0.0:9000".into()),
        http: Some("0.0.0.0:9098".into()),
        resp: Some("0.0.0.0:9380".into()),
        data_dir: Some("elsewhere".into()),
        tls: None,
        insecure: true,
        new_disk: true,
        join: vec![],
    };
    let node = load_with("cluster = \"c.toml\"\nlisten = \"x\"\n", CLUSTER, &overrides).unwrap().node;
    assert_eq!((node.id, node.listen.as_str(), node.advertise.as_str()), (NodeId(2), "0.0.0.0:9000", "127.0.0.1:7002"));
    assert_eq!((node.data_dir, node.insecure, node.new_disk), ("elsewhere".into(), true, true));
    let ports = [node.http.listen.as_deref(), node.resp.listen.as_deref()];
    assert_eq!(ports, [Some("0.0.0.0:9098"), Some("0.0.0.0:9380")]);
}

#[test]
fn http_is_disabled_by_default() {
    assert_eq!(load(NODE, CLUSTER).unwrap().node.http.listen, None);
    let http = "[http]\nlisten = \"localhost:1\"\nworkers = 2\ncors_origins = [\"*\"]\n";
    let HttpConfig { listen, workers, cors_origins } = load(&format!("{NODE}{http}"), CLUSTER).unwrap().node.http;
    assert_eq!((listen.as_deref(), workers, cors_origins), (Some("localhost:1"), 2, vec!["*".into()]));
    let refused = node_refusal("[http]\nlisten = \"a\"\n");
    assert_eq!(refused, "n.toml:5: http.listen: 'a' has no port; give host:port, for example 127.0.0.1:8000");
    let refused = node_refusal("[http]\nlisten = \"0.0.0.0:1\"\n");
    assert!(refused.starts_with("n.toml:5: http.listen: 0.0.0.0:1 can be reached from other machines"), "{refused}");
}

#[test]
fn ports_must_differ() {
    let refused = node_refusal("[http]\nlisten = \"localhost:7001\"\n");
    assert_eq!(refused, "n.toml:5: http.listen: localhost:7001 is already used by listen; choose another port");
    let refused = node_refusal("http.listen = \"127.0.0.1:1\"\n[resp]\nlisten = \"127.0.0.1:1\"\n");
    assert!(refused.starts_with("n.toml:6: resp.listen: 127.0.0.1:1 is already used by http.listen"), "{refused}");
}

#[test]
fn a_tilde_is_home() {
    let home = std::env::home_dir().expect("a home directory");
    let node = NODE.replace("\"d\"", "\"~/kv-none/d\"");
    assert_eq!(load(&node, CLUSTER).unwrap().node.data_dir, home.join("kv-none/d"));
    let overrides = Overrides { data_dir: Some("~/kv-none/e".into()), ..Overrides::default() };
    assert_eq!(load_with(NODE, CLUSTER, &overrides).unwrap().node.data_dir, home.join("kv-none/e"));
}

#[test]
fn an_unintended_data_directory_is_refused_unless_it_exists() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("c.toml"), CLUSTER).unwrap();
    let with = |data_dir: &str| {
        fs::write(folder.path().join("n.toml"), NODE.replace("\"d\"", &format!("{data_dir:?}"))).unwrap();
        load_in(folder.path(), &Overrides::default())
    };
    for data_dir in ["$HOME/kv", "${DATA}", "kv/$(POD_NAME)", "%APPDATA%/kv", "~ann/kv", "{{ dir }}", "data\r"] {
        assert!(one(with(data_dir)).contains("expected a path without variables"), "{data_dir}");
        fs::create_dir_all(folder.path().join(data_dir)).unwrap();
        with(data_dir).unwrap();
    }
    assert_eq!(one(with("c.toml/d")), "n.toml:3: data_dir: found the file \"c.toml\", expected a directory");
}

#[test]
fn a_bad_argument_is_named() {
    let overrides = Overrides { id: Some(NodeId(9)), ..Default::default() };
    assert_eq!(
        one(load_with(NODE, CLUSTER, &overrides)),
        "--id (KV_ID): node 9 is not in the node list, which has 1, 2, 3; correct the id or add the node to the list"
    );
    let overrides = Overrides { listen: Some("8000".into()), ..Default::default() };
    assert_eq!(
        one(load_with(NODE, CLUSTER, &overrides)),
        "--listen (KV_LISTEN): '8000' has no port; give host:port, for example 127.0.0.1:8000"
    );
}

#[test]
fn a_node_is_in_the_list_under_its_address() {
    assert_eq!(
        one(load(&NODE.replace("id = 1", "id = 4"), CLUSTER)),
        "n.toml:2: id: node 4 is not in the node list, which has 1, 2, 3; correct the id or add the node to the list"
    );
    assert_eq!(
        node_refusal("advertise = \"db:7001\""),
        "n.toml:4: advertise: db:7001 is not node 1's address in the node list, 127.0.0.1:7001; \
         make them equal or remove advertise"
    );
}

#[test]
fn a_remote_address_needs_tls_or_insecure() {
    let message = "can be reached from other machines; set tls = \"tls.pem\" (create it with kv-cli certs), listen on \
                   127.0.0.1, or set insecure = true (--insecure) on a network you trust";
    assert_eq!(node_refusal("listen = \"0.0.0.0:7001\""), format!("n.toml:4: listen: 0.0.0.0:7001 {message}"));
    let beyond = CLUSTER.replace("127.0.0.1:7001", "db1:7001");
    assert_eq!(one(load(NODE, &beyond)), format!("n.toml: listen: db1:7001 {message}"));
    load(&format!("{NODE}insecure = true\n"), &beyond).unwrap();
    load(&format!("{NODE}listen = \"[::1]:7001\"\n"), &beyond).unwrap();
}

#[test]
fn an_unusable_tls_file_is_reported() {
    let refusal = node_refusal("tls = \"none.pem\"");
    assert!(
        refusal.starts_with("n.toml:4: tls: ")
            && refusal.ends_with("none.pem cannot be used: no such file or directory")
    );
    assert_eq!(load(&format!("{NODE}tls = \"none\"\n"), CLUSTER).unwrap().node.tls, None);
}

#[test]
fn invalid_values_are_reported_with_the_expected_ones() {
    for (key, message) in [
        ("listen = \"a\"", "listen: 'a' has no port; give host:port, for example 127.0.0.1:8000"),
        ("listen = 8000", "listen: found 8000, expected a string of 1 to 255 bytes"),
        ("insecure = \"yes\"", "insecure: invalid type: string \"yes\", expected a boolean"),
        ("arbiters = -1", "arbiters: found -1, expected a number from 0 to 1024"),
        ("storage = 1", "storage: invalid type: integer `1`, expected a table"),
        ("storage.engine = \"rocks\"", "storage.engine: unknown variant `rocks`, expected `fjall` or `memory`"),
        (
            "storage.cache_bytes = 1.5",
            "storage.cache_bytes: found 1.5, expected \"auto\" or a number from 1048576 to 17592186044416",
        ),
        (
            "storage = { memory_bytes = 200000000, cache_bytes = 200000000 }",
            "storage.cache_bytes: found 200000000, expected \"auto\" or less than storage.memory_bytes, which includes \
             the cache",
        ),
        ("limits.key_bytes_max = 0", "limits.key_bytes_max: found 0, expected a number from 1 to 32768"),
        ("limits.connections_max = 0", "limits.connections_max: found 0, expected a number from 1 to 1000000"),
        (
            "timing.ping_interval_ms = 9999999999",
            "timing.ping_interval_ms: found 9999999999, expected a number from 1 to 86400000",
        ),
    ] {
        assert_eq!(node_refusal(key), format!("n.toml:4: {message}"), "{key}");
    }
    let cluster = NODE.replace("\"c.toml\"", "{ name = \"t\" }");
    assert_eq!(one(load(&cluster, CLUSTER)), "n.toml:1: cluster: found { name = \"t\" }, expected a path");
}

#[test]
fn values_that_contradict_each_other_are_refused() {
    for (keys, message) in [
        (
            "limits.value_bytes_max = 16777217",
            "limits.value_bytes_max: 16777217 is more than limits.object_bytes_max = 16777216; \
             lower it or raise limits.object_bytes_max",
        ),
        (
            "limits.message_bytes_max = 8388608",
            "limits.object_bytes_max: 16777216 is more than limits.message_bytes_max = 8388608; \
             lower it or raise limits.message_bytes_max",
        ),
        (
            "limits.link_queue_bytes_max = 8388608",
            "limits.object_bytes_max: 16777216 is more than limits.link_queue_bytes_max = 8388608; \
             lower it or raise limits.link_queue_bytes_max",
        ),
        (
            "limits.frame_bytes_max = 268435457",
            "limits.frame_bytes_max: 268435457 is more than limits.message_bytes_max = 268435456; \
             lower it or raise limits.message_bytes_max",
        ),
        (
            "limits.connection_calls_max = 10001",
            "limits.connection_calls_max: 10001 is more than limits.calls_in_flight_max = 10000; \
             lower it or raise limits.calls_in_flight_max",
        ),
        (
            "timing.reconnect_min_ms = 2001",
            "timing.reconnect_min_ms: 2001 is more than timing.reconnect_max_ms = 2000; \
             lower it or raise timing.reconnect_max_ms",
        ),
        (
            "timing.hedge_min_ms = 201",
            "timing.hedge_min_ms: 201 is more than timing.hedge_max_ms = 200; lower it or raise timing.hedge_max_ms",
        ),
        (
            "timing.hedge_max_ms = 5001",
            "timing.hedge_max_ms: 5001 is more than timing.request_timeout_ms = 5000; \
             lower it or raise timing.request_timeout_ms",
        ),
        (
            "timing.ping_interval_ms = 501",
            "timing.ping_interval_ms: 501 is more than half of timing.peer_timeout_ms = 1000: \
             one late ping would mark a peer as down",
        ),
    ] {
        assert_eq!(node_refusal(keys).split_once(": ").unwrap().1, message, "{keys}");
    }
}

#[test]
fn a_server_list_makes_a_cluster() {
    let servers = "1|localhost:8000,2|localhost:8001,3|localhost:8002,4|localhost:8003";
    let config = short_form(2, "127.0.0.1:9001", servers, &Overrides::default()).unwrap();
    assert_eq!((config.cluster.replication, config.cluster.nodes.len(), config.cluster.partitions), (3, 4, 256));
    assert_eq!((config.node.id, config.node.listen.as_str()), (NodeId(2), "127.0.0.1:9001"));
    assert_eq!((config.node.advertise.as_str(), config.node.data_dir), ("localhost:8001", "data/node2".into()));
    let two = short_form(1, "a:1", "1|a:1,2|b:1", &Overrides { insecure: true, ..Default::default() });
    assert_eq!(two.unwrap().cluster.replication, 2);
}

#[test]
fn a_bad_short_form_is_refused() {
    let refusal = |id, listen: &str, servers: &str| {
        short_form(id, listen, servers, &Overrides::default()).unwrap_err().to_string()
    };
    assert_eq!(
        refusal(1, "localhost:1", "1:localhost:1"),
        "SERVERS: '1:localhost:1' is not a server entry; give ID|HOST:PORT with an id from 1, for example 1|localhost:8000"
    );
    assert_eq!(
        refusal(2, "localhost:1", "1|localhost:1"),
        "ID: node 2 is not in the node list, which has 1; correct the id or add the node to the list"
    );
    assert_eq!(
        refusal(1, "localhost", "1|localhost:1"),
        "LISTEN: 'localhost' has no port; give host:port, for example 127.0.0.1:8000"
    );
}

#[test]
fn a_dev_node_is_a_cluster_of_its_own() {
    let config = dev("scratch", &Overrides::default()).unwrap();
    assert_eq!((config.node.listen.as_str(), config.node.data_dir.as_path()), ("127.0.0.1:8000", Path::new("scratch")));
    assert_eq!((config.cluster.replication, config.cluster.nodes.len()), (1, 1));
    let free = Overrides { listen: Some("[::1]:0".into()), data_dir: Some("mine".into()), ..Default::default() };
    let config = dev("scratch", &free).unwrap();
    let port = config.node.listen.strip_prefix("[::1]:").unwrap().parse::<u16>().unwrap();
    assert!(port > 0 && config.cluster.nodes[0].address == config.node.listen);
    assert_eq!(config.node.data_dir, Path::new("mine"));
}

#[test]
fn the_summary_promises_no_more_than_the_quorums() {
    let fourth = "[[nodes]]\nid = 4\naddress = \"127.0.0.1:7004\"\n[buckets.default]\n";
    for (keys, words) in [
        (
            "",
            "fallbacks replace primaries that are down; a read sees every write acknowledged before it (r + w > n), \
             unless fallbacks were used; concurrent writes with a causal context are kept as siblings.",
        ),
        (
            "sloppy = false",
            "fallbacks are disabled; \
             a read sees every write acknowledged before it (r + w > n); concurrent writes with a causal context are \
             kept as siblings.",
        ),
        (
            "pr = 2\npw = 2\nconflict = \"lww\"",
            "a read sees every write acknowledged before it (pr + pw > n); \
             the last write wins among concurrent writes.",
        ),
        (
            "r = 1",
            "a read may miss a recent write (r + w <= n); concurrent writes with a causal context are kept as siblings.",
        ),
        (
            "[buckets.b]",
            "concurrent writes with a causal context are kept as siblings. One other bucket has its own properties.",
        ),
        (
            "[buckets.b]\n[buckets.c]",
            "concurrent writes with a causal context are kept as siblings. 2 other buckets have their own properties.",
        ),
    ] {
        let summary = load(NODE, &format!("{CLUSTER}{fourth}{keys}\n")).unwrap().summary();
        assert!(summary.ends_with(words), "{summary}");
    }
}

#[test]
fn risky_settings_cause_warnings() {
    assert!(load(NODE, CLUSTER).unwrap().warnings().is_empty());
    let risky = "insecure = true\nstorage.engine = \"memory\"\nstorage.sync = \"interval\"\n";
    assert_eq!(
        load(&format!("{NODE}{risky}"), CLUSTER).unwrap().warnings(),
        [
            "INSECURE: 127.0.0.1:7001 accepts any client; connections are neither encrypted nor authenticated \
             (insecure = true)",
            "VOLATILE: all data is lost when this node stops (storage.engine = \"memory\")",
            "UNSYNCED: a power loss can lose acknowledged writes of the last 1000 ms (storage.sync = \"interval\")",
        ]
    );
    let protected = load(&format!("{NODE}insecure = true\nresp.password = \"secret\"\n"), CLUSTER).unwrap();
    let message = "UNENCRYPTED: clients and nodes may send the password and data without TLS (insecure = true)";
    assert_eq!(protected.warnings(), [message]);
    let never = load(&format!("{NODE}storage.sync = \"never\"\n"), CLUSTER).unwrap();
    let message = "UNSYNCED: a power loss can lose any acknowledged write (storage.sync = \"never\")";
    assert_eq!(never.warnings(), [message]);
}
