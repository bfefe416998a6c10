//! Runs every operation of every protocol with every set of permissions. An operation must be denied if and only if a
//! required permission is missing.
//!
//! The tables are compared with the operations that the node supports, so a missing entry fails the test.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::access::Right::{self, Admin, Read, Watch, Write};
use kv_core::access::UserChange;
use kv_core::bucket::OnSiblings;
use kv_core::id::{NodeId, StoreId};
use kv_core::key::Key;
use kv_core::request::{Change, Condition, Edit, Operation, Options, Request};
use kv_core::ring::change::Action;
use kv_test_support::inspection::counter;
use kv_test_support::resp::Reply;
use kv_test_support::wait::until_true;
use kv_wire::access::AccessRequest;
use kv_wire::change::ChangeRequest;
use kv_wire::client::{BackupCommand, ClientRequest};
use kv_wire::history::{HistoryCommand, HistoryRequest};
use kv_wire::index::IndexChange;
use kv_wire::list::ListRequest;
use kv_wire::message::ToNode;
use kv_wire::report::Inspect;
use kv_wire::resharding::{ReshardCommand, ReshardRequest};
use kv_wire::restore::{ImportPage, RestorePage};
use kv_wire::tree::TreeRequest;
use serde::de::DeserializeOwned;

use super::{Locked, grants};

#[derive(Clone, Copy, Debug)]
pub enum Takes {
    Nothing,
    All(&'static [Right]),
    Any(&'static [Right]),
}

const LOGIN: Takes = Takes::All(&[]);
const READ: Takes = Takes::All(&[Read]);
const WRITE: Takes = Takes::All(&[Write]);
const BOTH: Takes = Takes::All(&[Read, Write]);
const WATCH: Takes = Takes::All(&[Watch]);
const ADMIN: Takes = Takes::All(&[Admin]);
const PROGRESS: Takes = Takes::Any(&[Watch, Admin]);
const ANY: Takes = Takes::Any(&Right::ALL);

impl Takes {
    /// `has` is `None` for an unauthenticated client.
    pub fn is_met(self, has: Option<&[Right]>) -> bool {
        match (self, has) {
            (Takes::Nothing, _) => true,
            (_, None) => false,
            (Takes::All(rights), Some(has)) => rights.iter().all(|right| has.contains(right)),
            (Takes::Any(rights), Some(has)) => rights.iter().any(|right| has.contains(right)),
        }
    }
}

/// `SHA` stands for the digest of `return 1`, which is loaded first.
const RESP: [(Takes, &str); 31] = [
    (
        LOGIN,
        r#"SCRIPT LOAD "return 1"; SCRIPT EXISTS SHA; EVAL "return 1" 0; PING; ECHO a; HELLO; ACL WHOAMI; SELECT 0; CLIENT ID; COMMAND COUNT;
        INFO; TIME; MULTI; EXEC; DISCARD; UNWATCH; KV.QUORUM;
        SENTINEL MASTERS; CLUSTER SLOTS; ROLE; READONLY; READWRITE; ASKING"#,
    ),
    (
        READ,
        r#"GET k; STRLEN k; GETRANGE k 0 1; SUBSTR k 0 1; GETBIT k 0; BITCOUNT k; TYPE k; TTL k; PTTL k; EXPIRETIME k; PEXPIRETIME k; MGET k l;
        DUMP k; EXISTS k; TOUCH k; LCS k l; SCAN 0; KEYS *; RANDOMKEY; DBSIZE; WATCH k; EVAL_RO "return 1" 1 k; EVALSHA_RO SHA 1 k; MEMORY USAGE k; KV.GET k"#,
    ),
    (WRITE, "SET k 1; SETEX k 99 1; PSETEX k 99000 1; MSET k 1 l 1; DEL k; UNLINK k; KV.SET k 1; KV.DEL k"),
    (
        BOTH,
        r#"COPY there l; SET k 1 NX; SET k 1 GET; SET k 1 IFEQ 1; SETNX k 1; GETSET k 1; GETDEL k; GETEX k EX 99; DELEX k; APPEND k 1; SETRANGE k 0 1; INCR k;
        DECR k; INCRBY k 1; DECRBY k 1; INCRBYFLOAT k 1; SETBIT k 0 1; EXPIRE k 99; PEXPIRE k 99; EXPIREAT k 99; PEXPIREAT k 99; PERSIST k;
        MSETNX k 1; RENAME k l; RENAMENX k l; EVAL "return 1" 1 k; EVALSHA SHA 1 k; KV.RESOLVE k 1; FLUSHDB; FLUSHALL"#,
    ),
    (
        READ,
        "HGET h a; HMGET h a; HLEN h; HSTRLEN h a; HEXISTS h a; HKEYS h; HVALS h; HGETALL h; HRANDFIELD h; HSCAN h 0;
        SCARD s; SISMEMBER s a; SMISMEMBER s a; SMEMBERS s; SRANDMEMBER s; SSCAN s 0; SINTER s t; SUNION s t; SDIFF s t;
        SINTERCARD 2 s t; ZCARD z; ZSCORE z a; ZMSCORE z a; ZRANK z a; ZREVRANK z a; ZCOUNT z 0 1; ZLEXCOUNT z - +;
        ZRANGE z 0 1; ZREVRANGE z 0 1; ZRANGEBYSCORE z 0 1; ZREVRANGEBYSCORE z 1 0; ZRANGEBYLEX z - +;
        ZREVRANGEBYLEX z + -; ZRANDMEMBER z; ZSCAN z 0; ZUNION 2 z y; ZINTER 2 z y; ZDIFF 2 z y; ZINTERCARD 2 z y;
        LLEN q; LINDEX q 0; LRANGE q 0 1; LPOS q a",
    ),
    (
        BOTH,
        "HSET h a 1; HMSET h a 1; HSETNX h a 1; HINCRBY h a 1; HINCRBYFLOAT h a 1; HDEL h a; SADD s a; SMOVE s t a;
        SREM s a; SPOP s; SINTERSTORE u s t; SUNIONSTORE u s t; SDIFFSTORE u s t; ZADD z 1 a; ZINCRBY z 1 a; ZREM z a;
        ZREMRANGEBYRANK z 0 1; ZREMRANGEBYSCORE z 0 1; ZREMRANGEBYLEX z - +; ZPOPMIN z; ZPOPMAX z; ZMPOP 2 z y MIN;
        BZPOPMIN z y 0.001; BZPOPMAX z y 0.001; BZMPOP 0.001 2 z y MIN; ZRANGESTORE x z 0 1; ZUNIONSTORE x 2 z y;
        ZINTERSTORE x 2 z y; ZDIFFSTORE x 2 z y; LPUSH q a; RPUSH q a; LPUSHX q a; RPUSHX q a; LSET q 0 a;
        LINSERT q BEFORE a b; LTRIM q 0 9; LREM q 1 b; LPOP q; RPOP q; LMPOP 2 q r LEFT; LMOVE q r LEFT LEFT;
        RPOPLPUSH q r; BLPOP q r 0.001; BRPOP q r 0.001; BLMPOP 0.001 2 q r LEFT; BLMOVE q r LEFT LEFT 0.001;
        BRPOPLPUSH q r 0.001",
    ),
    (
        READ,
        "BITPOS k 1; BITFIELD_RO k GET u8 0; PFCOUNT p o; OBJECT ENCODING k; SORT q; SORT_RO q BY w*; XLEN e;
        XRANGE e - +; XREVRANGE e + -; XREAD STREAMS e f 0 0; XREAD BLOCK 1 STREAMS e $; XPENDING e g; XINFO STREAM e;
        GEOPOS g a; GEOHASH g a; GEODIST g a b; GEOSEARCH g FROMMEMBER a BYRADIUS 1 m; GEORADIUS g 0 0 1 m;
        GEORADIUS_RO g 0 0 1 m; GEORADIUSBYMEMBER g a 1 m; GEORADIUSBYMEMBER_RO g a 1 m; HTTL h FIELDS 1 a;
        HPTTL h FIELDS 1 a; HEXPIRETIME h FIELDS 1 a; HPEXPIRETIME h FIELDS 1 a",
    ),
    (
        BOTH,
        "BITFIELD k SET u8 0 1; BITOP OR l k; PFADD p a; PFMERGE o p; SORT q STORE r; XADD e * f v; XTRIM e MAXLEN 9;
        XDEL e 1; XSETID e 1; XGROUP CREATE e g 0; XREADGROUP GROUP g c STREAMS e >; XACK e g 1; XCLAIM e g c 0 1;
        XAUTOCLAIM e g c 0 0; GEOADD g 0 0 a; GEOSEARCHSTORE x g FROMMEMBER a BYRADIUS 1 m; GEORADIUS g 0 0 1 m STORE x;
        GEORADIUSBYMEMBER g a 1 m STOREDIST x; HEXPIRE h 99 FIELDS 1 a; HPEXPIRE h 99 FIELDS 1 a;
        HEXPIREAT h 99 FIELDS 1 a; HPEXPIREAT h 99 FIELDS 1 a; HPERSIST h FIELDS 1 a; MOVE k 1; HGETEX h FIELDS 1 a;
        RESTORE r 0 x; RESTORE-ASKING r 0 x; HSETEX h FIELDS 1 a 1; HGETDEL h FIELDS 1 a",
    ),
    (LOGIN, "WAIT 0 1; WAITAOF 0 0 1; OBJECT HELP; COMMAND GETKEYS GET k; CLIENT REPLY ON; CLIENT TRACKING OFF"),
    (WRITE, "PUBLISH c m; SPUBLISH c m"),
    (READ, "SUBSCRIBE c; PSUBSCRIBE c*; SSUBSCRIBE c"),
    (LOGIN, "UNSUBSCRIBE; PUNSUBSCRIBE; SUNSUBSCRIBE; PUBSUB CHANNELS"),
    (WATCH, "INFO memory; INFO stats; INFO clients; INFO kv; CONFIG GET *; INFO commandstats; SLOWLOG GET"),
    (WATCH, "INFO latencystats; LATENCY HISTOGRAM"),
    (ADMIN, "SCRIPT FLUSH; CONFIG SET notify-keyspace-events Ex; CONFIG RESETSTAT; SLOWLOG RESET; SHUTDOWN"),
    (
        ADMIN,
        "ACL SETUSER x bad; ACL GETUSER x; ACL DELUSER default; ACL LIST; ACL USERS; ACL LOG; ACL DRYRUN x ping;
        ACL LOAD; ACL SAVE; FUNCTION LOAD x; FUNCTION DELETE x; FUNCTION FLUSH",
    ),
    (ADMIN, "SAVE; BGSAVE; BGREWRITEAOF; SYNC; PSYNC ? -1; REPLCONF; REPLICAOF NO ONE; SLAVEOF NO ONE"),
    (ADMIN, "CLIENT PAUSE 0; CLIENT UNPAUSE"),
    (WATCH, "LASTSAVE"),
    (LOGIN, "FUNCTION LIST; FCALL f 0"),
    (READ, "FCALL_RO f 1 k; CLUSTER COUNTKEYSINSLOT 1; CLUSTER GETKEYSINSLOT 1 1"),
    (BOTH, "FCALL f 1 k"),
    (READ, "JSON.MGET j k $; JSON.DEBUG MEMORY j; CLUSTERSCAN 0; CLUSTER SLOT-STATS SLOTSRANGE 0 0"),
    (BOTH, "JSON.MSET j $ 1 k $ 1; MSETEX 2 k 1 l 1; SET k 1 IFDNE x"),
    // A change also needs permissions on the prefixes of its index, which `redis/search.rs` tests.
    (READ, "FT.CREATE i SCHEMA t TAG; FT.DROPINDEX i; FT.ALIASADD a i; FT.ALIASUPDATE a i; FT.ALIASDEL a"),
    (READ, "FT.SEARCH i *; FT.AGGREGATE i *; FT.INFO i; FT.TAGVALS i t; FT.HYBRID i SEARCH * VSIM @v a"),
    (READ, "FT.ALTER i SCHEMA ADD u TAG"),
    (LOGIN, "FUNCTION DUMP; MODULE LIST; FT._LIST; FT.CURSOR READ i 1"),
    (ADMIN, "FUNCTION RESTORE x; SCRIPT SHOW SHA; COMMANDLOG RESET SLOW"),
    (WATCH, "MONITOR"),
    (Takes::Nothing, "AUTH a b; RESET; QUIT"),
];

/// Adds the commands on one key that [`RESP`] does not list. A write among them needs both permissions.
async fn resp(locked: &Locked, user: &str) -> Vec<(Takes, String)> {
    let mut all = rows(&RESP);
    let Reply::Array(commands) = locked.redis(user).await.pipeline(&["COMMAND"]).await.remove(0) else { panic!() };
    for command in commands {
        if let Reply::Array(fields) = command
            && let [name, Reply::Integer(arity), flags, Reply::Integer(1), Reply::Integer(1), ..] = &fields[..]
            && let name = name.to_string().trim_matches('"').to_uppercase()
            && all.iter().all(|(_, row)| row.split(' ').next() != Some(&name))
        {
            let takes = if flags.to_string().contains("readonly") { READ } else { BOTH };
            all.insert(0, (takes, name + &" 1".repeat(arity.unsigned_abs() as usize - 1)));
        }
    }
    all
}

/// Paths as in `/openapi.json`. Bucket paths also cover their equivalents under `/types/{type}`.
const HTTP: [(Takes, &str); 9] = [
    (Takes::Nothing, "GET /ping; GET /health/live; GET /health/ready; GET /health/cluster"),
    (LOGIN, "GET /; GET /openapi.json; GET /types/{type}/props; GET /ui/api/session; GET /ui/api/ring"),
    (ANY, "GET /buckets/{bucket}/props; GET /riak/{bucket}"),
    (
        READ,
        "GET /buckets/{bucket}/keys/{key}; HEAD /buckets/{bucket}/keys/{key}; GET /riak/{bucket}/{key}; HEAD /riak/{bucket}/{key};
        GET /buckets/{bucket}/keys?keys=true; GET /buckets/{bucket}/keys?keys=stream; GET /riak/{bucket}?keys=true;
        GET /buckets?buckets=true; GET /riak?buckets=stream;
        GET /buckets/{bucket}/datatypes/{key}; GET /buckets/{bucket}/counters/{key};
        GET /ui/api/search?bucket=b&index=i&query=*;
        GET /ui/api/buckets; GET /ui/api/keys?bucket=b; GET /ui/api/key?bucket=b&key=k;
        GET /ui/api/download?bucket=b&key=k; GET /ui/api/locate?bucket=b&key=k; GET /ui/api/elements?bucket=b&key=k",
    ),
    (
        WRITE,
        "PUT /buckets/{bucket}/keys/{key}; POST /buckets/{bucket}/keys/{key}; DELETE /buckets/{bucket}/keys/{key}; POST /buckets/{bucket}/keys;
        PUT /riak/{bucket}/{key}; POST /riak/{bucket}/{key}; DELETE /riak/{bucket}/{key}; POST /riak/{bucket}",
    ),
    (
        BOTH,
        "PUT /buckets/{bucket}/keys/{key}?returnbody=true; POST /buckets/{bucket}/datatypes;
        POST /buckets/{bucket}/datatypes/{key}; POST /buckets/{bucket}/counters/{key};
        PUT /ui/api/key?bucket=b&key=k; DELETE /ui/api/key?bucket=b&key=k;
        PUT /ui/api/key?bucket=b&key=k&vtag=0; POST /ui/api/resolve?bucket=b&key=k;
        POST /ui/api/elements?bucket=b&key=k",
    ),
    (
        WATCH,
        "GET /stats; GET /metrics; GET /ui/api/nodes; GET /ui/api/history; GET /ui/api/zones; GET /ui/api/workload;
        GET /ui/api/keyspace; GET /ui/api/indexes",
    ),
    (PROGRESS, "GET /ui/api/cluster"),
    (ADMIN, "PUT /buckets/{bucket}/props; DELETE /buckets/{bucket}/props; PUT /riak/{bucket}; PUT /types/{type}/props"),
];

/// Requests that would change the cluster are built to fail for a reason other than authorization.
pub fn native(key: &Key) -> Vec<(Takes, ToNode)> {
    let (id, timeout_ms) = (0, 30_000);
    let call =
        |operation| ToNode::Call { id, epoch: None, request: Request { operation, options: Options::default() } };
    let show = |what| ToNode::Inspect { id, what };
    let tree = |request| ToNode::Tree { id, timeout_ms, request };
    let change = |request| tree(TreeRequest::Change(request));
    let access = |request| ToNode::Access { id, timeout_ms, request };
    let bucket = key.bucket.clone();
    let key = || key.clone();
    let path = || "/no/such".to_string();
    let none = Bytes::new;
    let edit =
        Edit { condition: Condition::Present, change: Change::Delete, fetch: false, on_siblings: OnSiblings::Newest };
    let request = ListRequest { bucket, prefix: none(), cursor: None, keys_max: 100, values: true };
    vec![
        (LOGIN, ToNode::Ping(0)),
        (LOGIN, show(Inspect::Ring)),
        (LOGIN, tree(TreeRequest::Buckets)),
        (READ, call(Operation::Get { key: key() })),
        (READ, ToNode::List { id, timeout_ms, request }),
        (READ, show(Inspect::Locate(key()))),
        (
            WRITE,
            call(Operation::Put {
                key: key(),
                value: none(),
                metadata: None,
                context: None,
                ttl_ms: None,
                blind: None,
            }),
        ),
        (WRITE, call(Operation::Delete { key: key(), context: None })),
        (BOTH, call(Operation::Edit { key: key(), edit })),
        (WATCH, show(Inspect::Status)),
        (WATCH, show(Inspect::Stats)),
        (WATCH, show(Inspect::Tombstones(None))),
        (PROGRESS, show(Inspect::Service)),
        (PROGRESS, show(Inspect::Cluster)),
        (PROGRESS, show(Inspect::Transfers)),
        (PROGRESS, show(Inspect::Hints)),
        (PROGRESS, show(Inspect::AntiEntropy)),
        (PROGRESS, change(ChangeRequest::Plan)),
        (PROGRESS, change(ChangeRequest::Progress)),
        (PROGRESS, access(AccessRequest::Doors)),
        (WATCH, ToNode::Extension { id: 0, request: ClientRequest::Workload.encode() }),
        (ADMIN, call(Operation::Merge { key: key(), object: none(), held_ms: None })),
        (ADMIN, show(Inspect::Repair { bucket: None, all: false })),
        (ADMIN, tree(TreeRequest::Get { path: path(), sync: false })),
        (ADMIN, tree(TreeRequest::List { path: path(), recursive: false, sync: false })),
        (ADMIN, tree(TreeRequest::Create { path: path(), data: none(), sequential: false, held: false })),
        (ADMIN, tree(TreeRequest::Set { path: path(), data: none(), expected: None })),
        (ADMIN, tree(TreeRequest::Delete { path: path(), expected: None })),
        (ADMIN, tree(TreeRequest::Watch { path: path(), subtree: false, seen: None, wait_ms: 1 })),
        (ADMIN, tree(TreeRequest::SetBucket { bucket: "bucket".into(), properties: vec![] })),
        (ADMIN, change(ChangeRequest::Stage(Action::Leave { node: NodeId(9) }))),
        (ADMIN, change(ChangeRequest::Clear)),
        (ADMIN, change(ChangeRequest::Commit { version: 99, force: false })),
        (ADMIN, change(ChangeRequest::TurnBack { number: 99 })),
        (ADMIN, change(ChangeRequest::Forget { store: StoreId(9) })),
        (ADMIN, change(ChangeRequest::AutoRemove { after_ms: None })),
        (ADMIN, access(AccessRequest::Users { wait: false })),
        (ADMIN, access(AccessRequest::Change { user: "nobody".into(), change: UserChange::Remove })),
    ]
}

pub fn extensions(bucket: &'static str) -> [(Takes, ClientRequest); 22] {
    [
        (LOGIN, ClientRequest::Capabilities),
        (LOGIN, ClientRequest::Clock),
        (LOGIN, ClientRequest::Impaired),
        (LOGIN, ClientRequest::ShardRoutes),
        (WATCH, ClientRequest::Shards),
        (WATCH, ClientRequest::Reshardings),
        (ADMIN, ClientRequest::Reshard(ReshardRequest { bucket: "none".into(), command: ReshardCommand::Cancel })),
        (ADMIN, ClientRequest::DropBucket { bucket: "none".into(), only_checks: true }),
        (PROGRESS, ClientRequest::ShardPlan),
        (WATCH, ClientRequest::Problems),
        (LOGIN, ClientRequest::AvoidedNodes),
        (WATCH, ClientRequest::BrokenLinks),
        (PROGRESS, ClientRequest::Losses),
        (ADMIN, ClientRequest::AcceptLoss(Default::default())),
        (WATCH, ClientRequest::IndexReports),
        (PROGRESS, ClientRequest::Indexes(bucket.into())),
        (ADMIN, ClientRequest::ChangeIndex("b".into(), IndexChange::Drop("i".into()).into())),
        (WATCH, ClientRequest::Workload),
        (ADMIN, ClientRequest::Backup(BackupCommand::Roots { snapshot: 0 })),
        (
            ADMIN,
            ClientRequest::History(
                HistoryRequest { cluster: Default::default(), command: HistoryCommand::KeepLog { bytes: 0 } }.into(),
            ),
        ),
        (ADMIN, ClientRequest::Restore(RestorePage { held_ms: None, objects: vec![] })),
        (ADMIN, ClientRequest::Import(ImportPage { bucket: bucket.into(), replaces: true, keys: vec![] })),
    ]
}

fn rows(table: &[(Takes, &'static str)]) -> Vec<(Takes, String)> {
    table.iter().flat_map(|(takes, all)| all.split(';').map(|one| (*takes, one.trim().into()))).collect()
}

pub fn http() -> Vec<(Takes, String)> {
    let typed = rows(&HTTP).into_iter().filter(|(_, request)| request.contains(" /buckets"));
    typed.map(|(takes, request)| (takes, request.replace(" /", " /types/{type}/"))).chain(rows(&HTTP)).collect()
}

/// An enum's variant names, taken from serde's unknown-variant error. Each is prefixed with `before`, the text that
/// precedes it in `Debug` output.
fn variants<T: DeserializeOwned>(before: &str) -> Vec<String> {
    let error = serde_json::from_str::<T>("\"?\"").err().unwrap().to_string();
    let names: Vec<_> = error.split('`').skip(3).step_by(2).map(|name| format!("{before}{name}")).collect();
    assert!(names.len() > 1, "{error}");
    names
}

#[tokio::test]
async fn every_operation_is_in_the_tables() {
    let listed: String = native(&Key::bare("k")).iter().map(|(_, message)| format!("\n{message:?}")).collect();
    let listed = format!("{listed} {:?}", extensions("b"));
    let asked = |kind| format!("\n{kind} {{ id: 0, timeout_ms: 30000, request: ");
    let all = [
        variants::<ToNode>("\n"),
        variants::<ClientRequest>("), "),
        variants::<Operation>("operation: "),
        variants::<Inspect>("what: "),
        variants::<TreeRequest>(&asked("Tree")),
        variants::<ChangeRequest>("Change("),
        variants::<AccessRequest>(&asked("Access")),
    ];
    for variant in all.concat() {
        assert!([' ', '(', ')'].iter().any(|end| listed.contains(&format!("{variant}{end}"))), "{variant} is not");
    }

    let locked = Locked::start().await;
    locked.add("web", vec![]).await;
    let commands = locked.redis("web").await.ask("COMMAND LIST").await.to_uppercase();
    let before = |rows: Vec<(Takes, String)>, end| {
        BTreeSet::from_iter(rows.iter().map(|(_, row)| row.split(end).next().unwrap().to_string()))
    };
    let names = commands.split('"').skip(1).step_by(2).filter(|name| !name.contains('|'));
    assert_eq!(before(resp(&locked, "web").await, ' '), names.map(String::from).collect());

    let described = locked.http("web", "GET", "/openapi.json").await.json();
    let described = described["paths"].as_object().unwrap().iter().flat_map(|(path, item)| {
        let methods = item.as_object().unwrap().keys().filter(|method| *method != "parameters");
        methods.map(move |method| format!("{} {path}", method.to_uppercase()))
    });
    assert_eq!(before(http(), '?'), described.collect());
}

#[tokio::test]
async fn each_is_refused_exactly_if_a_grant_is_missing() {
    let locked = Locked::start().await;
    locked.add("lister", vec![]).await;
    for set in 0..1 << Right::ALL.len() {
        let has = Vec::from_iter(Right::ALL.into_iter().filter(|right| set >> *right as u8 & 1 == 1));
        locked.add(&format!("set{set}"), grants(&has, None, None)).await;
        try_all(&locked, &format!("set{set}"), Some(&has)).await;
    }
    locked.add("elsewhere", grants(&[Read, Write, Admin], Some("another"), None)).await;
    try_all(&locked, "elsewhere", Some(&[])).await;
    try_all(&locked, "nobody", None).await;
}

#[tokio::test]
async fn every_denied_command_is_audited() {
    const SCRIPT: &str =
        "EVAL \"local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err\" 0";
    for is_transactional in [false, true] {
        let locked = Locked::start().await;
        locked.add("owner", grants(&[Read, Write], None, None)).await;
        locked.add("web", grants(&[Read, Write], Some("default"), Some("web:"))).await;
        if is_transactional {
            locked.admin.set_bucket("default", [("transactions", "true")]).await.unwrap();
            let mut owner = locked.redis("owner").await;
            let create = "FT.CREATE i PREFIX 1 private: SCHEMA t TAG";
            until_true("the index is created", async || owner.ask(create).await == "OK").await;
            owner.expect("FT.ALIASADD old i", "OK").await;
        }
        let mut commands = resp(&locked, "web").await;
        commands.retain(|(takes, _)| !matches!(takes, Takes::Nothing));
        commands.extend(rows(&[(BOTH, "FT.CREATE j SCHEMA t TAG; FT.DROPINDEX i DD; FT.ALIASDEL old; COPY web:a b")]));

        let mut audited = counter(&locked.admin, 1, "requests_denied").await;
        let mut denied = BTreeSet::new();
        for (_, command) in &commands {
            let mut redis = locked.redis("web").await;
            let in_script = vec![format!("{SCRIPT} {command}")];
            let in_transaction = vec!["MULTI".into(), command.clone(), "EXEC".into()];
            for request in [in_script, in_transaction, vec![command.clone()]] {
                let replies =
                    format!("{:?}", redis.pipeline(&request).await.iter().map(Reply::to_string).collect::<Vec<_>>());
                let total = counter(&locked.admin, 1, "requests_denied").await;
                // In an ordinary bucket, a script's messages are checked after its reply has been computed.
                let is_dropped = !is_transactional && request[0].starts_with(SCRIPT) && command.contains("PUBLISH");
                let is_denied = replies.contains("NOPERM") || is_dropped;
                assert_eq!(total - audited, u64::from(is_denied), "{request:?}: {replies}");
                if total > audited {
                    denied.insert(request.join("; "));
                }
                audited = total;
            }
        }
        // Only the leader of a transactional bucket can decide these.
        let on_leader = denied.iter().filter(|request| request.contains("FT.") || request.starts_with(SCRIPT)).count();
        assert!(denied.len() > 400 && (on_leader > 200 || !is_transactional), "{} and {on_leader}", denied.len());
    }
}

async fn try_all(locked: &Locked, user: &str, has: Option<&[Right]>) {
    let judge = |takes: Takes, what: &str, answer: String, is_refused: bool| {
        assert_eq!(is_refused, !takes.is_met(has), "{what} takes {takes:?}, {user} has {has:?}: {answer}");
    };
    match locked.native(user).await {
        Err(error) => judge(LOGIN, "a greeting", error.to_string(), true),
        Ok(mut connection) => {
            for (takes, request) in extensions("b") {
                let answer = format!("{:?}", connection.request([request.encode()]).await);
                judge(takes, &format!("{request:?}"), answer.clone(), answer.contains("Err(Denied"));
            }
            for (takes, message) in native(&Key::bare("k")) {
                let answer = format!("{:?}", connection.ask(&message).await);
                judge(takes, &format!("{message:?}"), answer.clone(), answer.contains("Err(Denied"));
            }
        }
    }
    locked.admin.put("there", "v").await.unwrap();
    let mut redis = locked.redis(user).await;
    for (takes, command) in resp(locked, "lister").await {
        let answer = redis.ask(&command.replace(" SHA", " e0e1f9fabfc9d4800c877a703b823ac0578ff8db")).await;
        judge(takes, &command, answer.clone(), answer.starts_with(if has.is_some() { "-NOPERM" } else { "-NOAUTH" }));
    }
    for (takes, request) in http() {
        let (method, path) = request.split_once(' ').unwrap();
        let answer = locked.http(user, method, &path.replace(['{', '}'], "")).await;
        match user == "elsewhere" && (path.contains("buckets=") || path.ends_with("/api/buckets")) {
            true => assert_eq!(answer.json()["buckets"], serde_json::json!([])),
            false => {
                judge(takes, &request, answer.text().into(), answer.status == if has.is_some() { 403 } else { 401 })
            }
        }
    }
}
