//! A connection keeps the state that its client has set while the node was starting.

use kv_test_support::assertions::assert_contains;
use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, Reply, encode};
use kv_test_support::wait::until_ok;

/// Starts one of three nodes, which then waits for a second. `resp` has keys for that table.
async fn start_one(tables: &str, resp: &str) -> Nodes {
    let mut nodes = Nodes::prepare(3, tables);
    files::replace(&nodes.cluster.config(1), "[resp]", &format!("[resp]\n{resp}"));
    nodes.cluster.run(1);
    until_ok("the node listens", async || Redis::dial(nodes.address(1)).await).await;
    nodes
}

/// Leaves out the texts of errors, and the details of the server.
fn outline(reply: &Reply) -> String {
    match reply {
        Reply::Error(message) => message.split(' ').next().unwrap().into(),
        Reply::Array(parts) => format!("{} parts", parts.len()),
        other => other.to_string(),
    }
}

#[tokio::test]
async fn replies_match_those_of_a_loading_redis() {
    const COMMANDS: &str = "GET a;PING;SELECT 1;SELECT 9999;SELECT x;SELECT;NOTHING;CLIENT GETNAME;CLIENT SETNAME a;\
        CLIENT GETNAME;HELLO 4;HELLO 3 SETNAME b;CLIENT GETNAME;CLIENT NO-EVICT ON;CLIENT NO-EVICT x;CLIENT REPLY ON;\
        UNWATCH;EXEC;DISCARD;MULTI;EXEC;MULTI;SET a b;EXEC;MULTI;MULTI;DISCARD;MULTI;RESET;EXEC;CLIENT GETNAME;QUIT";
    let Some(server) = RedisServer::start_loading().await else { return };
    let nodes = start_one("", "").await;
    let commands = Vec::from_iter(COMMANDS.split(';'));
    let expected = Redis::connect(&server.address).await.pipeline(&commands).await;
    let found = nodes.connect(1).await.pipeline(&commands).await;
    for (index, command) in commands.iter().enumerate() {
        assert_eq!(outline(&found[index]), outline(&expected[index]), "{command} at {index}");
    }
}

#[tokio::test]
async fn settings_transactions_and_subscriptions_outlast_the_start() {
    let mut nodes = start_one("[limits]\nhandshake_timeout_ms = 600000", "password = \"secret\"").await;
    let mut writer = nodes.connect(1).await;
    writer.pipeline(&["HELLO 3 AUTH default secret SETNAME early", "SELECT 1", "CLIENT SETINFO LIB-NAME test"]).await;
    let id = writer.ask("CLIENT ID").await;
    writer.send(&encode("CLIENT REPLY SKIP")).await;
    let mut aborted = nodes.connect(1).await;
    aborted.pipeline(&["AUTH secret", "MULTI", "SET first 1"]).await;
    let mut subscriber = nodes.connect(1).await;
    subscriber.expect("AUTH secret", "OK").await;
    subscriber.send(b"SUBSCRIBE news\r\nPING\r\n").await;
    let mut stranger = nodes.connect(1).await;
    stranger.send(b"AUTH wrong\r\nGET a\r\n").await;
    for id in [2, 3] {
        files::replace(&nodes.cluster.config(id), "[resp]", "[resp]\npassword = 'secret'");
        nodes.cluster.run(id);
    }
    nodes.until_healthy().await;

    writer.send(&encode("SET owner one")).await;
    writer.expect("GET owner", "one").await;
    let info = writer.ask("CLIENT INFO").await;
    assert_contains(&info, &[&format!("id={id} "), "name=early", "db=1", "resp=3", "lib-name=test"]);
    let replies = aborted.pipeline(&["SET second 2", "EXEC", "EXISTS first second owner"]).await;
    assert_eq!(Vec::from_iter(replies.iter().map(outline)), ["QUEUED", "EXECABORT", "0"]);
    subscriber.expect_next("[subscribe, news, 1]").await;
    subscriber.expect_next("[pong, ]").await;
    assert_eq!(outline(&stranger.next().await), "WRONGPASS");
    assert_eq!(outline(&stranger.next().await), "NOAUTH");
}

#[tokio::test]
async fn a_connection_does_not_continue_without_what_it_asked_for() {
    let nodes = start_one("[limits]\nhandshake_timeout_ms = 50", "").await;
    let waiting = ["AUTH user secret", "HELLO 3 AUTH user secret", "WATCH a", "KV.QUORUM W 3", "CLIENT TRACKING ON"];
    let malformed = ["POST / HTTP/1.1", "*1"];
    for (command, code) in waiting.map(|it| (it, "LOADING")).into_iter().chain(malformed.map(|it| (it, "ERR"))) {
        let mut redis = nodes.connect(1).await;
        redis.expect("SELECT 1", "OK").await;
        redis.send(format!("{command}\r\nPING\r\n").as_bytes()).await;
        assert_eq!(outline(&redis.next().await), code, "{command}");
        assert_eq!(redis.reply().await, None, "{command}");
    }
}
