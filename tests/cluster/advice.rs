//! Messages recommend only settings, flags and commands that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use kv_test_support::nodes::Nodes;
use kv_test_support::programs::run;

const REFERENCE: &str = include_str!("../../config/reference.toml");
const PROGRAMS: [(&str, &str); 2] =
    [("kv-cli", env!("CARGO_BIN_EXE_kv-cli")), ("kv-server", env!("CARGO_BIN_EXE_kv-server"))];

/// The string literals outside tests and comments, without their placeholders. Line breaks become backticks.
fn messages(path: &Path) -> Vec<String> {
    let name = path.file_name().unwrap().to_string_lossy();
    if name.contains("tests") {
        return vec![];
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| messages(&entry.unwrap().path())).collect();
    }
    let source = if name.ends_with(".rs") { fs::read_to_string(path).unwrap() } else { String::new() };
    let lines = source.lines().take_while(|line| !line.ends_with("mod tests {")).map(str::trim_start);
    let code = Vec::from_iter(lines.filter(|line| !line.starts_with("//"))).join("\n");
    let escapes = [("\\\\", ""), ("\\\n", ""), ("\\\"", ""), ("'\"'", ""), ("\\n", "`"), ("\n", "`")];
    let code = escapes.into_iter().fold(code, |code, (from, to)| code.replace(from, to));
    let without_placeholders = |text: &str| text.split('{').map(|part| part.rsplit('}').next().unwrap()).collect();
    code.split('"').skip(1).step_by(2).map(without_placeholders).collect()
}

fn all_messages() -> Vec<String> {
    messages(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"))
}

#[test]
fn settings_in_messages_exist() {
    let (mut section, mut sections, mut keys) = ("", BTreeSet::new(), BTreeSet::new());
    for line in REFERENCE.lines().map(|line| line.trim_start_matches("# ")) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name;
            sections.insert(name);
        } else if let Some((key, _)) = line.split_once(" = ") {
            keys.extend([key.to_string(), format!("{section}.{key}")]);
        }
    }
    let messages = all_messages();
    let is_key = |word: &&str| match word.split_once('.') {
        Some((section, key)) => sections.contains(section) && key != "redb",
        None => (word.ends_with("_max") || word.ends_with("_min")) && !word.starts_with("kv_"),
    };
    let words = messages.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c)));
    let named: BTreeSet<_> = words.map(|word| word.trim_matches('.')).filter(is_key).collect();
    assert!(named.contains("limits.value_bytes_max"), "{named:?}");
    assert_eq!(Vec::from_iter(named.into_iter().filter(|key| !keys.contains(*key))), [""; 0]);
}

#[test]
fn commands_in_messages_exist() {
    let mut helps = BTreeMap::new();
    let mut help = |command: &[&str]| -> String {
        let ask = || run(Command::new(command[0]).args(&command[1..]).arg("--help")).1;
        helps.entry(command.join(" ")).or_insert_with(ask).clone()
    };
    let (mut checked, mut wrong) = (0, vec![]);
    for text in all_messages() {
        // An example ends at its description, or at another command.
        for example in text.split(['`', '|', ';', '&']).filter_map(|part| part.trim().split("  ").next()) {
            let mut words = example.split(' ').peekable();
            let Some((_, program)) = PROGRAMS.into_iter().find(|(name, _)| words.peek() == Some(name)) else {
                continue;
            };
            let mut command = vec![program];
            words.next();
            while help(&command).contains("\nCommands:")
                && let Some(word) = words.next_if(|word| word.starts_with(|c: char| c.is_ascii_lowercase()))
            {
                command.push(word);
            }
            let help = help(&command);
            let is_flag = |word: &&str| word.starts_with("--") && !word.contains('=');
            let mut flags = words.filter(is_flag).map(|flag| flag.trim_end_matches([',', '.']));
            let is_listed = |flag| help.split([' ', ',', '\n', '.', ']']).any(|word| word == flag);
            // A flag may belong to a subcommand that a placeholder stood for.
            if help.is_empty() || command.len() > 1 && !flags.all(is_listed) {
                wrong.push(example.to_string());
            }
            checked += 1;
        }
    }
    assert!(checked > 100, "{checked}");
    assert_eq!(wrong, [""; 0]);
}

#[tokio::test]
async fn redis_errors_recommend_nothing_that_is_missing() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    for (setting, lacking) in [("maxmemory 100mb", "eviction"), ("notify-keyspace-events Ex", "transactions=true")] {
        let reply = redis.ask(&format!("CONFIG SET {setting}")).await;
        assert!(reply.contains(lacking) && !reply.contains("configuration file"), "{reply}");
    }
    for container in ["ACL", "CLIENT", "COMMAND", "CONFIG", "MEMORY", "PUBSUB", "SCRIPT"] {
        let reply = redis.ask(&format!("{container} NOTHING")).await;
        let has_help = !redis.ask(&format!("{container} HELP")).await.starts_with('-');
        assert!(reply.starts_with("-ERR unknown subcommand") && (has_help || !reply.contains("HELP")), "{reply}");
    }
}
