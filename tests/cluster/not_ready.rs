//! A node that has not joined its cluster yet responds on every port with what it is waiting for.

use kv_test_support::http::Http;
use kv_test_support::native::{greet, hello};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::resp::Redis;
use kv_test_support::wait::{until_listening, until_true};
use kv_wire::handshake::{Refusal, Welcome};

#[tokio::test]
async fn who_calls_is_told_to_try_another_and_is_served_later() {
    let mut cluster = Cluster::prepare(Setup { all_protocols: true, ..Setup::default() });
    let http = cluster.http_addresses[&1].clone();
    let resp = cluster.redis_addresses[&1].clone();
    cluster.run(1);
    until_listening(&http).await;

    // One node out of three has to wait for a second.
    let http = Http(http);
    for (path, status) in [("/ping", 200), ("/health/live", 200), ("/health/ready", 503), ("/buckets/b/keys/k", 503)] {
        let answer = http.get(path).await;
        assert_eq!(answer.status, status, "{path}: {answer:?}");
        assert!(
            status == 200 || answer.header("retry-after").is_some() && answer.text().contains("wait"),
            "{answer:?}"
        );
    }
    let mut redis = Redis::connect(&resp).await;
    for command in ["PING", "GET a", "SET a b"] {
        let refused = redis.ask(command).await;
        assert!(refused.starts_with("-LOADING ") && refused.contains("wait"), "{command}: {refused}");
    }
    let (welcome, _) = greet(&cluster.addresses[&1], &hello()).await;
    assert!(
        matches!(&welcome, Welcome::Refused(Refusal::Starting { reason }) if reason.contains("wait")),
        "{welcome:?}"
    );

    // The same connection works once the node is ready.
    cluster.run(2);
    until_true("it serves", async || redis.ask("SET a b").await == "OK").await;
    assert_eq!(http.get("/riak/default/a").await.text(), "b");
}
