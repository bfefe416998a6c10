//! ACL rules in a cluster. `standalone/access.rs` covers the directives, and compares the rules with Redis.

use kv_test_support::assertions::assert_contains;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::Release;
use kv_test_support::resp::Redis;
use kv_test_support::wait::until_true;

#[tokio::test]
async fn rules_apply_on_every_node_and_in_remote_scripts() {
    // Database 1 is an ordinary bucket.
    let nodes = Nodes::start_transactional(&[0]).await;
    let mut admin = nodes.connect(1).await;
    admin.expect("ACL SETUSER app on >pw ~a* &news* +@all -del", "OK").await;
    for (node, database) in [(2, 0), (3, 0), (2, 1), (3, 1)] {
        let mut app = nodes.connect_to(node, database).await;
        let key = format!("a{node}");
        app.expect("AUTH app pw; GET b", "-NOPERM No permissions to access a key").await;
        let script = "redis.call('incr', KEYS[1]) return redis.pcall('del', KEYS[1])";
        app.expect(&format!("EVAL \"{script}\" 1 {key}"), "-ERR ACL failure in script: User app").await;
        app.expect(&format!("GET {key}"), "1").await;
        app.expect("EVAL redis.call('publish','other','m') 0", "-ERR ACL failure in script").await;
        assert_contains(&app.last_reply("ACL LOG").await, &["lua, object, del", "lua, object, other"]);
    }

    // Open connections follow a change of the default user.
    let mut anonymous = nodes.connect(2).await;
    let mut subscriber = nodes.connect(3).await;
    subscriber.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    anonymous.expect("GET a", "nil").await;
    admin.expect("ACL SETUSER default -get resetchannels >secret", "OK").await;
    anonymous.expect("GET a", "-NOPERM").await;
    anonymous.expect("RESET; PING", "-NOAUTH").await;
    anonymous.expect("AUTH app pw; PUBLISH news m", "0").await;
    subscriber.expect_closed().await;

    admin.expect("ACL DELUSER app nobody", "1").await;
    anonymous.expect_closed().await;
}

#[tokio::test]
async fn rules_are_shared_with_the_previous_release() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let nodes = Nodes::start_mixed(&[3], &released).await;
    let mut redis = Redis::connect(nodes.address(1)).await;
    until_true("the node serves", async || redis.ask("PING").await == "PONG").await;
    until_true("the rules are accepted", async || redis.ask("ACL SETUSER app on").await == "OK").await;
    nodes.connect(3).await.expect("ACL USERS", "[app, default]").await;
}
