//! `kv-cli import` with `--check`, `--bucket` and several files, and from servers in unusual states.

use std::fs;
use std::process::Stdio;

use ::redis::{Value, cmd};
use kv_test_support::cli::{assert_reports, cli};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{named_by, run};
use kv_test_support::wait::until_true;

use crate::cluster::from_redis::{connect, query};
use crate::cluster::rdb::{kv, start_source};

#[tokio::test]
async fn an_import_succeeds_after_a_clean_check() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let mut redis = connect(&source.url(), 0);
    let script = "for i = 1, 5000 do redis.call('SADD', i % 10, 1e9 + i) redis.call('ZADD', 'z' .. i % 50, i, i) end";
    cmd("EVAL").arg(script).arg(0).exec(&mut redis).unwrap();
    query(&mut redis, "CLIENT UNPAUSE");
    query(&mut redis, "FUNCTION DUMP");
    let check = || run(&mut nodes.cli(&["import", &source.url(), "--check"]));
    let resolve = |problem: &str| {
        let (code, report, _) = check();
        assert!(code == 2 && report.contains(problem), "{report}");
        cli(&nodes, report.lines().find_map(|line| line.strip_prefix("  kv-cli ")).unwrap());
        assert_eq!(check().0, 0);
    };
    resolve("scripts or transactions");
    cli(&nodes, "bucket set default max_bytes=100000 eviction=lru");
    cmd("SET").arg("other").arg("x".repeat(90_000)).exec(&mut kv(&nodes, 0)).unwrap();
    resolve("its max_bytes");
    cli(&nodes, &format!("import {}", source.url()));
    assert_eq!(query(&mut kv(&nodes, 0), "DBSIZE"), Value::Int(61));
    assert_eq!(check().0, 0, "replaced keys count once");
}

#[tokio::test]
async fn several_files_are_one_source_and_a_database_can_change_its_bucket() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let mut redis = connect(&source.url(), 0);
    for name in ["a", "b"] {
        for line in ["FLUSHALL", "SELECT 0", &format!("SET {name} 0"), "SELECT 2", &format!("SET {name} 2"), "SAVE"] {
            query(&mut redis, line);
        }
        fs::rename(nodes.cluster.path("dump.rdb"), nodes.cluster.path(name)).unwrap();
    }
    assert_reports(&nodes, "import a b --bucket carts", false, "--database");
    assert_reports(&nodes, &format!("import {} --bucket carts", source.url()), false, "--database");
    cli(&nodes, "import a b --database 2 --bucket carts");
    assert_eq!(cli(&nodes, "read b --bucket carts"), "2\n");
    assert_eq!(cli(&nodes, "keys") + &cli(&nodes, "keys --bucket db2"), "");
    assert_reports(&nodes, "import a --database 2 --bucket carts --verify", false, "b in bucket carts: it is only in");
    cli(&nodes, "import a");
    assert_reports(&nodes, "import a b --verify", false, "b in database 2: it is missing");
    cli(&nodes, "import b");
    assert_reports(&nodes, "export -o a", false, "--format");
    cli(&nodes, "import a b --verify");
    cli(&nodes, "export -o dump.rdb");
    query(&mut redis, "DEBUG RELOAD NOSAVE");
    assert_eq!(query(&mut redis, "EXISTS a b"), Value::Int(2));
}

#[tokio::test]
async fn an_import_replaces_a_dropped_connection() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let mut redis = connect(&source.url(), 3);
    query(&mut redis, "DEBUG POPULATE 4000");
    let mut import = nodes.cli(&["import", &source.url()]).stdout(Stdio::null()).spawn().unwrap();
    let mut commands = || cmd("INFO").arg("commandstats").query::<String>(&mut redis).unwrap();
    until_true("the scan starts", async || commands().contains("cmdstat_scan")).await;
    query(&mut redis, "CLIENT KILL TYPE normal");
    assert!(import.wait().unwrap().success());
    assert_eq!(query(&mut kv(&nodes, 3), "DBSIZE"), Value::Int(4000));
}

#[tokio::test]
async fn a_released_stream_entry_can_be_claimed_at_once() {
    let Some(program) = named_by("KV_REDIS_8") else { return };
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, &program, 12).await else { return };
    let mut redis = connect(&source.url(), 0);
    let writes = "XADD s 1 f v; XADD s 2 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; \
                  XNACK s g FAIL IDS 1 1-0; SAVE";
    for line in writes.split("; ") {
        query(&mut redis, line);
    }
    cli(&nodes, &format!("import {}", source.url()));
    cli(&nodes, "import dump.rdb --verify");
    let claim = "XAUTOCLAIM s g d 600000 0 JUSTID";
    assert_eq!(query(&mut kv(&nodes, 0), claim), query(&mut redis, claim));
}
