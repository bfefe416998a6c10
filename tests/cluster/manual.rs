//! The commands of the README and of the pages under `docs/` do what stands below them.
//!
//! A block of `console` has commands and what they print; a block of `sh` only commands, which must succeed; `sh ignore` is for machines
//! of one's own. Each page has a cluster that `kv-server demo try` runs beside it.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use kv::client::Client;
use kv::testing::free_addresses;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

use crate::wait::until;

/// Stands before what each command prints.
const MARK: char = '\u{1e}';
/// Words after a number that depend on its size.
const UNITS: [&str; 9] = ["B", "KiB", "MiB", "GiB", "µs", "ms", "s", "m", "h"];

/// A command, and what it should print; `None` if it only has to succeed.
type Step = (String, Option<Vec<String>>);

/// The steps of a page.
fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = vec![];
    let mut kind = None;
    for line in page.lines() {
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

/// Calls `word` with each run of letters and digits; what is between stays.
fn by_words(text: &str, word: impl Fn(&str) -> String) -> String {
    let (mut made, mut rest) = (String::new(), text);
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
        let length = rest[start..].find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len() - start);
        made += &rest[..start];
        made += &word(&rest[start..start + length]);
        rest = &rest[start + length..];
    }
    made + rest
}

/// What stays of a line from one run to the next: no numbers, identities, sizes, times or widths.
fn stable(line: &str) -> String {
    let is_identity = |word: &str| word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit());
    let has_digit = |word: &str| word.contains(|c: char| c.is_ascii_digit());
    let marked = by_words(line, |word| if has_digit(word) || is_identity(word) { "#".into() } else { word.into() });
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

/// Whether lines are as expected, where `...` stands for any lines, or for the rest of one.
fn are_as(expected: &[String], found: &[String]) -> bool {
    match expected.split_first() {
        None => found.is_empty(),
        Some((line, rest)) if line == "..." => (0..=found.len()).any(|from| are_as(rest, &found[from..])),
        Some((line, rest)) => found.split_first().is_some_and(|(first, others)| {
            let is_it = match line.strip_suffix("...") {
                Some(begin) => first.starts_with(begin.trim_end()),
                None => first == line,
            };
            is_it && are_as(rest, others)
        }),
    }
}

/// The cluster beside a page, in a folder that is its own.
struct Demo {
    folder: TempDir,
    process: Child,
    /// What the pages call the ports, and which they are.
    ports: Vec<(String, String)>,
    servers: String,
}

impl Demo {
    async fn start() -> Demo {
        let folder = tempfile::tempdir().unwrap();
        let free = free_addresses(10).unwrap();
        let port = |address: &String| address.rsplit(':').next().unwrap().to_string();
        let usual = [8000, 8098, 6380, 8001, 8099, 6381, 8002, 8100, 6382, 8003];
        let ports = usual.iter().map(usize::to_string).zip(free.iter().map(port)).collect();
        fs::create_dir(folder.path().join("try")).unwrap();
        let nodes: Vec<&[String]> = free[..9].chunks(3).collect();
        let file = |name: &str, text: String| fs::write(folder.path().join("try").join(name), text).unwrap();
        let listed: String =
            nodes.iter().zip(1..).map(|(node, id)| format!("{{ id = {id}, address = \"{}\" }}, ", node[0])).collect();
        file("cluster.toml", format!("name = \"demo\"\nnodes = [{listed}]\ncoordination = {{ bootstrap = true }}\n"));
        for (node, id) in nodes.iter().zip(1..) {
            let [listen, http, resp] = node else { unreachable!() };
            let place =
                format!("cluster = \"cluster.toml\"\nid = {id}\nlisten = \"{listen}\"\ndata_dir = \"node{id}\"\n");
            let doors = format!("http = {{ listen = \"{http}\" }}\nresp = {{ listen = \"{resp}\" }}\n");
            file(&format!("node{id}.toml"), place + "arbiters = 1\n" + &doors);
        }
        let said = folder.path().join("said");
        let mut demo = Command::new(env!("CARGO_BIN_EXE_kv-server"));
        demo.args(["demo", "try"]).current_dir(&folder).stdin(Stdio::null()).stdout(File::create(&said).unwrap());
        let servers = nodes.iter().map(|node| node[0].as_str()).collect::<Vec<_>>().join(",");
        let demo = Demo { process: demo.spawn().unwrap(), folder, ports, servers };
        until("the demo says that its nodes are ready", async || {
            fs::read_to_string(&said).unwrap().contains("Ctrl-C stops them").then_some(())
        })
        .await;
        let client = Client::connect(demo.servers.split(',')).await.unwrap();
        for id in 1..=3 {
            until("each node has its lease", async || {
                let report = crate::inspection::cluster(&client, id).await?;
                (report.lease.left_ms > 0).then_some(())
            })
            .await;
        }
        demo
    }

    fn with_ports(&self, text: &str) -> String {
        by_words(text, |word| self.ports.iter().find(|(usual, _)| usual == word).map_or(word, |(_, port)| port).into())
    }

    /// What each of the commands prints.
    fn run(&self, steps: &[Step]) -> Vec<String> {
        let mut script = String::from("exec 2>&1\n");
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
        let mut bash = Command::new("bash");
        bash.args(["-c", &script]).current_dir(&self.folder).env("PATH", path).env("KV_SERVERS", &self.servers);
        bash.env("RUST_LOG", "off").stdin(Stdio::null()).stdout(File::create(&printed).unwrap()).process_group(0);
        let mut bash = bash.spawn().unwrap();
        let group = Pid::from_child(&bash);
        bash.wait().unwrap();
        // Nodes that the page has started; there may be none.
        _ = kill_process_group(group, Signal::KILL);
        let printed = fs::read(printed).unwrap();
        String::from_utf8_lossy(&printed).split(MARK).skip(1).map(String::from).collect()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
        self.process.wait().unwrap();
    }
}

async fn holds(name: &str) {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    let steps = steps(&page);
    let printed = Demo::start().await.run(&steps);
    let mut wrong = vec![];
    for (i, (command, expected)) in steps.iter().enumerate() {
        let Some(found) = printed.get(i) else {
            wrong.push(format!("not reached: {command}"));
            break;
        };
        let lines = |text: &mut dyn Iterator<Item = &str>| text.map(stable).collect::<Vec<_>>();
        let found_lines = lines(&mut found.trim_end().lines());
        let is_last_reached = printed.len() == i + 1;
        let is_right = expected
            .as_ref()
            .is_none_or(|expected| are_as(&lines(&mut expected.iter().map(String::as_str)), &found_lines));
        if is_last_reached || !is_right {
            wrong.push(format!("$ {command}\n{found}"));
        }
    }
    assert!(wrong.is_empty(), "{name} says something else than:\n{}", wrong.join("\n"));
}

/// Each page with commands, as a test of its own.
macro_rules! pages {
    ($($test:ident $page:literal)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(#[tokio::test]
        async fn $test() {
            holds($page).await;
        })*
    };
}

pages! {
    the_first_screen_holds "README.md"
    backups_hold "docs/backup.md"
    consistency_holds "docs/consistency.md"
    deletes_hold "docs/deletes.md"
    exports_hold "docs/export.md"
    http_holds "docs/http.md"
    membership_holds "docs/membership.md"
    redis_holds "docs/redis.md"
    repair_holds "docs/repair.md"
    scaling_holds "docs/scaling.md"
    siblings_hold "docs/siblings.md"
    users_hold "docs/security.md"
}

#[test]
fn every_page_is_linked_and_every_command_is_run() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let readme = fs::read_to_string(root.join("README.md")).unwrap();
    let mut pages = vec![("README.md".to_string(), readme.clone())];
    for entry in fs::read_dir(root.join("docs")).unwrap() {
        let name = format!("docs/{}", entry.unwrap().file_name().display());
        assert!(readme.contains(&format!("({name})")), "the README leads nobody to {name}");
        pages.push((name.clone(), fs::read_to_string(root.join(&name)).unwrap()));
    }
    for (name, text) in pages {
        assert!(steps(&text).is_empty() || PAGES.contains(&name.as_str()), "nobody runs the commands of {name}");
        let folder = root.join(&name).parent().unwrap().to_path_buf();
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let is_there = link.contains("://") || folder.join(link.split('#').next().unwrap()).exists();
            assert!(is_there, "{name} links {link}, which is not there");
        }
    }
}

#[test]
fn what_changes_from_run_to_run_is_not_compared() {
    assert_eq!(stable("written, held by node 1, 2"), stable("written,  held by node 1, 2, 3"));
    assert_eq!(stable("backed up 1 keys, 1.76 KiB in 0.0 s, to x"), stable("backed up 22 keys, 99 B in 12 ms, to x"));
    assert_ne!(stable("node 1 is up"), stable("node 1 is down"));
    let lines = |text: &str| text.lines().map(stable).collect::<Vec<_>>();
    assert!(are_as(&lines("a\n...\nb c..."), &lines("a\nx\ny\nb c d")) && !are_as(&lines("a\n..."), &lines("b")));
}
