//! Checks that `config/reference.toml` shows and explains every key with its default.

use super::super::problem::Problems;
use super::super::table::read_file;
use super::*;

const REFERENCE: &str = include_str!("../../../config/reference.toml");

/// Shown as comments, because they have no default: each of their values is a choice.
const CHOICES: [&str; 2] = ["buckets.default.transactions", "transactional_databases"];

/// The cluster file and the node file.
fn halves() -> (&'static str, &'static str) {
    let middle = REFERENCE.find("# ===== node1.toml").expect("the second half has its heading");
    REFERENCE.split_at(middle)
}

/// Replaces a section with the commented-out alternative that follows it.
fn with_alternative(half: &str) -> String {
    let (before, rest) = half.split_once("# ----- or").expect("an alternative");
    let (block, after) = rest.split_once("# -----\n").expect("its end");
    let section = before.rfind("\n[").map_or(0, |newline| newline + 1);
    let lines = block.lines().skip(1).map(|line| line.strip_prefix("# ").expect("a comment"));
    [&before[..section], &lines.collect::<Vec<_>>().join("\n"), "\n", after].concat()
}

/// Reads both files without cross-key checks. Also returns the keys that they omit.
fn read(cluster: &str, node: &str) -> (Config, Vec<String>) {
    let (settings, left_out) = read_settings(cluster, node);
    (settings.config, left_out)
}

fn read_settings(cluster: &str, node: &str) -> (Settings, Vec<String>) {
    let (mut all, mut problems, mut path) = (Settings::default(), Problems::default(), Default::default());
    let read_cluster =
        read_file("cluster", cluster, &mut problems, |table| all.config.cluster.read(&mut all.buckets, table));
    let read_node = read_file("node", node, &mut problems, |table| all.read_node(&mut path, table));
    let sources = [read_cluster, read_node].map(|source| source.expect("TOML"));
    let left_out = sources.iter().flat_map(|source| source.defaulted().clone()).collect();
    (problems.into_result(all).unwrap_or_else(|error| panic!("{error}")), left_out)
}

#[test]
fn the_reference_shows_the_defaults() {
    let (cluster, node) = halves();
    let (mut shown, _) = read(cluster, node);
    let voters = std::mem::take(&mut shown.cluster.coordination.voters);
    assert_eq!(voters, shown.cluster.voters(), "by default the lowest three vote");
    assert_eq!(shown, Config::default());
    assert_eq!(read_settings(cluster, node).0.buckets, Settings::default().buckets);
}

#[test]
fn the_reference_shows_the_table_of_bucket_properties() {
    let mut section = "[buckets.default]\n".to_string();
    for property in kv_core::bucket::PROPERTIES {
        section.extend(property.description().map(|line| format!("# {line}\n")));
        let value = property.get(&kv_core::bucket::BucketSettings::of_new_cluster());
        if CHOICES.contains(&format!("buckets.default.{}", property.name).as_str()) {
            section += "# ";
        }
        section += &format!("{} = {}\n", property.name, value.parse().unwrap_or(toml::Value::String(value)));
    }
    assert!(REFERENCE.contains(&section), "config/reference.toml needs this section:\n{section}");
}

#[test]
fn the_reference_leaves_no_key_out() {
    let (cluster, node) = halves();
    let instead = read(&with_alternative(cluster), &with_alternative(node)).1;
    let left_out = read(cluster, node).1.into_iter();
    let left_out: Vec<_> = left_out.filter(|key| !repeats(key) && instead.contains(key)).collect();
    assert_eq!(left_out, CHOICES);
}

/// Only the first `[[nodes]]` table shows the optional keys.
fn repeats(key: &str) -> bool {
    key.starts_with("nodes[1].") || key.starts_with("nodes[2].")
}

#[test]
fn both_halves_can_be_copied() {
    let (cluster, node) = halves();
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("cluster.toml"), cluster).unwrap();
    fs::write(folder.path().join("n.toml"), node).unwrap();
    let config = load_in(folder.path(), &Overrides::default()).unwrap();
    assert_eq!(config.node.data_dir, folder.path().join("data/node1"));
}

#[test]
fn the_alternatives_can_be_copied() {
    let (cluster, node) = halves();
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("cluster.toml"), with_alternative(cluster)).unwrap();
    fs::write(folder.path().join("n.toml"), node).unwrap();
    let zookeeper = load_in(folder.path(), &Overrides::default()).unwrap().cluster;
    assert_eq!(zookeeper.coordination.kind, CoordinationKind::ZooKeeper);
    let default = ClusterConfig { coordination: CoordinationConfig::default(), ..zookeeper.clone() };
    assert_eq!(zookeeper.coordination_root(), default.coordination_root());

    fs::write(folder.path().join("n.toml"), with_alternative(node)).unwrap();
    let joining = load_in(folder.path(), &Overrides::default()).unwrap();
    assert_eq!((joining.node.joins(), joining.cluster), (true, ClusterConfig::unknown()));
    let default = NodeConfig::default();
    assert_eq!((joining.node.zone, joining.node.weight), (default.zone, default.weight));
}

#[test]
fn each_key_is_explained() {
    let (cluster, node) = halves();
    for page in [REFERENCE, &with_alternative(cluster), &with_alternative(node)] {
        let (mut nodes, mut previous) = (0, "");
        for line in page.lines() {
            nodes += usize::from(line == "[[nodes]]");
            let is_key = line.contains(" = ") && !line.starts_with('#');
            let is_explained = line.contains(" # ") || previous.starts_with('#');
            assert!(!is_key || is_explained || nodes > 1 && line.starts_with(['i', 'a']), "no comment: {line}");
            previous = line;
        }
    }
}

/// A key that is read into the wrong field, or not at all, would still compare equal to the defaults.
#[test]
fn each_number_is_read_into_its_own_field() {
    let (cluster, node) = halves();
    let mut seen = Vec::new();
    for (i, line) in REFERENCE.lines().enumerate() {
        if line.starts_with('#') {
            continue;
        }
        let Some((key, value)) = line.split(" #").next().and_then(|line| line.split_once(" = ")) else { continue };
        let Ok(number) = value.parse::<u64>() else { continue };
        let change = |half: &str, first: usize| -> String {
            // That default is also the highest value.
            let other = if key == "databases_on_demand" { number - 1 } else { number + 1 };
            let changed = format!("{key} = {other}");
            half.lines()
                .enumerate()
                .map(|(j, line)| if first + j == i { &changed } else { line })
                .flat_map(|line| [line, "\n"])
                .collect()
        };
        let config = read_settings(&change(cluster, 0), &change(node, cluster.lines().count())).0;
        assert!(!seen.contains(&config), "{key}, line {}", i + 1);
        seen.push(config);
    }
    assert!(seen.len() > 35 && !seen.contains(&read_settings(cluster, node).0));
}
