//! Scripts cannot harm a node or each other, and run through any node.

use std::collections::BTreeSet;

use kv_test_support::nodes::{GATEWAY, Nodes};

fn eval(script: &str) -> String {
    format!("EVAL \"{script}\" 1 key")
}

#[tokio::test]
async fn runaway_scripts_fail_and_are_rolled_back() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET key old", "OK").await;
    let before = nodes.peak_memory_mib(1);
    for script in [
        "return string.match(('a'):rep(1e6), '(.-)=(.*)')",
        "return (('a'):rep(60)):gsub(('a*'):rep(30) .. 'b', '')",
        "while true do pcall(function() while true do end end) end",
        "xpcall(error, function() while true do end end) while true do end",
        "local function f() return 1 + f() end return f()",
        "local function f() return (('a'):gsub('a', f)) end return f()",
        "local s = 'x' while true do s = s .. s end",
        "local s, t = ('x'):rep(2^20), {} for i = 1, 1000 do t[i] = s end return t",
        "local t = {1} for i = 1, 40 do t = {t, t} end return t",
        "local t = {('x'):rep(1e4)} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "return cjson.decode(('['):rep(1e5))",
    ] {
        redis.expect(&eval(&format!("redis.call('set', KEYS[1], 'new') {script}")), "-").await;
        redis.expect("GET key", "old").await;
    }
    // These may succeed or fail, but must not overflow the stack.
    for script in
        ["return string.find(('a'):rep(5e5), ('a?'):rep(5e5))", "local t = {} t[1] = t return #cmsgpack.pack(t)"]
    {
        redis.expect(&format!("{}; PING", eval(script)), "PONG").await;
    }
    let grown = nodes.peak_memory_mib(1) - before;
    assert!(grown < 512, "the scripts took {grown} MiB");
    assert_eq!(nodes.http(1).get("/health/live").await.status, 200);
}

#[tokio::test]
async fn scripts_leave_nothing_behind() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    for (write, read) in [
        ("table.insert(table, 'leak')", "return table[1]"),
        ("rawset(_G, 'leak', 1)", "return rawget(_G, 'leak')"),
        ("getmetatable('').__index.leak = 1", "return ('').leak"),
        ("setmetatable(math, {__index = function() return 1 end})", "return math.leak"),
        ("redis.call = nil", "return type(redis.call)"),
        ("redis.setresp(3)", "return type(redis.call('get', KEYS[1]))"),
        ("cjson.encode_number_precision(2)", "return cjson.encode(1.2345)"),
    ] {
        let before = redis.last_reply(&eval(read)).await;
        redis.last_reply(&eval(write)).await;
        redis.expect(&eval(read), &before).await;
    }

    let numbers = redis.pipeline(&vec![eval("return math.random(1e9)"); 10]).await;
    assert!(BTreeSet::from_iter(numbers.iter().map(ToString::to_string)).len() > 8, "{numbers:?}");

    // A line break in a reply must not produce a second reply.
    for script in ["return redis.status_reply(s)", "return {err = s}", "return {{ok = s}}", "error(s)", "redis.call(s)"]
    {
        redis.expect(&format!("{}; ECHO next", eval(&format!(r"local s = 'one\r\n+two' {script}"))), "next").await;
    }
}

#[tokio::test]
async fn cached_scripts_do_not_retain_their_arguments() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    let (before, argument) = (nodes.peak_memory_mib(1), "x".repeat(512 << 10));
    for number in (0..400).map(|number| number.to_string()) {
        assert_eq!(redis.ask(&format!("EVAL \"return {number}\" 0 \"{argument}\"")).await, number);
    }
    let grown = nodes.peak_memory_mib(1) - before;
    assert!(grown < 100, "200 MiB of arguments took {grown} MiB");
}

#[tokio::test]
async fn a_loaded_script_runs_through_every_node() {
    let mut nodes = Nodes::start(3).await;
    let digest = nodes.connect(1).await.last_reply("SCRIPT LOAD \"return redis.call('incr', KEYS[1])\"").await;
    let run = format!("EVALSHA {digest} 1 key");
    nodes.connect(2).await.expect(&run, "1").await;
    nodes.connect(3).await.expect(&format!("MULTI; {run}; INCR key; EXEC"), "[2, 3]").await;

    nodes.cluster.stop(3).await;
    nodes.run_all().await;
    nodes.connect(3).await.expect(&format!("SCRIPT EXISTS {digest}"), "[1]").await;

    nodes.connect(2).await.expect("SCRIPT FLUSH", "OK").await;
    for id in 1..=3 {
        nodes.connect(id).await.expect(&run, "-NOSCRIPT").await;
    }
}

/// Lua's own hash skips the bytes in which these strings differ, so the scripts would exceed their CPU time.
#[tokio::test]
async fn scripts_are_not_quadratic_in_similar_strings() {
    const STRINGS: usize = 30_000;
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    for length in [250, 400] {
        let padding = "x".repeat(length - 5);
        let jobs = Vec::from_iter((10_000..10_000 + STRINGS).map(|number| format!("{number}{padding}")));
        redis.expect(&format!("DEL jobs; RPUSH jobs {}", jobs.join(" ")), &STRINGS.to_string()).await;
        let built = format!("for i = 1, {STRINGS} do n, t[(9999 + i) .. ARGV[1]] = n + 1, true end");
        let read = "for _, job in ipairs(redis.call('lrange', KEYS[1], 0, -1)) do n, t[job] = n + 1, true end";
        for body in [&built, read] {
            let script = format!("EVAL \"local n, t = 0, {{}} {body} return n\" 1 jobs {padding}");
            redis.expect(&script, &STRINGS.to_string()).await;
        }
    }
}

#[tokio::test]
async fn scripts_see_the_server_and_take_effect_once() {
    let nodes = Nodes::start_transactional(&[0]).await;
    let mut subscribers = vec![];
    for node in 1..=3 {
        subscribers.push_mut(nodes.connect(node).await).expect("SUBSCRIBE news7", "[subscribe, news7, 1]").await;
    }
    let count = "local n = 0 for i = 1, 100 do n = n + redis.call('pubsub', 'numsub', 'news' .. i)[2] end";
    let write = eval(&format!("local runs = redis.call('incr', KEYS[1]) {count} return {{runs, n}}"));
    let mut redis = nodes.connect(GATEWAY).await;
    for database in [0, 1] {
        redis.expect(&format!("SELECT {database}; {write}"), "[1, 3]").await;
        redis.expect(&format!("INCR key; {write}; {write}; GET key"), "4").await;
        redis.expect(&format!("WATCH key; MULTI; INCR key; {write}; {write}; EXEC"), "[5, [6, 3], [7, 3]]").await;
        for (command, keys) in [("EVAL", "0"), ("EVAL_RO", "1 key")] {
            let script = format!("{count} return {{n, redis.call('info', 'server'):sub(1, 8)}}");
            redis.expect(&format!("{command} \"{script}\" {keys}"), "[3, # Server]").await;
        }
        let waits = "local began = redis.call('time')[2] repeat until redis.call('time')[2] ~= began return 1";
        redis.expect(&eval(waits), "1").await;
        let endless = "redis.call('del', KEYS[1]) for i = 1, 1000 do redis.call('pubsub', 'channels', i) end";
        redis.expect(&eval(endless), "-ERR the script calls too many").await;
        redis.expect("GET key", "7").await;
    }
}

#[tokio::test]
async fn the_cost_of_a_call_does_not_depend_on_the_size_of_its_source() {
    const CALLS: u32 = 50;
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let mut redis = nodes.connect(GATEWAY).await;
    let mut calls = vec![];
    for (name, padding) in [("small", String::new()), ("large", "x".repeat(900_000))] {
        let body = format!("return redis.call('incr', KEYS[1]) --[[{padding}]]");
        let library = format!("#!lua name={name}\nredis.register_function('{name}', function(KEYS) {body} end)");
        redis.expect(&format!("FUNCTION LOAD \"{library}\""), name).await;
        let digest = redis.last_reply(&format!("SCRIPT LOAD \"{body}\"")).await;
        calls.push(format!("FCALL {name} 1 {name}; EVALSHA {digest} 1 {name}"));
    }
    for database in [1, 0] {
        let (all_ticks, mut ticks) = (|| (1..=GATEWAY).map(|node| nodes.cpu_ticks(node)).sum::<u64>(), vec![]);
        for call in &calls {
            redis.expect(&format!("SELECT {database}; MULTI; {call}; EXEC"), "[1, 2]").await;
            let before = all_ticks();
            for index in 2..=CALLS {
                redis.expect(call, &(2 * index).to_string()).await;
            }
            ticks.push(all_ticks() - before);
        }
        assert!(ticks[1] < 2 * ticks[0] + 20, "database {database}: {ticks:?}");
    }
    let leader = nodes.healthy_leader(0).await;
    nodes.cluster.kill(&[leader]);
    redis.expect(&calls[1], &(2 * CALLS + 2).to_string()).await;
}
