//! Redis commands next to the other APIs, and without a majority of primaries.

use kv_test_support::nodes::Nodes;
use kv_test_support::wait::until_true;

/// A primary that caches the value of a key must notice the writes that do not pass through its queue.
#[tokio::test]
async fn read_modify_writes_see_the_writes_of_other_apis() {
    let nodes = Nodes::start(3).await;
    let native = nodes.cluster.patient_client().await;
    let start = std::time::Instant::now();
    // Primaries retain claims only once their links have been stable for two seconds.
    for round in (0..).take_while(|round| *round < 30 || start.elapsed().as_secs() < 4) {
        let (key, value) = (format!("key{}", round % 2), round * 1000);
        let (mut redis, http) = (nodes.connect(round % 3 + 1).await, nodes.http(round / 3 % 3 + 1));
        let path = format!("/buckets/default/keys/{key}");
        match round % 5 {
            0 => drop(native.put(key.clone(), value.to_string()).await.unwrap()),
            1 => assert_eq!(http.put(&path, &[], value.to_string()).await.status, 204),
            2 => assert!(redis.last_reply(&format!("KV.SET {key} {value}")).await.starts_with('[')),
            3 => drop(native.delete(key.clone()).await.unwrap()),
            _ => assert_eq!(http.ask("DELETE", &path, &[], "").await.status, 204),
        }
        if round % 5 >= 3 {
            // On the stale value, this command would write nothing.
            redis.expect(&format!("SETNX {key} {value}"), "1").await;
        }
        for step in 1..=2 {
            redis.expect(&format!("INCR {key}"), &(value + step).to_string()).await;
        }
        let expected = (value + 2).to_string();
        assert_eq!(http.get(&path).await.text(), expected);
        assert_eq!(native.get(key).await.unwrap().value().unwrap(), &expected);
    }
}

#[tokio::test]
async fn plain_commands_use_a_sloppy_quorum_without_a_majority_of_primaries() {
    let mut nodes = Nodes::start(5).await;
    nodes.cluster.kill(&[4, 5]);
    nodes.cluster.wait_until_linked().await;
    let (mut writer, mut reader) = (nodes.connect(1).await, nodes.connect(2).await);
    let mut without_majority = vec![];
    for key in (0..48).map(|index| format!("key{index}")) {
        writer.expect(&format!("SET {key} 1"), "OK").await;
        reader.expect(&format!("GET {key}"), "1").await;
        reader.expect(&format!("DEL {key}"), "1").await;
        writer.expect(&format!("GET {key}"), "nil").await;
        // Pipelined commands on one key must not be merged into an operation that needs a majority.
        writer.expect(&format!("SET {key} 2; DEL {key}; SET {key} 3 EX 900; GET {key}"), "3").await;
        if reader.last_reply(&format!("KV.GET {key} PR 2")).await.starts_with("-NOREPLICAS") {
            without_majority.push(key);
        }
    }
    let key = without_majority.first().expect("some key has lost two of its primaries");
    writer.expect(&format!("INCR {key}"), "-NOREPLICAS").await;
    writer.expect(&format!("KV.QUORUM STRICT; SET {key} 9"), "-NOREPLICAS").await;

    nodes.run_all().await;
    for key in &without_majority {
        let read = format!("GET {key}");
        until_true("the primaries receive the write", async || writer.last_reply(&read).await == "3").await;
        reader.expect(&format!("INCR {key}"), "4").await;
    }
}
