//! Users and renamed commands of `kv-server redis`.

mod comparison;
mod foreign;

use std::fs;

use kv_test_support::assertions::assert_contains;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::until_true;

use super::{Server, grow};

impl Server {
    async fn start_with_file(&mut self, lines: &[&str]) -> Redis {
        fs::write(self.path("access.conf"), lines.join("\n")).unwrap();
        self.start("--databases 1 --include access.conf").await
    }
}

#[tokio::test]
async fn a_renamed_command_has_only_its_new_name() {
    let mut server = Server::new();
    let lines = ["rename-command FLUSHDB \"\"", "rename-command get fetch", "rename-command DEBUG \"\""];
    let mut redis = server.start_with_file(&lines).await;
    redis.expect("SET a 1; FLUSHDB", "-ERR unknown command 'FLUSHDB'").await;
    redis.expect("GET a", "-ERR unknown command").await;
    redis.expect("MULTI; flushdb; EXEC", "-EXECABORT").await;
    redis.expect("MULTI; FETCH a; EXEC", "[1]").await;
    for call in ["redis.call('flushdb')", "redis.call('GET','a')"] {
        redis.expect(&format!("EVAL {call} 0"), "-ERR Unknown Redis command").await;
    }
    redis.expect("EVAL \"return redis.call('Fetch', 'a')\" 0", "1").await;
    // `MGET` consists of `GET`s.
    redis.expect("MGET a a", "[1, 1]").await;
    redis.expect("COMMAND INFO flushdb get", "[nil, nil]").await;
    redis.expect("COMMAND LIST FILTERBY PATTERN flush*", "[flushall]").await;
    assert_contains(&server.refusal("--rename-command nothing x").await, &["no command"]);
}

#[tokio::test]
async fn each_start_applies_the_user_lines() {
    let mut server = Server::new();
    let mut redis = server.start_with_file(&["requirepass first", "user reader on nopass ~r:* +get"]).await;
    redis.expect("GET r:1", "-NOAUTH").await;
    redis.expect("AUTH first; SET r:1 a; ACL SETUSER added on >second ~* +get", "OK").await;
    redis.expect("ACL SETUSER reader +set; CONFIG SET requirepass third", "OK").await;
    redis.expect("AUTH first", "-WRONGPASS").await;
    redis.expect("AUTH reader any; GET r:1", "a").await;
    redis.expect("GET other", "-NOPERM").await;

    let mut redis = server.start_with_file(&["requirepass first", "user reader on nopass ~r:* +get"]).await;
    redis.expect("AUTH reader any; SET r:1 b", "-NOPERM").await;
    redis.expect("AUTH first", "OK").await;

    let mut redis = server.start_with_file(&["user default off"]).await;
    redis.expect("PING", "-NOAUTH").await;
    for login in ["AUTH first", "AUTH default any", "AUTH reader any"] {
        redis.expect(login, "-WRONGPASS").await;
    }
    redis.expect("AUTH added second; GET r:1", "a").await;

    server.start_with_file(&[]).await.expect("ACL USERS", "[added, default]").await;
}

#[tokio::test]
async fn an_acl_file_is_loaded_whole_and_saved() {
    let mut server = Server::new();
    let file = server.path("users.acl");
    fs::write(&file, "").unwrap();
    let mut redis = server.start_with_file(&["aclfile users.acl"]).await;
    redis.expect("ACL SETUSER app on nopass ~a* +get; ACL SAVE", "OK").await;
    let saved = fs::read_to_string(&file).unwrap();
    assert_contains(&saved, &["user app on nopass sanitize-payload ~a* resetchannels -@all +get\n", "user default on"]);

    fs::write(&file, "user one on\nuser two on +nothing\n").unwrap();
    redis.expect("ACL LOAD", "-ERR users.acl:2: user two: rule '+nothing'").await;
    redis.expect("ACL USERS", "[app, default]").await;

    let mut app = Redis::connect(&server.address).await;
    app.expect("AUTH app any; GET a", "nil").await;
    fs::write(&file, "user one on\n").unwrap();
    redis.expect("ACL LOAD; ACL USERS", "[default, one]").await;
    app.expect_closed().await;

    redis.expect("ACL SETUSER app; ACL SAVE", "OK").await;
    fs::write(&file, "user one on\n").unwrap();
    server.start_with_file(&["aclfile users.acl"]).await.expect("ACL USERS", "[default, one]").await;
}

#[tokio::test]
async fn denials_are_logged_and_passwords_are_not() {
    let mut server = Server::new();
    let mut admin = server.start_with_file(&["slowlog-log-slower-than 0", "user app on >hunter0 ~a* +@all"]).await;
    let mut monitor = Redis::connect(&server.address).await;
    monitor.expect("MONITOR", "OK").await;
    admin.expect("ACL SETUSER app >hunter1; ACL SETUSER app hunter2", "-ERR Error in ACL SETUSER").await;
    admin.expect("ACL DRYRUN app AUTH hunter3; CONFIG SET requirepass hunter4", "OK").await;

    let mut app = Redis::connect(&server.address).await;
    app.expect("AUTH hunter5 app", "-WRONGPASS").await;
    app.expect("AUTH app hunter1; GET b1", "-NOPERM").await;
    app.expect("MULTI; GET b2; EXEC", "-EXECABORT").await;
    app.expect("EVAL \"redis.call('incr', 'a') redis.pcall('get', 'b3')\" 0; GET a", "1").await;

    let acl_log = admin.last_reply("ACL LOG").await;
    assert_contains(&acl_log, &["toplevel, object, b1", "multi, object, b2", "lua, object, b3", "reason, auth"]);
    assert_eq!(server.log().matches("User app has no permissions to access a key").count(), 3);
    assert!(!server.log().contains("'b"), "the log names a key");
    let mut seen = [acl_log, server.log(), admin.last_reply("SLOWLOG GET 100").await].concat();
    admin.expect("ECHO finished", "finished").await;
    while !seen.contains("finished") {
        seen += &monitor.next().await.to_string();
    }
    assert!(!seen.contains("hunter"), "{seen}");
}

#[tokio::test]
async fn a_blocked_client_gets_nothing_after_its_revocation() {
    let mut server = Server::new();
    let mut admin = server.start_with_file(&["user admin on nopass ~* +@all"]).await;
    admin.expect("AUTH admin any", "OK").await;
    for (blocking, write, length) in [
        ("BLPOP a 0", "RPUSH a secret", "LLEN a"),
        ("BZPOPMIN a 0", "ZADD a 1 secret", "ZCARD a"),
        ("XREAD BLOCK 0 STREAMS a $", "XADD a * field secret", "XLEN a"),
    ] {
        admin.expect("DEL a; ACL SETUSER default allkeys", "OK").await;
        let mut blocked = Redis::connect(&server.address).await;
        blocked.send(&encode(blocking)).await;
        until_true("the client blocks", async || admin.ask("INFO clients").await.contains("blocked_clients:1")).await;
        // A change that leaves the permission does not end the wait.
        admin.expect("ACL SETUSER default -flushall; ACL SETUSER default +flushall", "OK").await;
        assert_contains(&admin.ask("INFO clients").await, &["blocked_clients:1"]);
        admin.expect("ACL SETUSER default resetkeys", "OK").await;
        admin.expect(&format!("{write}; {length}"), "1").await;
        assert_contains(&blocked.next().await.to_string(), &["NOPERM"]);
    }
}

#[tokio::test]
async fn without_the_directive_a_restart_undoes_config_set_requirepass_but_no_rule() {
    let mut server = Server::new();
    server.start("").await.expect("CONFIG SET requirepass first", "OK").await;
    Redis::connect(&server.address).await.expect("GET a", "-NOAUTH").await;
    let mut redis = server.start("").await;
    redis.expect("GET a", "nil").await;
    assert!(!server.log().contains("the default user has rules"), "{}", server.log());

    redis.expect("CONFIG SET requirepass first; ACL SETUSER default resetpass >second", "OK").await;
    let mut redis = server.start("").await;
    redis.expect("GET a", "-NOAUTH").await;
    redis.expect("AUTH second", "OK").await;
}

#[tokio::test]
async fn a_restart_in_a_cluster_undoes_no_revocation() {
    let options = "--databases 1 --requirepass first --user old on nopass --user app on >leaked";
    let (mut servers, restarts) = grow(options).await;
    let mut redis = Redis::connect(&servers[0].address).await;
    redis.expect("AUTH first; ACL DELUSER old; ACL SETUSER app resetpass >new", "OK").await;
    redis.expect("CONFIG SET requirepass second", "OK").await;

    let mut redis = servers[1].start(&format!("{} --user added on nopass", restarts[1])).await;
    for login in ["AUTH first", "AUTH old any", "AUTH app leaked"] {
        redis.expect(login, "-WRONGPASS").await;
    }
    for login in ["AUTH second", "AUTH added any", "AUTH app new"] {
        redis.expect(login, "OK").await;
    }
    assert_contains(&servers[1].log(), &["files lack: app, old"]);

    // A change of the directives still applies.
    let edited = restarts[1].replace("first", "third").replace(">leaked", ">leaked +ping");
    let mut redis = servers[1].start(&format!("{edited} --user added off")).await;
    redis.expect("AUTH third; ACL USERS", "[added, app, default]").await;
    redis.expect("AUTH added any", "-WRONGPASS").await;
    // The other rules of an edited line, and the other nodes' directives, stay revoked.
    let mut other = Redis::connect(&servers[2].address).await;
    until_true("the change has arrived", async || other.ask("AUTH third").await == "OK").await;
    for login in ["AUTH first", "AUTH app leaked"] {
        other.expect(login, "-WRONGPASS").await;
    }

    let mut redis = servers[1].start(&edited).await;
    redis.expect("AUTH third; ACL USERS", "[app, default]").await;
}

#[tokio::test]
async fn sort_with_get_needs_all_keys() {
    let mut server = Server::new();
    let mut redis = server.start_with_file(&["user default on nopass ~a* +@all"]).await;
    redis.expect("RPUSH a 2 1; SORT a BY nosort", "[2, 1]").await;
    for options in ["GET #", "GET a", "BY a*"] {
        redis.expect(&format!("SORT a {options}"), "-NOPERM").await;
    }
}

#[tokio::test]
async fn imports_and_backups_keep_the_rules() {
    let Some(source) = RedisServer::start().await else { return };
    let mut redis = Redis::connect(&source.address).await;
    let mut server = Server::new();
    let mut target = server.start("--databases 1 --requirepass pw").await;
    let import = format!("import redis://{} --users", source.address);
    let create = "ACL SETUSER app on >secret %R~a* +@read -strlen (+incr ~b?)";
    redis.expect(&format!("SET a 1; {create}; ACL SETUSER odd ~{}", "a".repeat(5000)), "OK").await;
    assert_contains(&server.admin(&import).unwrap_err(), &["user odd: rule '~aaa", "4096 bytes"]);
    target.expect("AUTH pw; ACL USERS", "[default]").await;
    redis.expect("ACL DELUSER odd", "1").await;
    server.admin(&import).unwrap();
    assert_contains(&server.admin("user grant app write").unwrap_err(), &["ACL SETUSER"]);
    server.admin("backup copy").unwrap();

    let mut restored = Server::new();
    restored.start("--databases 1 --requirepass pw").await;
    restored.admin(&format!("restore {}", server.path("copy").display())).unwrap();
    restored.start("--databases 1 --requirepass pw").await;
    for address in [&server.address, &restored.address] {
        let mut app = Redis::connect(address).await;
        app.expect("GET a", "-NOAUTH").await;
        app.expect("AUTH app secret; GET a", "1").await;
        app.expect("STRLEN a", "-NOPERM").await;
        app.expect("INCR b1", "1").await;
    }
}

#[tokio::test]
async fn imports_and_restores_give_a_password_only_to_a_server_without_one() {
    let Some(source) = RedisServer::start().await else { return };
    Redis::connect(&source.address).await.expect("SET a 1; CONFIG SET requirepass source", "OK").await;
    let import = format!("import redis://:source@{} --users", source.address);
    let mut open = Server::new();
    open.start("--databases 1").await;
    open.admin(&import).unwrap();
    let mut redis = Redis::connect(&open.address).await;
    redis.expect("GET a", "-NOAUTH").await;
    redis.expect("AUTH source; GET a", "1").await;
    open.admin("backup copy").unwrap();

    for command in [import, format!("restore {}", open.path("copy").display())] {
        let mut closed = Server::new();
        closed.start("--databases 1 --requirepass own").await;
        closed.admin(&command).unwrap();
        let mut redis = Redis::connect(&closed.address).await;
        redis.expect("AUTH source", "-WRONGPASS").await;
        redis.expect("AUTH own; GET a", "1").await;
    }
}

#[tokio::test]
async fn a_selector_that_cannot_read_reveals_no_name() {
    let mut server = Server::new();
    let mut writer = server.start("--databases 1 --notify-keyspace-events E$").await;
    writer.expect("ACL SETUSER app on >pw ~own:* &* +@all (+set ~*)", "OK").await;
    let mut cache = Redis::connect(&server.address).await;
    cache.expect("HELLO 3 AUTH app pw; CLIENT TRACKING ON BCAST", "OK").await;
    let mut subscriber = Redis::connect(&server.address).await;
    subscriber.last_reply("AUTH app pw; SUBSCRIBE __keyevent@0__:set").await;

    writer.expect("SET secret 1", "OK").await;
    cache.expect_next("[invalidate, nil]").await;
    writer.expect("SET own:1 1", "OK").await;
    subscriber.expect_next("[message, __keyevent@0__:set, own:1]").await;
}

#[tokio::test]
async fn loading_an_acl_file_keeps_a_password_that_it_does_not_define() {
    let mut server = Server::new();
    fs::write(server.path("users.acl"), "user app on\n").unwrap();
    let mut redis = server.start_with_file(&["aclfile users.acl"]).await;
    redis.expect("CONFIG SET requirepass secret; ACL LOAD", "OK").await;
    let mut other = Redis::connect(&server.address).await;
    other.expect("GET a", "-NOAUTH").await;
    other.expect("AUTH secret; GET a", "nil").await;
}
