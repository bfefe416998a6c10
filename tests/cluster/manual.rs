//! Runs the examples in the README and in `docs/`.
//!
//! A `console` block has commands and their expected output. An `sh` block has commands that must succeed. An
//! `sh ignore` block is not run. A `python` block that starts with `# PATH` is saved there. Each page gets its own
//! `kv-server demo try` cluster.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use kv::client::Client;
use kv_test_support::libraries;
use kv_test_support::skip::skip;
use kv_test_support::wait::{until, until_true};
use kv_testing::free_addresses;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::cluster::command_line::RunningDemo;
use crate::cluster::manual_links::files_below;

/// Separates the output of consecutive commands.
const MARK: char = '\u{1e}';
/// Units that vary with the number before them.
const UNITS: [&str; 9] = ["B", "KiB", "MiB", "GiB", "µs", "ms", "s", "m", "h"];
/// Programs that the examples use and that may not be installed.
const OPTIONAL_PROGRAMS: [&str; 2] = ["curl", "redis-cli"];
/// On a busy machine, an unoptimized build can take seconds to hash a password or to elect the leaders of new shards.
const NODE_SETTINGS: &str = "arbiters = 1
limits = { handshake_timeout_ms = 60000 }
timing.request_timeout_ms = 30000
";
/// For a page that pauses no node, and so does not rely on the default.
const SLOW_PEERS: &str = "timing.peer_timeout_ms = 10000\n";
/// Starts each page's script. `kv-cli` must wait as long as the nodes do.
const PRELUDE: &str = "exec 2>&1
shopt -s expand_aliases
alias kv-cli='kv-cli --timeout 30s'
";

/// A command and its expected output, or `None` if it only has to succeed.
type Step = (String, Option<Vec<String>>);

/// Extracts a page's commands, including those in blocks that are indented under a list item.
fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = vec![];
    let mut kind = None;
    for line in page.lines().map(str::trim_start) {
        match (kind, line.strip_prefix("```")) {
            (None, Some("sh")) => {
                kind = Some("sh");
                steps.push((String::new(), None));
            }
            (None, Some(other)) => kind = Some(if other == "console" { "console" } else { "other" }),
            (Some(_), Some(_)) => kind = None,
            (Some("sh"), None) => steps.last_mut().unwrap().0 += &format!("{line}\n"),
            (Some("console"), None) => match line.strip_prefix("$ ") {
                Some(command) => steps.push((command.into(), Some(vec![]))),
                None => steps.last_mut().unwrap().1.as_mut().unwrap().push(line.into()),
            },
            _ => {}
        }
    }
    steps
}

/// The path and the code of each Python file on a page.
fn python_files(page: &str) -> Vec<(&str, &str)> {
    page.split("```").filter_map(|block| block.strip_prefix("python\n# ")?.split_once('\n')).collect()
}

/// Replaces each alphanumeric run in `text` with the result of `word`.
fn map_words(text: &str, word: impl Fn(&str) -> String) -> String {
    let (mut mapped, mut rest) = (String::new(), text);
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
        let length = rest[start..].find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len() - start);
        mapped += &rest[..start];
        mapped += &word(&rest[start..start + length]);
        rest = &rest[start + length..];
    }
    mapped + rest
}

/// Removes what varies between runs: numbers, IDs, sizes, durations and column widths.
fn normalize(line: &str) -> String {
    let is_identity = |word: &str| word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit());
    let has_digit = |word: &str| word.contains(|c: char| c.is_ascii_digit());
    let marked = map_words(line, |word| if has_digit(word) || is_identity(word) { "#".into() } else { word.into() });
    let mut words: Vec<&str> = vec![];
    for word in marked.split_whitespace() {
        let is_number = word != "..." && word.chars().all(|c| "#.,:+~<-".contains(c));
        let is_unit = UNITS.contains(&word.trim_end_matches([',', ';', '.'])) && words.last() == Some(&"#");
        if !(is_unit || is_number && words.last() == Some(&"#")) {
            words.push(if is_number { "#" } else { word });
        }
    }
    words.join(" ")
}

/// Compares output lines. In `expected`, `...` matches any number of lines, or the rest of a line.
fn matches_output(expected: &[String], found: &[String]) -> bool {
    match expected.split_first() {
        None => found.is_empty(),
        Some((line, rest)) if line == "..." => (0..=found.len()).any(|from| matches_output(rest, &found[from..])),
        Some((line, rest)) => found.split_first().is_some_and(|(first, others)| {
            let is_match = match line.strip_suffix("...") {
                Some(begin) => first.starts_with(begin.trim_end()),
                None => first == line,
            };
            is_match && matches_output(rest, others)
        }),
    }
}

/// A demo cluster in its own temporary directory.
struct Demo {
    /// Declared first, so that the demo stops before its directory is removed.
    _process: RunningDemo,
    folder: TempDir,
    /// Each port as the pages write it, and the free port that replaces it.
    ports: Vec<(String, String)>,
    servers: String,
}

impl Demo {
    async fn start(extra_settings: &str) -> Demo {
        let folder = tempfile::tempdir().unwrap();
        let free = free_addresses(10).unwrap();
        let port = |address: &String| address.rsplit(':').next().unwrap().to_string();
        let usual = [8000, 8098, 6380, 8001, 8099, 6381, 8002, 8100, 6382, 8003];
        let ports = usual.iter().map(usize::to_string).zip(free.iter().map(port)).collect();
        fs::create_dir(folder.path().join("try")).unwrap();
        // Some pages use the directories of `make cluster`.
        symlink("try", folder.path().join("config")).unwrap();
        symlink("try", folder.path().join("data")).unwrap();
        let nodes: Vec<&[String]> = free[..9].chunks(3).collect();
        let file = |name: &str, text: String| fs::write(folder.path().join("try").join(name), text).unwrap();
        let listed: String =
            nodes.iter().zip(1..).map(|(node, id)| format!("{{ id = {id}, address = \"{}\" }}, ", node[0])).collect();
        let settings = "coordination = { bootstrap = true }\n";
        file("cluster.toml", format!("name = \"demo\"\nnodes = [{listed}]\n{settings}"));
        for (node, id) in nodes.iter().zip(1..) {
            let [listen, http, resp] = node else { unreachable!() };
            let place =
                format!("cluster = \"cluster.toml\"\nid = {id}\nlisten = \"{listen}\"\ndata_dir = \"node{id}\"\n");
            let listeners = format!("http = {{ listen = \"{http}\" }}\nresp = {{ listen = \"{resp}\" }}\n");
            file(&format!("node{id}.toml"), place + NODE_SETTINGS + extra_settings + &listeners);
        }
        let stdout = folder.path().join("stdout");
        let mut demo = Command::new(env!("CARGO_BIN_EXE_kv-server"));
        demo.args(["demo", "try"]).current_dir(&folder).stdin(Stdio::null()).stdout(File::create(&stdout).unwrap());
        let servers = nodes.iter().map(|node| node[0].as_str()).collect::<Vec<_>>().join(",");
        let demo = Demo { _process: RunningDemo(demo.spawn().unwrap()), folder, ports, servers };
        until_true("the demo is ready", async || fs::read_to_string(&stdout).unwrap().contains("Ctrl-C stops them"))
            .await;
        assert!(fs::read_to_string(&stdout).unwrap().contains(&format!("redis-cli -p {}", port(&nodes[0][2]))));
        let client = Client::connect(demo.servers.split(',')).await.unwrap();
        for id in 1..=3 {
            until("each node has its lease", async || {
                let report = kv_test_support::inspection::cluster(&client, id).await?;
                (report.lease.left_ms > 0).then_some(())
            })
            .await;
        }
        demo
    }

    fn with_ports(&self, text: &str) -> String {
        map_words(text, |word| self.ports.iter().find(|(usual, _)| usual == word).map_or(word, |(_, port)| port).into())
    }

    /// Runs the steps in one shell and returns the output of each.
    fn run(&self, mut bash: Command, steps: &[Step]) -> Vec<String> {
        let mut script = String::from(PRELUDE);
        for (command, expected) in steps {
            let command = self.with_ports(command);
            script += &match expected {
                Some(_) => format!("printf '\\036'\n{command}\n"),
                None => format!("printf '\\036'\nset -e\n{command}\nset +e\n"),
            };
        }
        script += "printf '\\036'\n";
        let programs = Path::new(env!("CARGO_BIN_EXE_kv-cli")).parent().unwrap().display();
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
        let printed = self.folder.path().join("printed");
        bash.args(["-c", &script]).current_dir(&self.folder).env("PATH", path).env("KV_SERVERS", &self.servers);
        bash.env("RUST_LOG", "off").stdin(Stdio::null()).stdout(File::create(&printed).unwrap()).process_group(0);
        let mut bash = bash.spawn().unwrap();
        let group = Pid::from_child(&bash);
        bash.wait().unwrap();
        // Stop any nodes that the page started.
        _ = kill_process_group(group, Signal::KILL);
        let printed = fs::read(printed).unwrap();
        String::from_utf8_lossy(&printed).split(MARK).skip(1).map(String::from).collect()
    }
}

async fn check_page(name: &str) {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    let steps = steps(&page);
    for program in OPTIONAL_PROGRAMS {
        let is_used = steps.iter().any(|(command, _)| command.contains(program));
        if is_used && Command::new(program).arg("--version").output().is_err() {
            return skip(&format!("{program} is not installed"));
        }
    }
    let files = python_files(&page);
    let bash = if files.is_empty() {
        Command::new("bash")
    } else {
        let Some(installed) = libraries::libraries() else { return };
        libraries::command("bash", &installed)
    };
    let demo = Demo::start(if page.contains("signal STOP") { "" } else { SLOW_PEERS }).await;
    for (path, code) in files {
        fs::write(demo.folder.path().join(path), demo.with_ports(code)).unwrap();
    }
    let printed = demo.run(bash, &steps);
    let mut wrong = vec![];
    for (i, (command, expected)) in steps.iter().enumerate() {
        let Some(found) = printed.get(i) else {
            wrong.push(format!("not reached: {command}"));
            break;
        };
        let lines = |text: &mut dyn Iterator<Item = &str>| text.map(normalize).collect::<Vec<_>>();
        let found_lines = lines(&mut found.trim_end().lines());
        let is_last_reached = printed.len() == i + 1;
        let is_right = expected
            .as_ref()
            .is_none_or(|expected| matches_output(&lines(&mut expected.iter().map(String::as_str)), &found_lines));
        if is_last_reached || !is_right {
            wrong.push(format!("$ {command}\n{found}"));
        }
    }
    assert!(wrong.is_empty(), "{name} does not match the actual output:\n{}", wrong.join("\n"));
}

/// Defines one test for each page that has commands.
macro_rules! pages {
    ($($test:ident $page:literal)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(#[tokio::test]
        async fn $test() {
            check_page($page).await;
        })*
    };
}

pages! {
    readme_examples "README.md"
    tutorial_examples "docs/getting-started/tutorial.md"
    backup_examples "docs/operations/backup.md"
    buckets_examples "docs/concepts/buckets.md"
    collections_examples "docs/reference/collections.md"
    consistency_examples "docs/concepts/consistency.md"
    deletes_examples "docs/concepts/deletes.md"
    export_examples "docs/operations/export.md"
    http_examples "docs/reference/http.md"
    json_examples "docs/reference/json-and-bloom.md"
    membership_examples "docs/concepts/membership.md"
    merging_examples "docs/concepts/merging.md"
    point_in_time_examples "docs/operations/point-in-time.md"
    pubsub_examples "docs/reference/pubsub.md"
    redis_examples "docs/reference/redis.md"
    repair_examples "docs/concepts/repair.md"
    scaling_examples "docs/operations/scaling.md"
    search_examples "docs/reference/search.md"
    siblings_examples "docs/concepts/siblings.md"
    security_examples "docs/operations/security.md"
    streams_examples "docs/reference/streams.md"
    transactions_examples "docs/concepts/transactions.md"
    shards_examples "docs/concepts/shards.md"
    notifications_examples "docs/reference/notifications.md"
}

#[test]
fn every_page_with_commands_is_run() {
    for page in files_below("docs").into_iter().filter(|name| name.ends_with(".md")) {
        let has_commands = !steps(&fs::read_to_string(&page).unwrap()).is_empty();
        assert_eq!(
            has_commands,
            PAGES.contains(&page.as_str()),
            "`pages!` must list {page} exactly if it has commands"
        );
    }
}

#[test]
fn output_that_varies_between_runs_is_ignored() {
    assert_eq!(normalize("written, held by node 1, 2"), normalize("written,  held by node 1, 2, 3"));
    assert_eq!(
        normalize("backed up 1 keys, 1.76 KiB in 0.0 s, to x"),
        normalize("backed up 22 keys, 99 B in 12 ms, to x")
    );
    assert_ne!(normalize("node 1 is up"), normalize("node 1 is down"));
    let lines = |text: &str| text.lines().map(normalize).collect::<Vec<_>>();
    assert!(
        matches_output(&lines("a\n...\nb c..."), &lines("a\nx\ny\nb c d"))
            && !matches_output(&lines("a\n..."), &lines("b"))
    );
}
