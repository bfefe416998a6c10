//! Indexes and search, together with the other features.

use kv_test_support::cli::{assert_reports, cli};
use kv_test_support::libraries::{command, libraries};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::Release;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::search::{KINDS, Query, Workload};
use kv_test_support::wait::until_true;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const WORKLOAD: Workload = Workload("k");
const CREATE: &str = "FT.CREATE i PREFIX 1 d: STOPWORDS 1 x SCHEMA t TAG n NUMERIC SORTABLE x AS text TEXT WEIGHT 2 \
                      v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";

async fn create(redis: &mut Redis, command: &str) {
    assert_eq!(redis.ask(command).await, "OK");
}

async fn fill(redis: &mut Redis, count: usize) {
    redis.pipeline(&Vec::from_iter((0..count).map(|n| format!("HSET d:{n} t {} n {n}", n % 3)))).await;
}

async fn until_built(nodes: &Nodes) {
    until_true("the index is built", async || cli(nodes, "status").contains("ready")).await;
}

#[tokio::test]
async fn random_queries_in_transactions_equal_a_scan() {
    let nodes = Nodes::start_single_transactional().await;
    let redis = &mut nodes.connect(1).await;
    let rng = &mut StdRng::seed_from_u64(1);
    let mut during_builds = 0;
    create(redis, &WORKLOAD.create("HASH")).await;
    for round in 0..400 {
        match round {
            // These keys make a build take many rounds.
            100 => {
                redis.expect("EVAL \"for i = 1, 9000 do redis.call('hset', 'k:in-' .. i, 'n', '') end\" 0", "nil").await
            }
            101..200 if round % 20 == 1 => redis.expect("FT.DROPINDEX HASH", "OK").await,
            200 | 250 => redis.expect("FLUSHDB; FT._LIST", "[]").await,
            300 => _ = cli(&nodes, "bucket set default max_bytes=6000 eviction=lru"),
            _ => {}
        }
        let queries = Vec::from_iter((0..6).map(|_| Query::random(rng)));
        let mut commands = Vec::from_iter((0..8).map(|_| WORKLOAD.write(rng)));
        commands.insert(rng.random_range(0..8), "MULTI".into());
        commands.extend(KINDS.map(|kind| WORKLOAD.create(kind)));
        commands.extend(queries.iter().map(|query| query.command.clone()));
        commands.extend(WORKLOAD.reads());
        commands.extend(["FT.INFO HASH".into(), "EXEC".into()]);
        let Some(Reply::Array(mut replies)) = redis.pipeline(&commands).await.pop() else { panic!("round {round}") };
        during_builds += usize::from(replies.pop().unwrap().to_string().contains("\"indexing\", 1"));
        let documents = WORKLOAD.documents(&replies.split_off(replies.len() - WORKLOAD.reads().len())).unwrap();
        for (query, reply) in queries.iter().rev().zip(replies.iter().rev()) {
            query.check(reply, &documents).unwrap();
        }
    }
    assert!(during_builds >= 5 && !redis.ask("INFO stats").await.contains("evicted_keys:0"), "{during_builds}");
}

#[tokio::test]
async fn random_queries_of_several_shards_equal_a_scan_after_a_failover() {
    let mut nodes = Nodes::start_sharded(3, 3, "").await;
    let redis = &mut nodes.connect(1).await;
    let rng = &mut StdRng::seed_from_u64(2);
    for kind in KINDS {
        create(redis, &WORKLOAD.create(kind)).await;
    }
    for round in 0..80 {
        if round == 40 {
            nodes.cluster.stop(2).await;
        }
        let writes = (0..12).map(|_| WORKLOAD.write(rng)).filter(|write| !write.contains("EXPIRE"));
        redis.pipeline(&Vec::from_iter(writes)).await;
        let documents = WORKLOAD.documents(&redis.pipeline(&WORKLOAD.reads()).await).unwrap();
        for query in (0..6).map(|_| Query::random(rng)) {
            query.check(&redis.pipeline(&[&query.command]).await[0], &documents).unwrap();
        }
    }
}

#[tokio::test]
async fn definitions_aliases_and_cursors_work_with_and_without_shards() {
    for nodes in [Nodes::start_single_transactional().await, Nodes::start_sharded(3, 3, "").await] {
        let redis = &mut nodes.connect(1).await;
        fill(redis, 1000).await;
        create(redis, CREATE).await;
        redis.expect(CREATE, "-Index already exists").await;
        redis.expect("FT.CREATE j TEMPORARY 9 SCHEMA t TAG", "-ERR the index option `TEMPORARY`").await;
        redis
            .expect(
                "FT.ALIASADD a i; FT.SEARCH a @t:{1} SORTBY n DESC LIMIT 1 1 RETURN 3 n AS m",
                "[333, d:994, [m, 994]]",
            )
            .await;
        redis.expect("FT.CREATE j SCHEMA t TAG; FT.ALIASADD a j", "-Alias already exists").await;
        redis.expect("FT.ALIASUPDATE a j; FT.DROPINDEX a; FT.SEARCH a *", "-a: no such index").await;
        let aggregate = "FT.AGGREGATE i * GROUPBY 1 @t REDUCE MAX 1 @n AS m WITHCURSOR COUNT 2";
        let first = redis.last_reply(aggregate).await;
        let cursor = first.strip_prefix("[[3, [t, 0, m, 999], [t, 1, m, 997]], ").expect(&first).trim_end_matches(']');
        redis.expect(&format!("FT.CURSOR READ i {cursor}"), "[[3, [t, 2, m, 998]], 0]").await;
        redis.expect(&format!("FT.CURSOR READ i {cursor}"), "-Cursor not found").await;
        // node-redis 4 reads this reply by position.
        let Reply::Array(info) = redis.pipeline(&["FT.INFO i"]).await.remove(0) else { panic!("it is no array") };
        assert_eq!(format!("{} {}", info[40], info[48]), r#""indexing" "stopwords_list""#);
        redis.expect("FT.CREATE j ON JSON SCHEMA $[*] AS n NUMERIC; JSON.SET doc $ [9,1]", "OK").await;
        redis.expect("FT.AGGREGATE j * LOAD 3 n AS all FILTER @n>5 DIALECT 3", "[1, [all, [9,1], n, 9]]").await;
        redis.expect("FT.CREATE array ON JSON SCHEMA $ AS n NUMERIC; JSON.SET nested $ [null,[10,2]]", "OK").await;
        redis.expect("FT.AGGREGATE array * GROUPBY 0 REDUCE SUM 1 @n AS sum", "[1, [sum, 19]]").await;
        redis.expect("FT.DROPINDEX array DD; FT.DROPINDEX j DD", "OK").await;
        redis.expect("HSET d:invalid n x; SET d:string 1; HSET other t 1; FT.DROPINDEX i DD; DBSIZE", "3").await;
        redis.expect("FT.INFO i", "-Unknown index name").await;
        redis.expect(&format!("FLUSHDB; {CREATE}"), "OK").await;
        assert_reports(&nodes, "bucket set default transactions=false", false, "an index counts too");
        redis.expect(&format!("SELECT 1; {CREATE}"), "-ERR an index needs one order").await;
    }
}

#[tokio::test]
async fn a_drop_through_a_moving_alias_removes_the_index_of_the_deleted_documents() {
    let nodes = Nodes::start_sharded(3, 3, "").await;
    let redis = &mut nodes.connect(1).await;
    let other = &mut nodes.connect(2).await;
    for round in 0..30 {
        redis.expect("FLUSHDB; HSET old:1 t 1; HSET new:1 t 1", "1").await;
        create(redis, "FT.CREATE old PREFIX 1 old: SCHEMA t TAG").await;
        redis.expect("FT.CREATE new PREFIX 1 new: SCHEMA t TAG; FT.ALIASADD live old", "OK").await;
        let move_alias = async {
            for _ in 0..round % 6 {
                other.expect("INCR delay; PING", "PONG").await;
            }
            other.expect("FT.ALIASUPDATE live new", "OK").await;
        };
        let (reply, ()) = tokio::join!(redis.last_reply("FT.DROPINDEX live DD"), move_alias);
        let indexes = redis.last_reply("FT._LIST").await;
        match reply.as_str() {
            "OK" => redis.expect("KEYS *:1", &indexes.replace(']', ":1]")).await,
            _ => assert!(reply.contains("not dropped") && indexes == "[old, new]", "{reply}: {indexes}"),
        }
    }
}

#[tokio::test]
async fn documents_and_transactions_beyond_the_size_of_entries_are_found() {
    let nodes = Nodes::start_single_transactional().await;
    let redis = &mut nodes.connect(1).await;
    let bytes = || nodes.cluster.cli("status").unwrap()["transactional_buckets"][0]["bytes"].clone();
    create(redis, CREATE).await;
    let text = String::from_iter((0..30_000).map(|number| format!("w{number},")));
    redis.expect(&format!("HSET d:long x {text}; HSET d:1 t old; FT.SEARCH i w29999 NOCONTENT"), "[1, d:long]").await;
    let large = "EVAL \"for i = 1, 9 do redis.call('set', i, string.rep('x', 1e6)) end\" 0";
    let searches = "FT.SEARCH i @t:{old} NOCONTENT; FT.SEARCH i @t:{new} NOCONTENT";
    redis.expect(&format!("MULTI; {large}; HSET d:1 t new; {searches}; EXEC"), "[nil, 0, [0], [1, d:1]]").await;
    redis.expect(&format!("MULTI; {searches}; EXEC"), "[[0], [1, d:1]]").await;
    // Both queries must read the key that has no entries.
    let hybrid = "HSET d:long v aaaa; FT.HYBRID i SEARCH w1 VSIM @v aaaa COMBINE RRF 2 CONSTANT 0";
    assert!(redis.last_reply(hybrid).await.contains("[[__key, d:long, __score, 2]]"));
    redis.expect("HSET d:long x short; FT.SEARCH i w29999|short NOCONTENT", "[1, d:long]").await;
    redis.expect(&format!("MULTI; {large}; DEL d:1 d:long; EXEC; DEL 1 2 3 4 5 6 7 8 9; FT.SEARCH i *"), "[0]").await;
    until_true("no entry is left", async || bytes() == 0).await;
}

#[tokio::test]
async fn results_and_counts_respect_permissions() {
    let nodes = Nodes::start_single_transactional().await;
    let redis = &mut nodes.connect(1).await;
    create(redis, CREATE).await;
    fill(redis, 30).await;
    redis.expect("HSET d:2 v aaaa; HSET d:11 v baaa; FT.CREATE hidden PREFIX 1 e: SCHEMA t TAG", "OK").await;
    let secret = nodes.cluster.cli("user add app").unwrap()["secret"].as_str().unwrap().to_owned();
    cli(&nodes, "user grant app read,write --bucket default --prefix d:1");
    redis.expect(&format!("AUTH app {secret}; FT._LIST"), "[i]").await;
    redis.expect("FT.SEARCH i * LIMIT 0 0", "[11]").await;
    redis.expect("FT.SEARCH i @t:{2} NOCONTENT", "[3, d:11, d:14, d:17]").await;
    redis.expect("FT.SEARCH i \"*=>[KNN 1 @v $v]\" PARAMS 2 v aaaa NOCONTENT", "[1, d:11]").await;
    redis.expect("FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0 AS c", "[1, [c, 11]]").await;
    assert!(redis.last_reply("FT.INFO i").await.contains("num_docs, 11"));
    redis.expect("FT.SEARCH i * INKEYS 2 d:2 d:11 NOCONTENT", "[1, d:11]").await;
    assert!(!redis.last_reply("FT.HYBRID i SEARCH * VSIM @v aaaa LIMIT 0 30").await.contains("d:2"));
    for denied in [
        "FT.TAGVALS hidden t",
        "FT.ALTER i SCHEMA ADD u TAG",
        "FT.INFO hidden",
        "FT.DROPINDEX i DD",
        "FT.ALIASADD a i",
        "FT.CREATE all SCHEMA t TAG",
    ] {
        redis.expect(denied, "-NOPERM").await;
    }
    redis.expect("FT.CREATE own PREFIX 1 d:1 SCHEMA t TAG; FT.SEARCH own * LIMIT 0 0", "[11]").await;
}

#[tokio::test]
async fn backups_and_imports_carry_the_definitions() {
    let source = Nodes::start_single_transactional().await;
    let redis = &mut source.connect(1).await;
    create(redis, CREATE).await;
    fill(redis, 30).await;
    let info = redis.last_reply("FT.ALIASADD a i; FT.INFO a").await;
    cli(&source, "backup saved");
    let import = format!("import redis://{}", source.address(1));
    let restore = format!("restore {}", source.cluster.path("saved").display());
    for command in [&import, &restore, &format!("{restore} --bucket default")] {
        let target = Nodes::start_single_transactional().await;
        let redis = &mut target.connect(1).await;
        cli(&target, command);
        until_built(&target).await;
        redis.expect("FT.INFO a", &info).await;
        cli(&target, &format!("{import} --verify"));
        redis.expect("FT.DROPINDEX i", "OK").await;
        assert_reports(&target, &format!("{import} --verify"), false, "index i differs or is missing");
    }
    let ordinary = Nodes::start(1).await;
    assert_reports(&ordinary, &import, false, "an index needs a transactional bucket");
    let file = std::fs::canonicalize("tests/redis/fixtures/stack-7.4.rdb").unwrap();
    assert_reports(&ordinary, &format!("import {}", file.display()), true, "index docs is left out");
}

#[tokio::test]
async fn an_import_finds_the_index_of_an_empty_database() {
    let source = Nodes::start(1).await;
    let target = Nodes::start(1).await;
    for nodes in [&source, &target] {
        nodes.set_bucket("db2", "transactions", "true").await;
    }
    let redis = &mut source.connect(1).await;
    redis.expect("SET a 1; SELECT 2", "OK").await;
    create(redis, CREATE).await;
    cli(&target, &format!("import redis://{}", source.address(1)));
    target.connect(1).await.expect("SELECT 2; FT._LIST", "[i]").await;
}

#[tokio::test]
async fn an_index_is_shared_with_the_previous_release_and_survives_the_upgrade() {
    let Some(old_server) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::start_mixed(&[3], &old_server).await;
    nodes.set_bucket("default", "transactions", "true").await;
    let redis = &mut nodes.connect(1).await;
    redis.expect("HSET d:1 t a", "1").await;
    create(redis, CREATE).await;
    redis.expect("HSET d:3 t a v baaa; HDEL d:3 t", "1").await;
    nodes.connect(3).await.expect("HSET d:2 t b; FT.SEARCH i @t:{a}", "[1, d:1, [t, a]]").await;
    for node in [1, 3] {
        let groups = "FT.AGGREGATE i @t:{a|b} GROUPBY 1 @t REDUCE COUNT 0 AS c";
        nodes.connect(node).await.expect(groups, "[2, [t, a, c, 1], [t, b, c, 1]]").await;
    }
    nodes.cluster.stop(3).await;
    nodes.run_all().await;
    nodes.connect(3).await.expect("FT.SEARCH i @t:{b}", "[1, d:2, [t, b]]").await;
    let replace = "HSET d:3 v caaa; FT.SEARCH i \"*=>[KNN 1 @v $v]\" PARAMS 2 v aaaa NOCONTENT";
    nodes.connect(3).await.expect(replace, "[1, d:3]").await;
}

#[tokio::test]
async fn the_langgraph_example_of_the_manual_works() {
    let Some(libraries) = libraries() else { return };
    let nodes = Nodes::start_single_transactional().await;
    let (_, rest) = include_str!("../../docs/reference/search.md").split_once("```python").unwrap();
    let (before, after) = rest.split_once("```").unwrap().0.split_once("127.0.0.1:6380/6").unwrap();
    let mut python = command("python3", &libraries);
    python.env("PYTHONPATH", libraries.join("langgraph")).env("LANGSMITH_TRACING", "false");
    let output = python.args(["-c", &[before, nodes.address(1), after].concat()]).output().unwrap();
    let expected = "{'visits': 1}\n{'visits': 2}\n{'likes': 'tea'} 1\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn a_range_passes_the_entries_of_earlier_values_once() {
    let nodes = Nodes::start_single_transactional().await;
    let redis = &mut nodes.connect(1).await;
    create(redis, "FT.CREATE i ON JSON SCHEMA $[*] AS n NUMERIC").await;
    let script = "local all = {} for i = 1, 5000 do all[i] = ARGV[1] * 5000 + i end \
                  return redis.call('json.set', 'doc', '$', cjson.encode(all))";
    let before = nodes.cpu_ticks(1);
    for round in (0..16).chain(0..17) {
        redis.expect(&format!("EVAL \"{script}\" 0 {round}"), "OK").await;
    }
    let written = nodes.cpu_ticks(1);
    redis.expect("FT.SEARCH i @n>0 NOCONTENT", "[1, doc]").await;
    assert!(nodes.cpu_ticks(1) - written < written - before);
}

#[tokio::test]
async fn alterations_filters_and_hybrid_queries_work_with_and_without_shards() {
    for nodes in [Nodes::start_single_transactional().await, Nodes::start_sharded(3, 3, "").await] {
        let redis = &mut nodes.connect(1).await;
        fill(redis, 30).await;
        create(redis, "FT.CREATE i FILTER @n>=3&&@t!='1' SCHEMA n NUMERIC").await;
        redis
            .expect("HSET d:5 x red v a; HSET d:6 x red,red v z; HSET d:7 x red v a; FT.SEARCH i * LIMIT 0 0", "[18]")
            .await;
        redis.expect("FT.ALTER i SCHEMA ADD n TAG", "-ERR Duplicate field").await;
        redis.expect("FT.ALTER missing SCHEMA ADD t TAG", "-Unknown index name. Index not found").await;
        redis
            .expect("FT.ALTER i SCHEMA ADD t TAG x TEXT v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2", "OK")
            .await;
        redis.expect("FT.TAGVALS i t", "[0, 2]").await;
        redis.expect("FT.SEARCH i \"@t:{0} red\" RETURN 1 x HIGHLIGHT", "[1, d:6, [x, <b>red</b>,<b>red</b>]]").await;
        let hybrid = "FT.HYBRID i SEARCH red SCORER DISMAX VSIM @v $v COMBINE LINEAR 4 ALPHA 1 BETA 2 PARAMS 2 v a";
        let fused =
            "[total_results, 2, results, [[__key, d:5, __score, 3], [__key, d:6, __score, 2.00319488818]], warnings";
        let reply = redis.last_reply(hybrid).await;
        assert!(reply.starts_with(fused), "{reply}");
        assert!(redis.last_reply("FT.INFO i").await.contains("filter, @n>=3&&"));

        let schema = "SCHEMA $.ok AS ok TAG SORTABLE $.n AS n NUMERIC";
        redis.expect(&format!("FT.CREATE j ON JSON FILTER @other {schema}"), "-ERR Unknown field `other`").await;
        for (key, value) in [("a", "{ok = false, n = {2, 0}}"), ("b", "{ok = true, n = 2}"), ("c", "{ok = false}")] {
            redis
                .expect(
                    &format!("EVAL \"return redis.call('json.set', KEYS[1], '$', cjson.encode({value}))\" 1 {key}"),
                    "OK",
                )
                .await;
        }
        redis
            .expect(&format!("FT.CREATE j ON JSON FILTER !@ok&&@n>1 {schema}; FT.SEARCH j * NOCONTENT"), "[1, a]")
            .await;
        redis.expect("FT.AGGREGATE j * APPLY case(@ok,1,2) AS c", "[1, [ok, 0, c, 2]]").await;
    }
}

#[tokio::test]
async fn groups_pages_and_cursors_reach_beyond_the_limit_of_the_rows() {
    const DOCUMENTS: usize = 1200;
    for nodes in [Nodes::start_single_transactional().await, Nodes::start_sharded(1, 3, "").await] {
        let redis = &mut nodes.connect(1).await;
        create(redis, CREATE).await;
        let body = "x".repeat(32 << 10);
        for n in (0..DOCUMENTS).step_by(100) {
            redis
                .pipeline(&Vec::from_iter((n..n + 100).map(|n| format!("HSET d:{n} t {} n {n} b {body}", n % 2))))
                .await;
        }
        redis.expect("FT.AGGREGATE i * LOAD *", "-ERR the query needs more than").await;
        redis
            .expect("FT.AGGREGATE i * LOAD * GROUPBY 1 @t REDUCE AVG 1 n AS a", "[2, [t, 0, a, 599], [t, 1, a, 600]]")
            .await;
        let last = format!("[n, 1199, b, {body}]]");
        redis.expect("FT.SEARCH i * SORTBY n LIMIT 1199 9 RETURN 2 n b", &format!("[1200, d:1199, {last}")).await;
        redis.expect("FT.AGGREGATE i * LOAD 2 n b SORTBY 1 @n LIMIT 1199 9", &format!("[1200, {last}")).await;

        let mut numbers = vec![];
        let mut command = "FT.AGGREGATE i * LOAD 2 n b WITHCURSOR COUNT 150".to_owned();
        while !command.ends_with("i 0") {
            let Reply::Array(reply) = redis.pipeline(&[&command]).await.remove(0) else { panic!("{command} fails") };
            let Reply::Array(rows) = &reply[0] else { panic!("a page is an array") };
            for row in &rows[1..] {
                let Reply::Array(fields) = row else { panic!("a row is an array") };
                numbers.push(fields[1].to_string().trim_matches('"').parse::<usize>().unwrap());
            }
            command = format!("FT.CURSOR READ i {}", reply[1]);
        }
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..DOCUMENTS));
    }
}

#[tokio::test]
async fn vectors_are_found_through_splits_a_failover_and_a_drop() {
    const DOCUMENTS: usize = 1500;
    let mut nodes = Nodes::start_sharded(3, 3, "").await;
    let redis = &mut nodes.connect(1).await;
    let rng = &mut StdRng::seed_from_u64(3);
    create(redis, "FT.CREATE i SCHEMA v VECTOR HNSW 8 TYPE UINT8 DIM 12 DISTANCE_METRIC L2 PARTITION_SIZE 16").await;
    let mut random_vector = || String::from_iter((0..12).map(|_| rng.random_range('a'..='z')));
    let mut vectors = vec![String::new(); DOCUMENTS];
    for step in [1, 2] {
        let numbers = (0..DOCUMENTS).step_by(step);
        numbers.clone().for_each(|n| vectors[n] = random_vector());
        redis.pipeline(&Vec::from_iter(numbers.map(|n| format!("HSET {n} v {}", vectors[n])))).await;
    }
    nodes.cluster.stop(2).await;
    let mut hits = 0;
    for _ in 0..20 {
        let query = random_vector();
        let distance = |n: &usize| -> u32 {
            vectors[*n].bytes().zip(query.bytes()).map(|(own, other)| u32::from(own.abs_diff(other)).pow(2)).sum()
        };
        let mut ranked = Vec::from_iter(0..DOCUMENTS);
        ranked.sort_by_key(distance);
        let found = redis.last_reply(&format!("FT.SEARCH i \"*=>[KNN 10 @v $v]\" PARAMS 2 v {query} NOCONTENT")).await;
        let found = Vec::from_iter(found.trim_end_matches(']').split(", ").skip(1).map(|name| name.parse().unwrap()));
        hits += ranked[..10].iter().filter(|n| found.contains(*n)).count();
    }
    assert!(hits >= 190, "{hits}");
    redis.expect("FT.DROPINDEX i DD; DBSIZE", "0").await;
    let metrics = async || nodes.http(1).get("/metrics").await.text().to_owned();
    until_true("no task is left", async || metrics().await.contains("kv_index_tasks 0")).await;
}
