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
async fn one_user_is_limited_by_database_and_by_command() {
    let nodes = Nodes::start_transactional(&[0, 2]).await;
    let mut admin = nodes.connect(1).await;
    admin.expect("ACL SETUSER shop:1 on >pw +select +eval (+@string ~* db=1,2) (+get ~public db=0)", "OK").await;
    for (node, database) in [(2, 1), (3, 1), (2, 2), (3, 2)] {
        let mut app = nodes.connect_to(node, database).await;
        app.expect("AUTH shop:1 pw; SET a 1; GET a", "1").await;
        app.expect("DEL a", "-NOPERM User shop:1 has no permissions to run the 'del' command").await;
        let check = "{redis.acl_check_cmd('get', 'a') and 1, redis.acl_check_cmd('del', 'a') or 0}";
        app.expect(&format!("EVAL \"return {check}\" 0"), "[1, 0]").await;
        app.expect("EVAL redis.acl_check_cmd('nothing') 0", "-ERR Invalid command passed").await;
        app.expect("SELECT 0; GET public", "nil").await;
        app.expect("GET a", "-NOPERM").await;
        app.expect("EVAL \"return redis.call('set', 'public', 1)\" 0", "-ERR ACL failure in script").await;
    }
}

#[tokio::test]
async fn a_denied_command_within_a_pipeline_has_no_effect() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET w old; ACL SETUSER app on nopass ~a* %W~w +@all; AUTH app any", "OK").await;
    let commands = ["SET a 1 EX 99", "SET b 1", "SET w 1", "SET w 2 GET", "MSET a 2 b 2", "MGET a a", "STRLEN w"];
    let replies = Vec::from_iter(redis.pipeline(&commands).await.iter().map(ToString::to_string));
    let denied = "-NOPERM No permissions to access a key";
    assert_eq!(replies, ["OK", denied, "OK", denied, denied, "[\"1\", \"1\"]", "1"]);
    nodes.connect(1).await.expect("MGET a b w", "[1, nil, 1]").await;
}

#[tokio::test]
async fn an_own_command_needs_the_permission_of_the_one_that_it_stands_for() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    let commands = ["KV.GET k", "KV.SET k 1", "KV.DEL k", "KV.RESOLVE k"];
    for (rules, expected) in [
        ("+@all -get", [false, true, true, false]),
        ("+@all -set -kv.del", [true, false, false, false]),
        ("+get +set", [true, true, false, true]),
        ("+kv.get +del", [false, false, true, false]),
    ] {
        redis.expect(&format!("ACL SETUSER app reset ~* {rules}"), "OK").await;
        for (command, is_allowed) in commands.iter().zip(expected) {
            assert_eq!(redis.ask(&format!("ACL DRYRUN app {command}")).await == "OK", is_allowed, "{rules}: {command}");
        }
    }
}

#[tokio::test]
async fn rules_are_shared_with_the_previous_release() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let nodes = Nodes::start_mixed(&[3], &released).await;
    let mut redis = Redis::connect(nodes.address(1)).await;
    until_true("the node serves", async || redis.ask("PING").await == "PONG").await;
    until_true("the rules are accepted", async || redis.ask("ACL SETUSER app on").await == "OK").await;
    let mut old = nodes.connect(3).await;
    old.expect("ACL USERS", "[app, default]").await;

    // The old node would lose such rules with its next change of a user.
    for rule in ["~exact", "&a?", "(+get)", "db=1"] {
        redis.expect(&format!("ACL SETUSER app {rule}"), "-ERR no user was changed: selectors").await;
    }
    redis.expect("ACL SETUSER app %R~a* +get", "OK").await;
    old.expect("ACL SETUSER app &c*; ACL DRYRUN app GET a1", "OK").await;
    assert_contains(&redis.last_reply("ACL LIST").await, &["%R~a* resetchannels &c* -@all +get"]);
}
