//! Keyspace notifications, client-side caching and `WAIT`, across nodes and failures.

use crate::differential::connection::{Connection, Value};
use crate::redis::{Redis, encode};
use crate::servers::{GATEWAY, Nodes};

/// A RESP3 connection that collects its invalidations.
struct Cache {
    connection: Connection,
    dropped: Vec<String>,
}

impl Cache {
    fn open(nodes: &Nodes, options: &str) -> Cache {
        let mut cache = Cache { connection: Connection::open(nodes.address(GATEWAY)), dropped: vec![] };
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
