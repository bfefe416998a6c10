//! Unreadable files, syntax errors and unknown keys.

use super::*;

#[test]
fn an_unreadable_file_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(one(load_in(folder.path(), &Overrides::default())), "n.toml: cannot be read: no such file or directory");
    fs::write(folder.path().join("n.toml"), NODE).unwrap();
    assert_eq!(
        one(load_in(folder.path(), &Overrides::default())),
        "n.toml:1: cluster: cannot read c.toml: no such file or directory; the path is relative to the node file"
    );
    fs::write(folder.path().join("n.toml"), b"id = 1\nzone = \"Z\xfcrich\"\n").unwrap();
    assert_eq!(
        one(load_in(folder.path(), &Overrides::default())),
        "n.toml: cannot be read: line 2 is not valid UTF-8; save the file as UTF-8"
    );
}

#[test]
fn files_from_windows_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    fs::write(folder.path().join("c.toml"), saved(CLUSTER)).unwrap();
    let node = saved(&format!("{NODE}resp.password = \"grün\"\n"));
    let utf16 = Vec::from_iter(node.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [node.as_bytes(), &utf16] {
        fs::write(folder.path().join("n.toml"), bytes).unwrap();
        assert_eq!(load_in(folder.path(), &Overrides::default()).unwrap().node.resp.password.unwrap(), "grün");
    }
    fs::write(folder.path().join("n.toml"), &utf16[..utf16.len() - 1]).unwrap();
    assert!(one(load_in(folder.path(), &Overrides::default())).contains("line 4 is not valid UTF-16LE"));
}

#[test]
fn a_cluster_file_is_rejected_as_a_node_file() {
    let message =
        "n.toml: this is a cluster file; pass a node file that refers to it, as in cluster = \"cluster.toml\"";
    assert_eq!(one(load(CLUSTER, CLUSTER)), message);
}

#[test]
fn a_syntax_error_names_its_line() {
    for line in ["listen = ", "listen = a", "listen = “a:1”", "listen = \"C:\\data\"", "insecure: true", "```"] {
        let refused = node_refusal(line);
        assert!(refused.starts_with("n.toml:4: invalid TOML: "), "{refused}");
    }
    assert_eq!(node_refusal("id = 2\n"), "n.toml:4: invalid TOML: duplicate key");
    assert_eq!(cluster_refusal("name = 1\nname = 2\n"), "c.toml:12: invalid TOML: duplicate key");
}

#[test]
fn an_unknown_key_is_named_with_its_line_and_the_valid_keys() {
    for (refused, start) in [
        (node_refusal("lsiten = 1"), "n.toml:4: lsiten: unknown field `lsiten`, expected one of `cluster`, `id`"),
        (node_refusal("[limit]"), "n.toml:4: limit: unknown field"),
        (node_refusal("new_disk = true"), "n.toml:4: new_disk: unknown field"),
        (node_refusal("[limits]\n\nkey_bytes = 1"), "n.toml:6: limits.key_bytes: unknown field"),
        (node_refusal("storage = { sync = 'never', x = 1 }"), "n.toml:4: storage.x: unknown field"),
        (cluster_refusal("rack = 1"), "c.toml:11: nodes[2].rack: unknown field `rack`, expected one of `id`"),
        (
            cluster_refusal("[buckets.b]\nR = 1"),
            "c.toml:12: buckets.b.R: unknown bucket property 'R': expected one of n",
        ),
    ] {
        assert!(refused.starts_with(start), "{refused}");
    }
}

#[test]
fn contradictions_are_reported_together_in_order() {
    let node = format!("{NODE}[timing]\nhedge_min_ms = 300\n");
    assert_eq!(
        load(&node, &format!("partitions = 3\n{}", CLUSTER.replace("7002", "7001"))).unwrap_err(),
        [
            "c.toml:1: partitions: 3 is not a power of two; the nearest are 2 and 4",
            "c.toml:8: nodes[1].address: 127.0.0.1:7001 is already used by node 1 on line 5; addresses must be unique",
            "n.toml:5: timing.hedge_min_ms: 300 is more than timing.hedge_max_ms = 200; \
             lower it or raise timing.hedge_max_ms",
        ]
    );
}

proptest::proptest! {
    #[test]
    fn garbage_never_panics(text in "(\\PC|\n|= |\\[|\\]|\"){0,60}") {
        let _ = load(&text, &text);
    }
}
