//! Conditional writes, concurrent updates and other helpers of the client library.

use kv::client::{ClientError, QuorumSize, blocking};
use kv_test_support::in_process;
use kv_test_support::nodes::Nodes;
use kv_test_support::wait::until;
use tokio::task::JoinSet;

const PROGRAMS: usize = 8;
const TURNS: usize = 10;

#[tokio::test]
async fn parallel_updates_lose_nothing() {
    let nodes = Nodes::shared().await;
    let client = nodes.cluster.client().await;
    let mut programs = JoinSet::new();
    for program in 0..PROGRAMS {
        let client = client.clone();
        programs.spawn(async move {
            for turn in 0..TURNS {
                let add = |line: &[u8]| [line, format!("{program}-{turn} ").as_bytes()].concat();
                let written =
                    client.update("lists", "all", |read| Some(add(read.value().map_or(&b""[..], |v| v)))).await;
                assert!(written.unwrap().is_some());
            }
        });
    }
    programs.join_all().await;
    let read = client.get("all").bucket("lists").r(3).await.unwrap();
    let text = String::from_utf8(read.value().unwrap().to_vec()).unwrap();
    let mut words: Vec<&str> = text.split_whitespace().collect();
    words.sort_unstable();
    words.dedup();
    assert_eq!((read.values.len(), words.len()), (1, PROGRAMS * TURNS));
}

#[tokio::test]
async fn of_parallel_conditions_one_holds() {
    let nodes = Nodes::shared().await;
    let client = nodes.cluster.client().await;
    let (one, other) = tokio::join!(client.put_if_absent("lock", "1"), client.put_if_absent("lock", "2"));
    assert_eq!([one.unwrap(), other.unwrap()].iter().filter(|won| **won).count(), 1);

    let read = client.get("lock").await.unwrap();
    assert!(client.put_if_unchanged("lock", "3", read.context.as_ref()).await.unwrap());
    assert!(!client.put_if_unchanged("lock", "4", read.context.as_ref()).await.unwrap());
    assert!(!client.delete_if_unchanged("lock", read.context.as_ref()).await.unwrap());
    let read = client.get("lock").await.unwrap();
    assert_eq!(read.value().unwrap().as_ref(), b"3");
    assert!(client.delete_if_unchanged("lock", read.context.as_ref()).await.unwrap());
}

#[tokio::test]
async fn a_bucket_is_set_filled_streamed_and_emptied() {
    let (cluster, ..) = in_process::start(|_| {}).await;
    let client = cluster.client().await.unwrap();
    client.set_bucket("many", [("w", "all")]).await.unwrap();
    let is_set = async || {
        (client.ring().buckets.iter().any(|(name, bucket)| name == "many" && bucket.w == QuorumSize::All)).then_some(())
    };
    until("the client knows the bucket", async || {
        client.get("any").bucket("many").await.unwrap();
        is_set().await
    })
    .await;
    assert!(client.set_bucket("many", [("w", "some")]).await.is_err());

    let keys: Vec<String> = (0..50).map(|i| format!("key-{i:02}")).collect();
    for written in client.multi_put(keys.iter().map(|key| kv::client::Put::new(key, "v").bucket("many"))).await {
        written.unwrap();
    }
    let mut found = vec![];
    let mut items = std::pin::pin!(client.keys("many").page_size(7).items());
    while let Some(key) = std::future::poll_fn(|task| futures_core::Stream::poll_next(items.as_mut(), task)).await {
        found.push(String::from_utf8(key.unwrap().to_vec()).unwrap());
    }
    found.sort();
    assert_eq!(found, keys);
    for deleted in client.multi_delete(keys.iter().map(|key| kv::client::Delete::new(key).bucket("many"))).await {
        assert_eq!(deleted.unwrap().siblings, 0);
    }
    assert!(client.keys("many").next_page().await.unwrap().unwrap().items.is_empty());
}

#[tokio::test]
async fn a_program_without_an_event_loop_waits() {
    let nodes = Nodes::shared().await;
    let servers = Vec::from_iter(nodes.cluster.addresses.values().cloned());
    let program = std::thread::spawn(move || {
        let client = blocking::Client::connect(servers)?;
        client.wait(client.put("foo", "bar").w(3))?;
        client.wait(client.get("foo"))
    });
    let read = tokio::task::spawn_blocking(|| program.join().unwrap()).await.unwrap().unwrap();
    assert_eq!(read.value().unwrap().as_ref(), b"bar");
    let nowhere = tokio::task::spawn_blocking(|| blocking::Client::connect(["127.0.0.1:1"])).await.unwrap();
    assert!(matches!(nowhere.err(), Some(ClientError::Connect { .. })));
}
