//! Commands that pass many large values hold only a few of them at a time.

use std::fs;
use std::time::Duration;

use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::wait::until_true;

#[tokio::test]
async fn scans_of_a_transactional_bucket_need_less_memory_than_its_values() {
    const KEYS: u64 = 32;
    const VALUE_MIB: u64 = 6;
    let mut nodes = Nodes::prepare(1, "");
    for (path, old, new) in [
        (nodes.cluster.config(1), "[storage]", "[storage]\nmemory_bytes = 134217728"),
        (nodes.cluster.path("cluster.toml"), "partitions = 16", "partitions = 1\nbuckets.default.transactions = true"),
    ] {
        files::replace(&path, old, new);
    }
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    let names = Vec::from_iter((0..KEYS).map(|key| format!("key{key:02}")));
    let value_kib = VALUE_MIB << 10;
    for name in &names {
        // Unlike a string, the only element of a list is stored in the key's record.
        let script = format!("return redis.call('rpush', KEYS[1], string.rep(string.rep('x', 1024), {value_kib}))");
        assert_eq!(redis.ask(&format!("EVAL \"{script}\" 1 {name}")).await, "1");
    }
    // The allocator of a new process has no freed memory to reuse.
    nodes.cluster.stop(1).await;
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("DBSIZE", &KEYS.to_string()).await;

    // A compaction would add its own memory.
    until_true("the node is idle", async || {
        let ticks = nodes.cpu_ticks(1);
        tokio::time::sleep(Duration::from_secs(1)).await;
        nodes.cpu_ticks(1) - ticks < 10
    })
    .await;
    fs::write(format!("/proc/{}/clear_refs", nodes.cluster.pid(1)), "5").expect("the peak can be reset");
    let before = nodes.peak_memory_mib(1);
    redis.expect("KEYS *", &format!("[{}]", names.join(", "))).await;
    assert!(redis.ask("RANDOMKEY").await.contains("key"));
    let page = redis.ask("SCAN 0 COUNT 1000").await;
    redis.expect(&format!("EXISTS {}", names.join(" ")), &KEYS.to_string()).await;
    let added = nodes.peak_memory_mib(1) - before;
    assert!(added < KEYS * VALUE_MIB * 2 / 3, "{added} MiB more than {before} MiB");
    assert!(page.contains("key00") && !page.contains("key31"), "{page}");
}
