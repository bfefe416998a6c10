//! Checks that `config/reference.toml` shows and explains every key with its default.

use super::super::source::Source;
use super::*;

const REFERENCE: &str = include_str!("../../../config/reference.toml");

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

/// Reads both files, and the node file without the checks that span several keys.
fn read(cluster: &str, node: &str) -> Option<Config> {
    let cluster = ClusterConfig::read(cluster, &[], Source::default()).ok()?;
    Some(Config { cluster, node: toml::from_str(node).unwrap() })
}

#[test]
fn the_reference_shows_the_defaults() {
    let (cluster, node) = halves();
    let mut shown = read(cluster, node).unwrap();
    let voters = std::mem::take(&mut shown.cluster.coordination.voters);
    assert_eq!(voters, shown.cluster.voters(), "by default the lowest three vote");
    shown.node.cluster.clear();
    assert_eq!(shown, Config::default());
}

#[test]
fn the_reference_shows_the_table_of_bucket_properties() {
    let mut section = "[buckets.default]\n".to_string();
    for property in kv_core::bucket::PROPERTIES {
        section.extend(property.description().map(|line| format!("# {line}\n")));
        let value = property.get(&kv_core::bucket::BucketSettings::of_new_cluster());
        // It has no default: each of its values is a choice.
        if property.name == "transactions" {
            section += "# ";
        }
        section += &format!("{} = {}\n", property.name, value.parse().unwrap_or(toml::Value::String(value)));
    }
    assert!(REFERENCE.contains(&section), "config/reference.toml needs this section:\n{section}");
}

/// The error for an unknown key lists the valid keys of its table.
#[test]
fn the_reference_leaves_no_key_out() {
    let (cluster, node) = halves();
    let mut left_out = Vec::new();
    for (half, refusal) in [(cluster, cluster_error as fn(&str) -> String), (node, node_error)] {
        let pages = [half, &with_alternative(half)].map(|page| page.parse::<toml::Table>().unwrap());
        let mut tables = vec![String::new()];
        while let Some(table) = tables.pop() {
            let header = match table.as_str() {
                "" => String::new(),
                "nodes" => "[[nodes]]".into(),
                name => format!("[{name}]"),
            };
            let refused = refusal(&format!("{header}\nunknown = 1"));
            for key in refused.split('`').skip(3).step_by(2) {
                let shown = pages.iter().find_map(|page| match page.get(&table) {
                    Some(toml::Value::Array(entries)) => entries[0].get(key),
                    Some(section) => section.get(key),
                    None => page.get(key),
                });
                match shown {
                    None => left_out.push(key.to_owned()),
                    // Another test covers the properties of buckets.
                    Some(value) if value.is_table() && key != "buckets" || key == "nodes" => tables.push(key.into()),
                    Some(_) => {}
                }
            }
            assert!(refused.contains("expected one of `"), "{refused}");
        }
    }
    assert_eq!(left_out, ["transactional_databases"]);
}

fn cluster_error(text: &str) -> String {
    one(load(NODE, text))
}

fn node_error(text: &str) -> String {
    one(load(text, CLUSTER))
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
        // A neighbor of some numbers of the cluster file contradicts another key, which shows that it was read.
        let Some(config) = read(&change(cluster, 0), &change(node, cluster.lines().count())) else { continue };
        assert!(!seen.contains(&config), "{key}, line {}", i + 1);
        seen.push(config);
    }
    assert!(seen.len() > 35 && !seen.contains(&read(cluster, node).unwrap()));
}
