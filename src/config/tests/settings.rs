//! Nodes that are configured by flags and environment variables.

use super::*;

const NODES: &str = "1|kv-0:8000,2|kv-1:8000,3|kv-2:8000";

fn loader(id: u32, settings: &[(&str, &str)]) -> Loader {
    let overrides =
        Overrides { id: Some(NodeId(id)), data_dir: Some("d".into()), insecure: true, ..Default::default() };
    let mut loader = Loader::new(&overrides);
    settings.iter().for_each(|(key, value)| loader.set(key, value, "--set"));
    loader
}

#[test]
fn any_key_of_either_file_can_be_set() {
    let settings = [
        ("name", "shop"),
        ("partitions", "16"),
        ("buckets.carts.w", "all"),
        ("coordination.auto_remove_after", "never"),
        ("storage.sync", "never"),
        ("http.cors_origins", "[\"*\"]"),
        ("resp.password", "a \"b\" #c"),
    ];
    let Config { cluster, node } = loader(2, &settings).load(StartMode::Nodes(NODES)).unwrap();
    assert_eq!((cluster.name.as_str(), cluster.partitions, cluster.founder()), ("shop", 16, Some(NodeId(1))));
    assert!(cluster.buckets.contains_key("carts") && cluster.coordination.auto_remove_after_ms.is_none());
    assert_eq!((node.listen.as_str(), node.advertise.as_str(), node.joins()), ("kv-1:8000", "kv-1:8000", false));
    assert_eq!((node.storage.sync, node.http.cors_origins), (SyncPolicy::Never, vec!["*".into()]));
    assert_eq!(node.resp.password.as_deref(), Some("a \"b\" #c"));
}

#[test]
fn a_node_that_is_not_listed_joins_if_it_has_an_address() {
    let Config { cluster, node } = loader(4, &[("advertise", "kv-3:8000")]).load(StartMode::Nodes(NODES)).unwrap();
    assert_eq!(node.join, ["kv-0:8000", "kv-1:8000", "kv-2:8000"]);
    assert_eq!((node.entry(), node.listen.as_str()), (NodeEntry::new(NodeId(4), "kv-3:8000"), "kv-3:8000"));
    assert!(cluster.nodes.is_empty() && cluster.founder().is_none());
    let refused = loader(4, &[]).load(StartMode::Nodes(NODES)).unwrap_err().to_string();
    assert!(refused.starts_with("--id (KV_ID): node 4 is not in the node list"), "{refused}");
}

#[test]
fn an_invalid_password_is_not_quoted() {
    for password in ["1234567", &"1234567".repeat(50)] {
        let error = loader(2, &[("resp.password", password)]).load(StartMode::Nodes(NODES)).unwrap_err().to_string();
        assert!(error.contains("resp.password") && !error.contains("1234567"), "{error}");
    }
    assert!(!node_refusal("resp.password = secret").contains("secret"));
}

#[test]
fn errors_name_the_flag_and_the_key() {
    for (setting, message) in [
        (("storage.snyc", "never"), "--set: storage.snyc: unknown field `snyc`, expected one of `engine`, `sync`"),
        (("arbiters", "many"), "--set: arbiters: found \"many\", expected a number from 0 to 1024"),
        (("partitions", "3"), "--set: partitions: 3 is not a power of two"),
        (("timing.hedge_min_ms", "201"), "--set: timing.hedge_min_ms: 201 is more than"),
        (("advertise", "kv-1:8000"), "--set: advertise: kv-1:8000 is not node 1's address"),
        (("a b", "1"), "--set: a b: invalid TOML"),
        (("public_tls", "web.pem"), "command line: tls: is missing"),
    ] {
        let refused = loader(1, &[setting]).load(StartMode::Nodes(NODES)).unwrap_err().to_string();
        assert!(refused.starts_with(message) && !refused.contains('\n'), "{refused}");
    }
}

#[test]
fn a_setting_replaces_a_key_of_the_node_file_but_not_of_the_cluster_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("n.toml");
    fs::write(&file, format!("{NODE}arbiters = 2\nstorage.sync = \"never\"\n")).unwrap();
    fs::write(folder.path().join("c.toml"), CLUSTER).unwrap();
    let node = loader(1, &[("arbiters", "3")]).load(StartMode::File(&file)).unwrap().node;
    assert_eq!((node.arbiters, node.storage.sync), (3, SyncPolicy::Never));
    let mut relative = Loader::new(&Overrides::default());
    relative.set("data_dir", "elsewhere", "--set");
    relative.set("storage.engine", "memory", "--set");
    let node = relative.load(StartMode::File(&file)).unwrap().node;
    assert_eq!(node.data_dir, Path::new("elsewhere"), "a flag's path is relative to the working directory");
    assert_eq!((node.storage.engine, node.storage.sync), (EngineKind::Memory, SyncPolicy::Never));
    let refused = loader(1, &[("partitions", "16")]).load(StartMode::File(&file)).unwrap_err().to_string();
    assert!(refused.starts_with("--set: partitions: found a cluster setting"), "{refused}");
}

#[test]
fn the_redis_port_of_a_node_without_a_file_needs_tls_or_insecure() {
    let overrides = Overrides { resp: Some("0.0.0.0:6380".into()), ..Overrides::default() };
    let short = short_form(1, "localhost:1", "1|localhost:1", &overrides);
    for refused in [short, dev("d", &overrides)] {
        assert!(refused.unwrap_err().to_string().contains("can be reached from other machines"));
    }
}
