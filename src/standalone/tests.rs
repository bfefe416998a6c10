use std::fs;

use kv_core::bucket::Eviction;

use super::*;

fn parse(file: &[u8], arguments: &[&str]) -> Result<Options> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("redis.conf");
    fs::write(&path, file).unwrap();
    Options::of(&syntax::read([path.into()].into_iter().chain(arguments.iter().map(OsString::from)).collect())?)
}

#[test]
fn options_override_the_file() {
    let file = b"PORT 7000\nmaxmemory 2MB\nmaxmemory-policy volatile-lru\nsave 60 1\nsave 1 9\nreplicaof old 6379\n";
    let arguments = ["--port 7001", "--save", "--bind", "::1 -*", "--requirepass", "--a b", "--replicaof", "NO", "ONE"];
    let options = parse(file, &arguments).unwrap();
    assert_eq!((options.port, options.memory.limit.max_bytes), (7001, 2 << 20));
    assert_eq!(options.memory.limit.policy.eviction(), Eviction::Ttl);
    assert_eq!(options.bind, ["::1", "-*"]);
    assert_eq!(options.password.unwrap(), "--a b");
    assert_eq!(Vec::from_iter(options.without_effect), ["replicaof"]);
}

#[test]
fn files_from_windows_are_read() {
    let text = "\u{feff}requirepass \"a\\x41 #\"\r\n  # don't\r\n";
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for file in [text.as_bytes(), &utf16, b"# caf\xe9\r\nrequirepass 'aA #'\r\n"] {
        assert_eq!(parse(file, &[]).unwrap().password.unwrap(), "aA #");
    }
}

#[test]
fn protection_is_never_dropped_silently() {
    for line in [
        "requirepas secret",
        "requirepass=secret",
        "requirepass:secret",
        "requirepass\u{a0}secret",
        "requirepass\"secret\"",
        "requirepass\nsecret",
        "requirepass secret # comment",
        "requirepass \"secret",
        "user app on >secret +nothing +@all",
        "user app on (+get >secret)",
        "user app on secret",
        "user >secret on",
        "user default on #00 ~* &* +@all",
        "rename-command FLUSHAL secret",
        "replicaof primary 6379",
        "min-replicas-to-write -1",
        "cluster-enabled yes",
        "tls-auth-client yes",
        "kv-set insecure true",
    ] {
        let error = parse(format!("port 1\n{line}").as_bytes(), &[]).err().expect(line);
        assert!(error.contains("redis.conf:2: ") && !error.contains("secret"), "{error}");
    }
}

#[test]
fn the_default_user_of_a_rewritten_file_is_accepted() {
    let hash = "#ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
    for (rule, password) in [("nopass", "a"), (hash, "a"), (">b", "b")] {
        let file = format!("user default on sanitize-payload {rule} ~* &* +@all\nrequirepass a");
        assert_eq!(parse(file.as_bytes(), &[]).unwrap().password.unwrap(), password);
    }
}

#[test]
fn included_files_apply_in_order() {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in [("1.conf", "port 1\ndatabases 2"), ("2.conf", "port 2"), ("cycle", "include cycle")] {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let include = |pattern| parse(b"", &["--dir", directory.path().to_str().unwrap(), "--include", pattern]);
    let options = include("*.conf").unwrap();
    assert_eq!((options.port, options.memory.databases), (2, 2));
    assert_eq!(include("[^2].conf").unwrap().port, 1);
    assert!(include("cycle").is_err_and(|error| error.contains("include each other")));
    assert!(include("missing").is_err_and(|error| error.contains("missing")));
}

#[test]
fn only_data_that_is_known_to_be_a_partial_load_is_discarded() {
    for (identity, is_discarded) in [("start = 1", true), ("start = 2", false), ("sta\0", false)] {
        let parent = tempfile::tempdir().unwrap();
        let options = Options { dump: parent.path().join("dump.rdb"), ..parse(b"", &[]).unwrap() };
        let directory = Directory::lock(&options).unwrap();
        fs::create_dir(directory.data()).unwrap();
        fs::write(directory.data().join("store.toml"), identity).unwrap();
        directory.write("loading", "").unwrap();
        assert_eq!(dump::find(&options, &directory).is_ok(), is_discarded, "{identity}");
        assert_eq!(directory.has_store().unwrap(), !is_discarded, "{identity}");
    }
}
