//! Checks the text of the configuration errors, and the reference file against the defaults.

mod cluster;
mod coordination;
mod joining;
mod node;
mod reference;
mod settings;
mod syntax;

use std::fs;
use std::path::Path;

use kv_core::id::NodeId;

use super::*;

/// A valid cluster file.
const CLUSTER: &str = r#"name = "t"
[[nodes]]
id = 1
address = "127.0.0.1:7001"
[[nodes]]
id = 2
address = "127.0.0.1:7002"
[[nodes]]
id = 3
address = "127.0.0.1:7003"
"#;

/// A valid node file.
const NODE: &str = "cluster = \"c.toml\"\nid = 1\ndata_dir = \"d\"\n";

/// Loads `n.toml` and `c.toml` from a temporary directory, whose path is removed from the messages.
fn load_with(node: &str, cluster: &str, overrides: &Overrides) -> Result<Config, Vec<String>> {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("n.toml"), node).unwrap();
    fs::write(folder.path().join("c.toml"), cluster).unwrap();
    load_in(folder.path(), overrides)
}

fn load_in(folder: &Path, overrides: &Overrides) -> Result<Config, Vec<String>> {
    let cut = format!("{}/", folder.display());
    Config::load(&folder.join("n.toml"), overrides)
        .map_err(|error| error.to_string().replace(&cut, "").lines().map(String::from).collect())
}

fn load(node: &str, cluster: &str) -> Result<Config, Vec<String>> {
    load_with(node, cluster, &Overrides::default())
}

fn short_form(id: u32, listen: &str, servers: &str, overrides: &Overrides) -> Result<Config, ConfigError> {
    Loader::new(overrides).load(StartMode::ShortForm { id: NodeId(id), listen, servers })
}

fn dev(data_dir: &str, overrides: &Overrides) -> Result<Config, ConfigError> {
    Loader::new(overrides).load(StartMode::Dev(Path::new(data_dir)))
}

/// The single error for [`NODE`] followed by `rest`, which starts on line 4.
fn node_refusal(rest: &str) -> String {
    one(load(&format!("{NODE}{rest}"), CLUSTER))
}

/// The single error for [`CLUSTER`] followed by `rest`, which starts on line 11.
fn cluster_refusal(rest: &str) -> String {
    one(load(NODE, &format!("{CLUSTER}{rest}")))
}

fn one(result: Result<Config, Vec<String>>) -> String {
    let mut problems = result.expect_err("refused");
    assert_eq!(problems.len(), 1, "{problems:#?}");
    problems.remove(0)
}
