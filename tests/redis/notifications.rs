//! Keyspace notifications, client-side caching and `WAIT`, across nodes and failures.

use kv_test_support::files;
use kv_test_support::libraries::{SCRIPTS, command, libraries};
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::{SOON, until, within};

use crate::redis::differential::connection::{Connection, Value};

/// A RESP3 connection that collects its invalidations.
struct Cache {
    connection: Connection,
    dropped: Vec<String>,
}

impl Cache {
    fn open(nodes: &Nodes, options: &str) -> Cache {
        let mut cache = Cache { connection: Connection::open(nodes.addresses.last().unwrap()), dropped: vec![] };
        assert_eq!(cache.run(&format!("HELLO 3; CLIENT TRACKING ON {options}")), "+OK");
        cache
    }

    /// Returns the last reply.
    fn run(&mut self, commands: &str) -> String {
        let replies = commands.split("; ").map(|command| {
            self.connection.send(&[&Vec::from_iter(command.split_whitespace().map(Vec::from))]).unwrap();
            std::iter::repeat_with(|| self.read()).flatten().next().unwrap()
        });
        Vec::from_iter(replies).pop().unwrap().to_string()
    }

    fn read(&mut self) -> Option<Value> {
        let value = self.connection.read().unwrap();
        let Value::Aggregate('>', parts) = &value else { return Some(value) };
        self.dropped.extend(parts[1].leaves().iter().map(|name| name.bytes().escape_ascii().to_string()));
        None
    }

    /// An empty name stands for the whole cache.
    fn expect(&mut self, names: &[&str]) {
        while self.dropped.len() < names.len() {
            assert_eq!(self.read(), None);
        }
        assert_eq!(std::mem::take(&mut self.dropped), names);
    }
}

#[tokio::test]
async fn clients_learn_of_changes_and_failovers() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let (redis, mut subscriber) = (&mut nodes.connect(GATEWAY).await, nodes.connect(GATEWAY).await);
    redis.expect("SELECT 1; CLIENT TRACKING ON", "-ERR client-side caching needs one order").await;
    redis.expect("CONFIG SET notify-keyspace-events KA", "-ERR keyspace notification needs one order").await;
    redis.expect("SELECT 0; CONFIG SET notify-keyspace-events Exh", "OK").await;
    each_tracking_mode_gets_its_keys(&nodes, &mut nodes.connect(2).await).await;

    redis.send(&["CLIENT REPLY SKIP", "INCR n", "CLIENT REPLY OFF", "INCR n", "NONSENSE"].map(encode).concat()).await;
    redis.expect("CLIENT REPLY ON", "OK").await;
    redis.expect("GET n", "2").await;
    redis.expect("SET a 1; SELECT 1; SET a 1; SADD b 1; WAIT 2 0", "2").await;

    let mut cache = Cache::open(&nodes, "");
    let leader = nodes.healthy_leader(0).await;
    nodes.cluster.kill(&[leader]);
    cache.expect(&[""]);
    for database in [1, 0] {
        let mut writer = nodes.connect(GATEWAY).await;
        writer.expect(&format!("SELECT {database}; SET a 2; WAIT 1 0"), "1").await;
        writer.expect("WAIT 2 100", "1").await;
    }

    subscriber.expect("PSUBSCRIBE *expired", "[psubscribe, *expired, 1]").await;
    redis.expect("SELECT 0; CONFIG GET notify-keyspace-events", "[notify-keyspace-events, hxE]").await;
    redis.expect("SET brief 1 PX 20; HSET h a 1 b 2; HPEXPIRE h 40 FIELDS 1 a", "[1]").await;
    subscriber.expect_next("[pmessage, *expired, __keyevent@0__:expired, brief]").await;
    subscriber.expect_next("[pmessage, *expired, __keyevent@0__:hexpired, h]").await;
}

async fn each_tracking_mode_gets_its_keys(nodes: &Nodes, writer: &mut Redis) {
    let [mut plain, mut opt_in, mut opt_out, mut prefix] =
        ["NOLOOP", "OPTIN", "OPTOUT", "BCAST PREFIX c"].map(|options| Cache::open(nodes, options));
    assert!(plain.run("SELECT 1").starts_with("-ERR client-side caching"));
    plain.run("GET own; SET own 1; MGET a b; EVAL return(redis.call('get','c')) 0");
    opt_in.run("CLIENT CACHING YES; MULTI; PTTL a; GET c; EXEC; GET b");
    opt_out.run("CLIENT CACHING NO; GET a; GET b");

    let (mut source, mut target) = (nodes.connect(3).await, nodes.connect(3).await);
    let id = target.last_reply("CLIENT ID").await;
    target.expect("SUBSCRIBE __redis__:invalidate", "[subscribe, __redis__:invalidate, 1]").await;
    writer.expect(&format!("CLIENT TRACKING ON REDIRECT {id}"), "-ERR The client ID").await;
    source.expect(&format!("CLIENT TRACKING ON REDIRECT {id}; GET b"), "nil").await;

    writer.expect("SET a 1; SET a 2; SET b 1; SET c 1 PX 1", "OK").await;
    plain.expect(&["a", "b", "c"]);
    opt_in.expect(&["a", "c"]);
    opt_out.expect(&["b"]);
    prefix.expect(&["c", "c"]);
    target.expect_next("[message, __redis__:invalidate, [b]]").await;

    nodes.cluster.patient_client().await.put("cart", "native").await.unwrap();
    prefix.expect(&["cart"]);
    writer.expect("FLUSHDB", "OK").await;
    plain.expect(&[""]);
}

#[tokio::test]
async fn a_subscriber_gets_every_event_or_is_disconnected() {
    const EVENTS: usize = 10_000;
    let timing = "[timing]\npeer_timeout_ms = 3000\nrequest_timeout_ms = 20000";
    let mut nodes = Nodes::prepare_exactly(GATEWAY, timing).run_transactional(&[0]).await;
    let (leader, mut subscriber) = (nodes.healthy_leader(0).await, nodes.connect(GATEWAY).await);
    subscriber.last_reply("CONFIG SET notify-keyspace-events E$; SUBSCRIBE __keyevent@0__:set").await;
    let script = format!("EVAL \"for i = 1, {EVENTS} do redis.call('set', i, 1) end\" 0");
    nodes.connect(leader).await.expect(&script, "nil").await;
    for key in 1..=EVENTS {
        subscriber.expect_next(&format!("[message, __keyevent@0__:set, {key}]")).await;
    }

    nodes.cluster.kill(&[leader]);
    nodes.connect(GATEWAY).await.expect("SET nothing-lost 1", "OK").await;
    subscriber.expect_next("[message, __keyevent@0__:set, nothing-lost]").await;
    nodes.run_all().await;

    let leader = nodes.healthy_leader(0).await;
    let (logged, broken) =
        (nodes.cluster.log(leader).len(), format!("no connection to peer {}", nodes.cluster.address(GATEWAY)));
    nodes.cluster.pause(GATEWAY);
    until("the link breaks", async || nodes.cluster.log(leader)[logged..].find(&broken)).await;
    nodes.connect(leader).await.expect("SET lost 1", "OK").await;
    nodes.cluster.kill(&[leader]);
    nodes.cluster.resume(GATEWAY);
    assert_eq!(within(SOON, "the subscriber is disconnected", subscriber.reply()).await, None);
}

#[tokio::test]
async fn clients_learn_only_of_keys_that_their_current_user_may_read() {
    let nodes = Nodes::start_single_transactional().await;
    let cli = |arguments| nodes.cluster.cli(arguments).unwrap();
    let secret = cli("user add web")["secret"].as_str().unwrap().to_owned();
    cli("user grant web read --bucket default --prefix open");
    cli("user grant web read --bucket redis-channels --prefix __key");
    let (mut writer, mut subscriber, mut target) =
        (nodes.connect(1).await, nodes.connect(1).await, nodes.connect(1).await);
    writer.expect("CONFIG SET notify-keyspace-events KE$", "OK").await;
    subscriber.expect(&format!("HELLO 3; PSUBSCRIBE *; AUTH web {secret}"), "OK").await;
    let id = target.last_reply(&format!("HELLO 3 AUTH web {secret}; CLIENT ID")).await;
    let _source = Cache::open(&nodes, &format!("BCAST PREFIX private REDIRECT {id}"));
    let mut caches = ["BCAST", ""].map(|options| Cache::open(&nodes, options));
    for (cache, login) in caches.iter_mut().zip(["AUTH", "HELLO 3 AUTH"]) {
        cache.run(&format!("MGET private open; {login} web {secret}"));
    }
    writer.expect("SET private 1", "OK").await;
    target.expect_next("[invalidate, nil]").await;
    caches.iter_mut().for_each(|cache| cache.expect(&[""]));

    writer.expect("SET private 2; SET open 1", "OK").await;
    caches.iter_mut().for_each(|cache| cache.expect(&["open"]));
    subscriber.expect_next("[pmessage, *, __keyspace@0__:open, set]").await;
    subscriber.expect_next("[pmessage, *, __keyevent@0__:set, open]").await;

    cli("user revoke web read --bucket default --prefix open");
    writer.expect("SET open 2", "OK").await;
    caches.iter_mut().for_each(|cache| cache.expect(&[""]));
    subscriber.expect("PING", "PONG").await;
    writer.expect("PUBLISH news 1", "0").await;
    subscriber.expect_closed().await;
}

#[tokio::test]
async fn a_connection_that_fills_the_tracking_table_does_not_evict_other_caches() {
    let nodes = Nodes::start_single_transactional().await;
    let (mut cache, mut other) = (Cache::open(&nodes, ""), nodes.connect(1).await);
    cache.run("GET before");
    other.expect("CLIENT TRACKING ON", "OK").await;
    let long = "z".repeat(4000);
    for batch in 0..170 {
        let names = String::from_iter((0..100).map(|index| format!(" z{batch}:{index}{long}")));
        other.expect(&format!("EXISTS{names}"), "0").await;
    }
    cache.run("MGET after changed; SET changed 1");
    cache.expect(&["changed"]);
}

#[tokio::test]
async fn the_cache_of_redis_py_works() {
    let Some(libraries) = libraries() else { return };
    let nodes = Nodes::start_single_transactional().await;
    let script = format!("{SCRIPTS}/redis_cache.py");
    let output = command("python3", &libraries).args([&script, nodes.address(1)]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn waitaof_counts_only_copies_that_are_fsynced() {
    let unsynced = Nodes::start(1).await;
    let mut redis = unsynced.connect(1).await;
    redis.expect("SET a 1; WAITAOF 0 0 0", "[0, 0]").await;
    redis.expect("WAITAOF 1 0 0", "-ERR WAITAOF cannot be used").await;

    let mut nodes = Nodes::prepare(3, "");
    for path in [1, 2, 3].map(|id| nodes.cluster.config(id)) {
        files::replace(&path, "never", "always");
    }
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET a 1; WAITAOF 1 2 0", "[1, 2]").await;
    redis.expect("WAITAOF 2 0 0", "-ERR value is out of range").await;
    nodes.cluster.stop(3).await;
    redis.expect("SET a 2; WAITAOF 1 2 50", "[1, 1]").await;
}
