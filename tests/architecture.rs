//! Enforces the import rules that the manifests of the crates cannot express. The rules also apply to tests in `src`.

mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use paths::{module_of, named};

/// Paths that the files of a directory may not use, although their crate could.
struct Rule {
    directory: &'static str,
    forbidden: &'static [&'static str],
    reason: &'static str,
}

const RULES: [Rule; 9] = [
    Rule {
        directory: "src/node/actors",
        forbidden: &["crate::admin", "crate::backup", "crate::repair", "crate::NodeHandle"],
        reason: "the request path does not depend on background work",
    },
    Rule {
        directory: "src/node/repair",
        forbidden: &["crate::admin", "crate::backup", "crate::actors::coordinator", "crate::NodeHandle"],
        reason: "repair reaches data only through the Replicas and the store",
    },
    Rule {
        directory: "src/node/backup",
        forbidden: &["crate::admin", "crate::repair", "crate::peers", "crate::NodeHandle"],
        reason: "a node only reads its own snapshots for a backup",
    },
    Rule {
        directory: "src/transactions/state",
        forbidden: &[
            "kv_node",
            "kv_storage",
            "openraft",
            "tokio",
            "std::fs",
            "std::time::Instant",
            "std::time::SystemTime",
        ],
        reason: "the state machine has no runtime, clock, random source or I/O",
    },
    Rule {
        directory: "src/core",
        forbidden: &[
            "std::env",
            "std::fs",
            "std::io",
            "std::net",
            "std::os",
            "std::process",
            "std::thread",
            "std::time::Instant",
            "std::time::SystemTime",
        ],
        reason: "core has no runtime, clock, random source or I/O",
    },
    Rule { directory: "src/storage", forbidden: &["kv_core::version"], reason: "storage sees bytes, not versions" },
    Rule {
        directory: "src/frontends/redis/semantics",
        forbidden: &["kv_node", "kv_transactions", "crate::execution"],
        reason: "commands are pure functions, which both data paths share",
    },
    Rule {
        directory: "src/frontends/redis/execution/ordinary",
        forbidden: &["kv_transactions", "crate::execution::transactional", "crate::store::group"],
        reason: "the two data paths do not know each other",
    },
    Rule {
        directory: "src/frontends/redis/execution/transactional",
        forbidden: &["crate::execution::ordinary"],
        reason: "the two data paths do not know each other",
    },
];

impl Rule {
    fn forbids(&self, path: &str) -> bool {
        // Importing a parent module would give access to the forbidden path.
        let path = format!("{}::", path.trim_end_matches("::*"));
        let mut forbidden = self.forbidden.iter().map(|forbidden| format!("{forbidden}::"));
        forbidden.any(|forbidden| path.starts_with(&forbidden) || forbidden.starts_with(&path))
    }
}

/// Returns the rule violations in one file.
fn check(file: &str, source: &str) -> Vec<String> {
    let Some(rule) = RULES.iter().find(|rule| Path::new(file).starts_with(rule.directory)) else { return vec![] };
    let forbidden = named(&module_of(file), source).into_iter().filter(|named| rule.forbids(&named.path));
    forbidden.map(|named| format!("{file}:{}: {} is not allowed: {}", named.line, named.path, rule.reason)).collect()
}

fn sources(folder: &Path, found: &mut Vec<String>) {
    let entries = std::fs::read_dir(folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    for path in entries.map(|entry| entry.expect("a readable folder").path()) {
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path.display().to_string());
        }
    }
}

#[test]
fn no_file_uses_a_forbidden_path() {
    let mut files = vec![];
    RULES.iter().for_each(|rule| sources(Path::new(rule.directory), &mut files));
    assert!(files.len() > 50, "only {} files were found", files.len());
    let violations: Vec<_> =
        files.iter().flat_map(|file| check(file, &std::fs::read_to_string(file).unwrap())).collect();
    assert!(violations.is_empty(), "{} broken rules\n{}", violations.len(), violations.join("\n"));
}

/// The modules of the Redis front end. Each may import only those before it.
const RESP_LAYERS: &str = "pacer error arguments semantics store collections session commands table execution browse connection listener fuzz";

/// Each file of a crate with the files that it imports, as module paths.
fn imports_of(directory: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut files = vec![];
    sources(Path::new(directory), &mut files);
    let modules: BTreeSet<_> = files.iter().map(|file| module_of(file)).collect();
    let file_of = |path: &str| modules.iter().rfind(|module| format!("{path}::").starts_with(&format!("{module}::")));
    let imports = |file: &String| {
        let module = module_of(file);
        let source = std::fs::read_to_string(file).unwrap();
        let paths = named(&module, &source).into_iter().map(|named| named.path);
        // A path that is still relative names a child module, another crate or a local item.
        let paths = paths.map(|path| if path.starts_with("crate::") { path } else { format!("{module}::{path}") });
        let imported = paths.filter_map(|path| file_of(&path).cloned()).filter(|other| *other != module).collect();
        (module, imported)
    };
    files.iter().map(imports).collect()
}

#[test]
fn the_redis_layers_import_in_one_direction() {
    let layer = |module: &str| {
        let name = module.split("::").nth(1).expect("a module below the crate's root");
        RESP_LAYERS.split(' ').position(|layer| layer == name).unwrap_or_else(|| panic!("add {name} to RESP_LAYERS"))
    };
    for (module, imports) in imports_of("src/frontends/redis").into_iter().filter(|(module, _)| module != "crate") {
        for import in imports {
            assert!(layer(&import) <= layer(&module), "{module} imports {import}, which is a higher layer");
        }
    }
}

#[test]
fn the_files_of_these_crates_have_no_import_cycle() {
    assert!(imports_of("src/frontends/redis")["crate::listener"].contains("crate::session"), "imports were not found");
    for directory in [
        "src/standalone",
        "src/tools/admin",
        "src/tools/backup",
        "src/tools/cli",
        "src/tools/import",
        "src/frontends/redis",
        "src/tools/cli_runtime",
    ] {
        let mut remaining = imports_of(directory);
        while !remaining.is_empty() {
            let modules: BTreeSet<_> = remaining.keys().cloned().collect();
            remaining.retain(|_, imports| !imports.is_disjoint(&modules));
            assert!(remaining.len() < modules.len(), "{directory}: in a cycle, or importing one: {modules:#?}");
        }
    }
}

#[test]
fn few_redis_files_ask_for_the_kind_of_bucket() {
    let mut files = vec![];
    sources(Path::new("src/frontends/redis"), &mut files);
    files.retain(|file| std::fs::read_to_string(file).unwrap().contains("is_transactional"));
    assert!((1..=10).contains(&files.len()), "leave the choice to `DataPath`: {files:#?}");
}

#[test]
fn a_violation_is_reported_with_file_and_line() {
    assert_eq!(
        check("src/core/ring/mod.rs", "//! Text.\n\nuse std::fs::File;\n"),
        ["src/core/ring/mod.rs:3: std::fs::File is not allowed: core has no runtime, clock, random source or I/O"]
    );
    let broken = [
        ("src/core/key.rs", "use std::{fmt, time::{Duration, Instant}};"),
        ("src/core/key.rs", "use std::time; fn now() -> u64 { time::Instant::now().into() }"),
        ("src/core/key.rs", "use std::time::*;"),
        ("src/core/key.rs", "fn now() -> u64 { std::time::SystemTime::now().into() }"),
        ("src/storage/lib.rs", "use kv_core::version::Object;"),
        ("src/frontends/redis/semantics/sets.rs", "use kv_node::NodeHandle;"),
        ("src/frontends/redis/semantics/sets.rs", "use kv_transactions::state::Transaction;"),
        ("src/frontends/redis/execution/ordinary/runner.rs", "use super::super::transactional::forward;"),
        ("src/frontends/redis/execution/transactional/exec.rs", "use crate::execution::ordinary::runner::run;"),
    ];
    for (file, source) in broken {
        assert_eq!(check(file, source).len(), 1, "{file}: {source}");
    }
}

#[test]
fn what_is_allowed_passes() {
    let fine = [
        ("src/core/version/mint.rs", "use super::Actor; use crate::mutant; use std::time::Duration;"),
        ("src/core/key.rs", "// use std::net\n/* std::fs */ const A: &str = \"std::io\"; const B: char = '\"';"),
        ("src/core/key.rs", "fn f<'a>(a: &'a str) { let _ = (r#\"std::env::x\"#, '\\'', rank::of(a)); }"),
        ("src/storage/lib.rs", "use kv_core::key::Key;"),
        ("src/frontends/redis/listener.rs", "use kv_node::NodeHandle;"),
    ];
    for (file, source) in fine {
        assert_eq!(check(file, source), Vec::<String>::new(), "{file}: {source}");
    }
}
