//! One command has one time limit, and a read ends with its client. The unit tests in `cost_tests/largest.rs` try every
//! command on the leader and on a key's primary.

use std::time::Duration;

use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::{Redis, Reply, encode};
use kv_test_support::wait::{SOON, until_ok, until_true, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// It would take hours.
const ENDLESS_KEYS: usize = 50_000;
const DATABASES: [u32; 2] = [0, 1];

/// One node whose database 0 is ordinary, and whose database 1 is transactional.
async fn start(request_timeout_ms: u64) -> Nodes {
    let mut nodes = Nodes::prepare_exactly(1, &format!("[timing]\nrequest_timeout_ms = {request_timeout_ms}"));
    files::append(&nodes.cluster.path("cluster.toml"), "[buckets.db1]\ntransactions = true\n");
    nodes.run_all().await;
    nodes
}

/// For writes that may be repeated. On a busy machine they exceed a short request timeout.
async fn store(redis: &mut Redis, command: &str) {
    until_ok("the data is stored", async || {
        let reply = redis.last_reply(command).await;
        if reply.starts_with('-') { Err(reply) } else { Ok(()) }
    })
    .await;
}

async fn store_documents(redis: &mut Redis) {
    for key in ["a", "b"] {
        store(redis, &format!("JSON.SET {key} $ [{}0]", "[1],".repeat(50_000))).await;
    }
}

fn endless_read(keys: &str) -> String {
    format!("JSON.MGET {} $[0][0]", keys.repeat(ENDLESS_KEYS))
}

async fn until_idle(nodes: &Nodes) {
    until_true("the node is idle", async || {
        let before = nodes.cpu_ticks(1);
        tokio::time::sleep(Duration::from_millis(500)).await;
        nodes.cpu_ticks(1) - before < 5
    })
    .await;
}

async fn until_busy(nodes: &Nodes) {
    let before = nodes.cpu_ticks(1);
    until_true("the node works on the command", async || nodes.cpu_ticks(1) > before + 50).await;
}

#[tokio::test]
async fn the_scripts_of_a_transaction_share_the_time_for_their_compilation() {
    let nodes = start(250).await;
    let mut redis = nodes.connect(1).await;
    // Lua takes quadratic time for each.
    let loads = (0..100).map(|number| format!("SCRIPT LOAD \"local a = {number} return a{}\"", " or a".repeat(20_000)));
    let commands = Vec::from_iter(["MULTI".into()].into_iter().chain(loads).chain(["EXEC".into()]));
    let reply = redis.pipeline(&commands).await.pop().unwrap().to_string();
    assert!(reply.starts_with("-EXECABORT") && reply.contains("time limit"), "{reply:.200}");

    let padding = " ".repeat(10_000);
    redis.expect(&format!("EVAL \"{padding} return +\" 0"), "-ERR Error compiling script").await;
    redis.expect(&format!("EVAL \"{padding} return 1\" 0"), "1").await;
}

/// `KEYS` stands for many names of the two keys after the colon, or else of absent keys. `N` is their number.
const MULTI_KEY_CALLS: &str = "mget KEYS:text; exists KEYS:text; touch KEYS:text; watch KEYS:text;
    bitop xor to KEYS:text; pfcount KEYS:sketch; pfmerge to KEYS:sketch; json.mget KEYS $[0]:doc;
    sunion KEYS; sinter KEYS; sdiff KEYS; sunionstore to KEYS; sinterstore to KEYS; sdiffstore to KEYS;
    sintercard N KEYS; zunion N KEYS; zinter N KEYS; zdiff N KEYS; zintercard N KEYS; zunionstore to N KEYS;
    zinterstore to N KEYS; zdiffstore to N KEYS; lmpop N KEYS left; zmpop N KEYS min; blmpop 0.01 N KEYS left;
    bzmpop 0.01 N KEYS min; blpop KEYS 0.01; brpop KEYS 0.01; bzpopmin KEYS 0.01; bzpopmax KEYS 0.01;
    xread streams KEYS IDS:stream; xreadgroup group g c streams KEYS IDS:stream; msetnx KEYS; msetex N/2 KEYS;
    sort_ro list PATTERNS; sort list PATTERNS store to";

/// They have no time limit once they write, and cost as much as a command for each key.
const LINEAR_WRITES: [&str; 4] = ["mset", "del", "unlink", "json.mset"];
/// They run on one key here, or take only one destination.
const OTHERS_WITH_MOVABLE_KEYS: [&str; 8] =
    ["eval", "evalsha", "eval_ro", "evalsha_ro", "fcall", "fcall_ro", "georadius", "georadiusbymember"];

#[tokio::test]
async fn a_command_over_many_keys_of_an_ordinary_bucket_ends_within_its_limit() {
    const KEYS: usize = 100_000;
    const TIMEOUT_MS: u64 = 200;
    let nodes = start(TIMEOUT_MS).await;
    let redis = &mut nodes.connect(1).await;
    let calls = Vec::from_iter(MULTI_KEY_CALLS.split(';').map(str::trim));
    let Reply::Array(table) = redis.pipeline(&["COMMAND"]).await.remove(0) else { panic!("it is no array") };
    for row in table {
        let Reply::Array(row) = row else { panic!("{row}") };
        let name = row[0].to_string().replace('"', "");
        let takes_many_keys = matches!(row[4], Reply::Integer(..0)) || row[2].to_string().contains("movablekeys");
        let is_called = calls.iter().any(|call| call.starts_with(&format!("{name} ")));
        let is_exempt = LINEAR_WRITES.iter().chain(&OTHERS_WITH_MOVABLE_KEYS).any(|exempt| *exempt == name);
        assert!(!takes_many_keys || is_called || is_exempt, "add {name} to MULTI_KEY_CALLS");
    }

    let numbers = String::from_iter((0..50).map(|number| format!(" {number}")));
    store(redis, &format!("DEL list; RPUSH list{numbers}")).await;
    for copy in 0..2 {
        store(redis, &format!("SETRANGE text{copy} 500000 x")).await;
        store(redis, &format!("PFADD sketch{copy}{numbers}")).await;
        store(redis, &format!("JSON.SET doc{copy} $ [{}0]", "[1],".repeat(2000))).await;
        store(redis, &format!("DEL stream{copy}; XADD stream{copy} * f v; XGROUP CREATE stream{copy} g 0")).await;
    }
    let mut failures = vec![];
    for call in calls {
        let (template, name) = call.split_once(':').map_or((call, None), |(template, name)| (template, Some(name)));
        let key = |index| name.map_or_else(|| format!("none{index} "), |name| format!("{name}{} ", index % 2));
        let command = template
            .replace("N/2", &(KEYS / 2).to_string())
            .replace(" N ", &format!(" {KEYS} "))
            .replace("PATTERNS", &"GET none* ".repeat(KEYS / 2))
            .replace("IDS", &"0 ".repeat(KEYS))
            .replace("KEYS", &String::from_iter((0..KEYS).map(key)));
        let before = nodes.cpu_ticks(1);
        let reply = redis.last_reply(&command).await;
        let cpu_ms = 10 * (nodes.cpu_ticks(1) - before);
        let report = format!("{call}: {cpu_ms} ms, {}", &reply[..reply.len().min(80)]);
        println!("{report}");
        // Five threads may work for the command, and a debug build needs about a second for its arguments.
        if cpu_ms > 5 * 4 * TIMEOUT_MS + 2000 || reply.contains("syntax") || reply.contains("wrong number") {
            failures.push(report);
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test]
async fn a_read_that_names_a_key_many_times_is_stopped_with_advice() {
    let nodes = start(300).await;
    for database in DATABASES {
        let redis = &mut nodes.connect_to(1, database).await;
        store_documents(redis).await;
        for command in [endless_read("a "), format!("MULTI; {}; EXEC", endless_read("a "))] {
            let reply = redis.last_reply(&command).await;
            assert!(reply.contains("was stopped") && reply.contains("timing.request_timeout_ms"), "{reply}");
        }
    }
}

#[tokio::test]
async fn a_read_ends_when_its_client_is_killed() {
    let nodes = start(600_000).await;
    for database in DATABASES {
        let other = &mut nodes.connect_to(1, database).await;
        store_documents(other).await;
        let transaction = [encode("MULTI"), encode(&endless_read("a ")), encode("EXEC")].concat();
        for request in [encode(&endless_read("a ")).repeat(3), encode(&endless_read("a b ")), transaction] {
            let mut reader = nodes.connect_to(1, database).await;
            let id = reader.ask("CLIENT ID").await;
            reader.send(&request).await;
            until_busy(&nodes).await;
            other.expect(&format!("CLIENT KILL ID {id}"), "1").await;
            until_idle(&nodes).await;
        }
    }
}

#[tokio::test]
async fn a_client_that_closes_its_sending_side_gets_all_replies_but_no_endless_read() {
    let nodes = start(1500).await;
    for database in DATABASES {
        store_documents(&mut nodes.connect_to(1, database).await).await;
        for keys in ["a ", "a b "] {
            let commands = [&format!("SELECT {database}"), "SET n 1", &endless_read(keys), "INCR n"];
            let mut stream = TcpStream::connect(nodes.address(1)).await.unwrap();
            stream.write_all(&commands.map(encode).concat()).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut replies = String::new();
            within(SOON, "the replies", stream.read_to_string(&mut replies)).await.unwrap();
            // A read that travels with a write ends only at its time limit.
            assert!(replies.starts_with("+OK\r\n+OK\r\n-ERR") && replies.contains("was stopped"), "{replies}");
            assert!(replies.ends_with("\r\n:2\r\n"), "{replies}");
        }
    }
}

#[tokio::test]
async fn a_command_that_is_stopped_does_not_fail_the_rest_of_its_pipeline() {
    let nodes = start(300).await;
    let redis = &mut nodes.connect_to(1, 1).await;
    store_documents(redis).await;
    let replies = redis.pipeline(&[endless_read("a "), "INCR n".into()]).await;
    assert!(replies[0].to_string().contains("was stopped"), "{}", replies[0]);
    assert_eq!(replies[1].to_string(), "1");
}

#[tokio::test]
async fn a_write_parses_its_document_once_for_all_indexes() {
    let nodes = Nodes::start_single_transactional().await;
    let redis = &mut nodes.connect(1).await;
    let mut ticks = vec![];
    for indexes in [0..1, 1..100] {
        for index in indexes {
            store(redis, &format!("FT.CREATE i{index} ON JSON SCHEMA $[0][0] AS n NUMERIC")).await;
        }
        let before = nodes.cpu_ticks(1);
        store_documents(redis).await;
        ticks.push(nodes.cpu_ticks(1) - before);
        redis.expect("FT.SEARCH i0 @n:[1] NOCONTENT", "[2, a, b]").await;
        redis.expect("DEL a b", "2").await;
    }
    assert!(ticks[1] < 5 * ticks[0] + 20, "{ticks:?}");
}

#[tokio::test]
async fn a_write_whose_indexes_take_too_long_changes_nothing() {
    let nodes = start(300).await;
    let redis = &mut nodes.connect_to(1, 1).await;
    let fields = String::from_iter((0..50).map(|field| format!(" x AS x{field} TEXT")));
    for index in 0..50 {
        store(redis, &format!("FT.DROPINDEX i{index}; FT.CREATE i{index} SCHEMA{fields}")).await;
    }
    let reply = redis.last_reply(&format!("HSET hash x {}", "word,".repeat(200_000))).await;
    assert!(reply.contains("was stopped") && reply.contains("fewer indexes"), "{reply}");
    redis.expect("EXISTS hash", "0").await;
    redis.expect("FT.SEARCH i0 *", "[0]").await;
}

#[tokio::test]
async fn deleting_entries_does_not_cost_their_number_times_the_groups() {
    let nodes = Nodes::start_single_transactional().await;
    let redis = &mut nodes.connect(1).await;
    let ids = String::from_iter((1..=1000).map(|id| format!(" {id}")));
    for command in [
        format!("XDELEX s DELREF IDS 1000{ids}"),
        format!("XDELEX s ACKED IDS 1000{ids}"),
        format!("XACKDEL s 1 ACKED IDS 1000{ids}"),
        "XTRIM s MAXLEN 0 ACKED".into(),
    ] {
        let mut ticks = vec![];
        for groups in [2, 200] {
            let script = format!(
                "redis.call('del', 's') for id = 1, 1000 do redis.call('xadd', 's', id, 'f', 1) end \
                 for group = 1, {groups} do redis.call('xgroup', 'create', 's', group, group == 1 and 0 or '$') end \
                 return #redis.call('xreadgroup', 'group', 1, 'c', 'streams', 's', '>')"
            );
            redis.expect(&format!("EVAL \"{script}\" 0"), "1").await;
            let before = nodes.cpu_ticks(1);
            let reply = redis.ask(&command).await;
            ticks.push(nodes.cpu_ticks(1) - before);
            assert!(!reply.contains("ERR"), "{reply}");
        }
        assert!(ticks[1] < 3 * ticks[0] + 20, "{}: {ticks:?}", &command[..20]);
    }
}

#[tokio::test]
async fn a_build_pauses_at_max_bytes_and_resumes_when_there_is_room() {
    const DOCUMENTS: usize = 100;
    const LIMIT: u64 = 150_000;
    for nodes in [Nodes::start_single_transactional().await, Nodes::start_sharded(1, 2, "").await] {
        let redis = &mut nodes.connect(1).await;
        let words = |document| String::from_iter((0..50).map(|word| format!("w{document}x{word},")));
        redis.pipeline(&Vec::from_iter((0..DOCUMENTS).map(|n| format!("HSET d:{n} t {}common", words(n))))).await;
        nodes.set_bucket("default", "max_bytes", &LIMIT.to_string()).await;
        store(redis, "FT.CREATE i SCHEMA t TEXT t AS again TAG").await;
        let is_paused = |info: String| info.contains("paused: the bucket has exceeded max_bytes");
        until_true("the build pauses", async || is_paused(redis.ask("FT.INFO i").await)).await;
        let memory = redis.ask("INFO memory").await;
        let (_, used) = memory.split_once("used_memory:").unwrap();
        let used: u64 = used.split(|next: char| !next.is_ascii_digit()).next().unwrap().parse().unwrap();
        // Each shard may use the room that was left when they were last measured.
        assert!(used < 2 * LIMIT + 20_000, "{used}");
        redis.expect("FT.SEARCH i common LIMIT 0 0", &format!("[{DOCUMENTS}]")).await;

        nodes.set_bucket("default", "max_bytes", "100MiB").await;
        until_true("the build ends", async || redis.ask("FT.INFO i").await.contains("\"indexing\", 0")).await;
        assert!(!is_paused(redis.ask("FT.INFO i").await));
        redis.expect("FT.SEARCH i common LIMIT 0 0", &format!("[{DOCUMENTS}]")).await;
    }
}
