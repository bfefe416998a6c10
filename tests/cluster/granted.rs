//! Authorization on the native, HTTP and Redis listeners.
//!
//! `table` covers every operation. This module has the test node, which requires TLS and authentication, and the tests
//! of grants that are limited to some keys.

mod acl;
mod extensions;
mod passwords;
mod secrets;
mod table;

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv::client::Client;
use kv_config::SyncPolicy;
use kv_core::access::{Grant, Right, Scope, UserChange};
use kv_core::listing::Cursor;
use kv_test_support::http::{Http, Response};
use kv_test_support::native::framed;
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::{SOON, until, until_true, within};
use kv_testing::{Cluster, free_addresses};
use kv_wire::access::Login;
use kv_wire::dial::{DialError, dial};
use kv_wire::frame::{FrameLimits, FrameReader};
use kv_wire::handshake::{Hello, Role};
use kv_wire::list::ListRequest;
use kv_wire::message::{ToClient, ToNode};
use kv_wire::net::Stream;
use kv_wire::tls::{Authority, Holder, Tls, Transport};
use kv_wire::tree::TreeRequest;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PARTITIONS: u32 = 4;
const CONNECTIONS_MAX: u32 = 40;

/// Creates a directory with `node.pem` and `ca.crt` for a `kv::testing` cluster.
pub fn certificates() -> TempDir {
    let (folder, valid) = (TempDir::new().unwrap(), UNIX_EPOCH..SystemTime::now() + Duration::from_secs(86_400));
    let authority = Authority::new(valid.clone()).unwrap();
    fs::write(folder.path().join("node.pem"), authority.issue(&Holder::node("testing", &[]), valid).unwrap()).unwrap();
    fs::write(folder.path().join("ca.crt"), authority.believed).unwrap();
    folder
}

/// One node that requires TLS and authentication, with all listeners enabled.
struct Locked {
    admin: Client,
    http: Http,
    resp: String,
    transport: Transport,
    cluster: Cluster,
    folder: TempDir,
}

struct Native(FrameReader<Stream>);

fn login(user: &str) -> Login {
    Login::of(user.as_bytes(), format!("secret-of-{user}").as_bytes())
}

fn grants(rights: &[Right], bucket: Option<&'static str>, prefix: Option<&'static str>) -> Vec<Grant> {
    let scope = Scope { bucket: bucket.map(Into::into), prefix: prefix.map(Into::into) };
    rights.iter().map(|right| Grant { scope: scope.clone(), right: *right }).collect()
}

fn basic(user: &str) -> String {
    format!("Authorization: Basic {}", BASE64_STANDARD.encode(format!("{user}:{}", login(user).secret.0)))
}

impl Locked {
    async fn start() -> Locked {
        let (folder, free) = (certificates(), free_addresses(2).unwrap());
        let (tls, http, resp) = (Tls::new(folder.path().join("node.pem")), Http(free[0].clone()), free[1].clone());
        let builder =
            Cluster::builder().set("transactional_databases", "false").nodes(1).sync(SyncPolicy::Never).configure(
                move |config| {
                    (config.node.http.listen, config.node.resp.listen) = (Some(free[0].clone()), Some(free[1].clone()));
                    (config.node.tls, config.cluster.partitions) = (Some(tls.clone()), PARTITIONS);
                    config.node.limits.connections_max = CONNECTIONS_MAX;
                    config.node.resp.password = Some("of-before".into());
                },
            );
        let cluster = builder.start().await.unwrap();
        let transport = Transport::new(Some(Tls::new(folder.path().join("ca.crt"))), false);
        Locked { admin: cluster.client().await.unwrap(), http, resp, transport, cluster, folder }
    }

    async fn change(&self, user: &str, change: UserChange) {
        assert_eq!(self.admin.change_user(user, change).await.unwrap().missing, []);
    }

    async fn add(&self, user: &str, grants: Vec<Grant>) {
        self.change(user, UserChange::Add(Some(login(user).secret.digest()))).await;
        self.change(user, UserChange::Grant(grants)).await;
    }

    async fn client(&self, user: &str) -> Client {
        let builder = Client::builder().servers(self.cluster.servers()).tls(self.folder.path().join("ca.crt"));
        builder.user(user, login(user).secret.0).connect().await.unwrap()
    }

    async fn native(&self, user: &str) -> Result<Native, DialError> {
        let hello = Hello::new(None, Role::User { name: "test".into(), login: login(user) });
        let (_, stream) = dial(&self.cluster.servers()[0], &hello, SOON, &self.transport).await?;
        Ok(Native(FrameReader::new(stream, FrameLimits::default())))
    }

    /// The connection is authenticated only if `user` exists.
    async fn redis(&self, user: &str) -> Redis {
        let mut redis = Redis::on(self.transport.connect(&self.resp, None).await.unwrap());
        redis.ask(&format!("AUTH {user} {}", login(user).secret.0)).await;
        redis
    }

    async fn http(&self, user: &str, method: &str, path: &str) -> Response {
        let stream = self.transport.connect(&self.http.0, None).await.unwrap();
        let body = if method.starts_with('P') { r#"{"props":{}}"# } else { "" };
        self.http.ask_on(stream, method, path, &[&basic(user), "Content-Type: application/json"], body).await
    }
}

impl Native {
    async fn ask(&mut self, message: &ToNode) -> ToClient {
        self.0.get_mut().write_all(&framed(&vec![message])).await.unwrap();
        self.0.read_one::<Vec<ToClient>>().await.unwrap().expect("an answer").remove(0)
    }
}

#[tokio::test]
async fn listings_show_what_may_be_read_and_nothing_else() {
    let locked = Locked::start().await;
    let mut own = BTreeSet::new();
    for (prefix, is_own) in [("a", false), ("b", true), ("c", false), ("e", true), ("f", false)] {
        for name in (0..12).map(|i| format!("{prefix}{i}")).chain([prefix.into()]) {
            locked.admin.put(&name, "v").await.unwrap();
            own.extend(is_own.then_some(name));
        }
    }
    locked.admin.put("b0", "v").bucket("salaries").await.unwrap();
    locked.admin.set_bucket("salaries", [("w", "all")]).await.unwrap();
    let prefixes = ["b", "b1", "d", "e"].map(|prefix| grants(&[Right::Read], Some("default"), Some(prefix)));
    locked.add("web", prefixes.concat()).await;

    let mut native = locked.native("web").await.unwrap();
    for keys_max in [1, 2, 100] {
        let (mut next, mut listed) = (Some(Cursor::START.encode()), vec![]);
        while let Some(cursor) = next {
            let after = Cursor::decode(&cursor, PARTITIONS).unwrap().after;
            assert!(after.iter().all(|name| own.contains(str::from_utf8(name).unwrap())), "a cursor names {after:?}");
            let request = ListRequest {
                bucket: "default".into(),
                prefix: "".into(),
                cursor: Some(cursor),
                keys_max,
                values: false,
            };
            let ToClient::Listed { result: Ok(page), .. } =
                native.ask(&ToNode::List { id: 0, timeout_ms: 30_000, request }).await
            else {
                panic!("no page");
            };
            listed.extend(page.keys.iter().map(|key| key.name.escape_ascii().to_string()));
            next = page.next;
        }
        listed.sort();
        assert_eq!(listed, Vec::from_iter(own.clone()));
    }
    let client = locked.client("web").await;
    let buckets = format!("{:?} {:?}", client.ring().buckets, client.tree(TreeRequest::Buckets).await.unwrap());
    assert!(!buckets.contains("salaries"), "{buckets}");

    let names = |text: &str| {
        BTreeSet::from_iter(text.rsplit('[').next().unwrap().split('"').skip(1).step_by(2).map(String::from))
    };
    let mut redis = locked.redis("web").await;
    assert_eq!(names(&redis.ask("KEYS *").await), own);
    assert_eq!(names(&redis.ask("SCAN 0 COUNT 1000").await), own);
    assert_eq!(redis.ask("DBSIZE").await, own.len().to_string());
    assert!(own.contains(redis.ask("RANDOMKEY").await.trim_matches('"')));
    assert_eq!(redis.ask("GET a1").await, redis.ask("GET none").await.replace("none", "a1"), "there or not");
    let info = redis.ask("INFO").await;
    assert!(info.contains("loading:0") && !info.contains("used_memory") && !info.contains("ring_epoch"), "{info}");
    assert_eq!(names(locked.http("web", "GET", "/buckets/default/keys?keys=true").await.text()), own);
    assert_eq!(locked.http("web", "GET", "/buckets?buckets=true").await.text(), r#"{"buckets":["default"]}"#);
}

#[tokio::test]
async fn what_is_refused_is_refused_whole_and_as_whose_it_was() {
    let locked = Locked::start().await;
    let both = [Right::Read, Right::Write];
    let web = [
        grants(&both, Some("default"), Some("own")),
        grants(&both, Some("db1"), None),
        grants(&both[..1], None, Some("seen")),
    ];
    locked.add("web", web.concat()).await;
    locked.add("drop", grants(&[Right::Write], None, None)).await;
    locked.admin.put("seen", "v").await.unwrap();
    for (user, commands, answers) in [
        ("web", "MSET own 1 other 2; GET own", "-NOPERM nil"),
        ("web", "RENAME seen own; GET own; COPY seen own; COPY other own2", "-NOPERM nil 1 -NOPERM"),
        ("web", "MULTI; DEL own; SET other 1; EXEC; EXISTS own", "OK QUEUED -NOPERM -EXECABORT 1"),
        ("web", "MULTI; GET seen; TTL seen; EXEC", r#"OK QUEUED QUEUED ["v", -1]"#),
        ("web", "MULTI; SELECT 1; SET other 1; EXEC; COPY other other DB 0", "OK QUEUED QUEUED [OK, OK] -NOPERM"),
        ("web", r#"EVAL "return redis.call('get', 'other')" 1 own; FLUSHDB; EXISTS own"#, "-ERR -NOPERM 1"),
        (
            "web",
            "INCR own3; AUTH drop secret-of-drop; SET own3 5; GET own3; RESET; PING",
            "1 OK OK -NOPERM RESET -NOAUTH",
        ),
        ("web", r#"MULTI; DEL own; EVAL "return 1" 1 other; EXEC; EXISTS own"#, "OK QUEUED -NOPERM -EXECABORT 1"),
        ("web", "MULTI; DEL own; COPY own other; FLUSHDB; EXEC; EXISTS own", "OK QUEUED -NOPERM -NOPERM -EXECABORT 1"),
        // Denied only when `EXEC` checks the commands again.
        (
            "web",
            "MULTI; DEL own; SELECT 1; AUTH drop secret-of-drop; GET a; EXEC; EXISTS own",
            "OK QUEUED QUEUED QUEUED QUEUED -NOPERM 1",
        ),
        ("drop", "MULTI; SET a 1; SET b 1 NX; EXEC; DEL a; SET a 1; DEL a", "OK QUEUED -NOPERM -EXECABORT 1 OK 1"),
        ("web", "RPUSH own4 a; LMOVE own4 other LEFT LEFT; BLPOP own4 other 0; LLEN own4", "1 -NOPERM -NOPERM 1"),
        ("web", "SADD own5 a; SMOVE own5 seen2 a; SUNIONSTORE own5 other; SCARD own5", "1 -NOPERM -NOPERM 1"),
        ("web", "SUNIONSTORE own6 own5 seen2; SUNIONSTORE seen2 own5; ZUNION 2 own5 other", "1 -NOPERM -NOPERM"),
        ("web", "AUTH drop wrong; ACL WHOAMI", r#"-WRONGPASS "web""#),
        ("drop", "SET own 1 GET; SET own 2; DEL own; AUTH web secret-of-web; GET own", "-NOPERM OK 1 OK nil"),
        (
            "nobody",
            "AUTH of-before; AUTH default of-before; HELLO 3; GET seen",
            "-WRONGPASS -WRONGPASS -NOAUTH -NOAUTH",
        ),
        ("nobody", "AUTH web secret-of-web; GET seen", r#"OK "v""#),
    ] {
        let replies = locked.redis(user).await.ask_all(&Vec::from_iter(commands.split("; "))).await.unwrap();
        let brief =
            |reply: String| if reply.starts_with('-') { reply.split(' ').next().unwrap().into() } else { reply };
        assert_eq!(
            Vec::from_iter(replies.iter().map(ToString::to_string).map(brief)).join(" "),
            answers,
            "{commands}: {replies:?}"
        );
    }
    assert_eq!(locked.http("drop", "PUT", "/buckets/default/keys/new?returnbody=true").await.status, 403);
    assert_eq!(locked.http("drop", "DELETE", "/buckets/default/keys/seen").await.status, 204);
    for key in ["new", "seen"] {
        assert_eq!(locked.admin.get(key).await.unwrap().value(), None);
    }
}

#[tokio::test]
async fn a_revocation_applies_to_a_blocked_client() {
    let locked = Locked::start().await;
    locked.add("producer", grants(&Right::ALL, None, None)).await;
    locked.add("consumer", grants(&[Right::Write], None, None)).await;
    let mut producer = locked.redis("producer").await;
    for (pop, push, count) in [
        ("BLPOP a 0", "RPUSH a x", "LLEN a"),
        ("BLPOP other b 0", "RPUSH b x", "LLEN b"),
        ("BLMOVE c other LEFT LEFT 0", "RPUSH c x", "LLEN c"),
        ("BZPOPMIN other d 0", "ZADD d 1 x", "ZCARD d"),
    ] {
        locked.change("consumer", UserChange::Grant(grants(&[Right::Read], None, None))).await;
        let mut consumer = locked.redis("consumer").await;
        consumer.send(&encode(pop)).await;
        let is_blocked = async || producer.ask("INFO clients").await.contains("blocked_clients:1").then_some(());
        until("the consumer is blocked", is_blocked).await;

        locked.change("consumer", UserChange::Revoke(grants(&[Right::Read], None, None))).await;
        assert_eq!(producer.ask(push).await, "1");
        let reply = within(SOON, "the reply", consumer.reply()).await.unwrap().to_string();
        assert!(reply.starts_with("-NOPERM"), "{pop}: {reply}");
        assert_eq!(producer.ask(count).await, "1", "{pop}");
    }
}

#[tokio::test]
async fn grants_cover_channels() {
    let locked = Locked::start().await;
    let on_news = |right| grants(&[right], Some("redis-channels"), Some("news."));
    locked.add("reader", [on_news(Right::Read), grants(&[Right::Read], Some("default"), None)].concat()).await;
    locked.add("writer", on_news(Right::Write)).await;
    let (mut reader, mut writer) = (locked.redis("reader").await, locked.redis("writer").await);
    for command in
        ["SUBSCRIBE news.a other", "SSUBSCRIBE other", "PSUBSCRIBE *", "PSUBSCRIBE news?", "PUBLISH news.a m"]
    {
        assert!(reader.ask(command).await.starts_with("-NOPERM"), "{command}");
    }
    for command in ["SUBSCRIBE news.a", "PUBLISH other m", "SPUBLISH other m"] {
        assert!(writer.ask(command).await.starts_with("-NOPERM"), "{command}");
    }
    assert_eq!(reader.ask("PSUBSCRIBE news.*").await, r#"["psubscribe", "news.*", 1]"#);
    assert_eq!(writer.ask("PUBLISH news.a first").await, "1");
    assert_eq!(reader.reply().await.unwrap().to_string(), r#"["pmessage", "news.*", "news.a", "first"]"#);

    locked.change("reader", UserChange::Remove).await;
    writer.ask("PUBLISH news.a second").await;
    let replies = reader.ask_all(&["PING"]).await;
    assert!(replies.iter().flatten().all(|reply| reply.to_string().starts_with('-')), "{replies:?}");
}

#[tokio::test]
async fn a_removal_holds_on_connections_that_are_open() {
    let locked = Locked::start().await;
    locked.add("web", grants(&Right::ALL, None, None)).await;
    let (client, mut redis) = (locked.client("web").await, locked.redis("web").await);
    client.put("k", "v").await.unwrap();
    assert_eq!([redis.ask("MULTI").await, redis.ask("DEL k").await], ["OK", "QUEUED"]);
    let mut http = locked.transport.connect(&locked.http.0, None).await.unwrap();
    let mut status = async || {
        let (request, mut answer) =
            (format!("HEAD /riak/default/k HTTP/1.1\r\nHost: kv\r\n{}\r\n\r\n", basic("web")), vec![]);
        http.write_all(request.as_bytes()).await.unwrap();
        while !answer.ends_with(b"\r\n\r\n") {
            answer.push(http.read_u8().await.unwrap());
        }
        Response::parse(&answer).status
    };
    assert_eq!(status().await, 200);

    locked.change("web", UserChange::Remove).await;
    assert_eq!(status().await, 401);
    assert!(redis.ask("EXEC").await.contains("revoked") && redis.reply().await.is_none());
    for _ in 0..3 {
        let error = client.delete("k").await.unwrap_err();
        assert!(error.is_denied() && !error.retryable() && error.to_string().contains("revoked"), "{error}");
    }
    assert!(locked.admin.get("k").await.unwrap().value().is_some());
}

#[tokio::test]
async fn strangers_take_no_places_of_users_and_do_not_stay() {
    let locked = Locked::start().await;
    locked.add("web", grants(&Right::ALL, None, None)).await;
    let mut strangers = vec![];
    for address in [&locked.cluster.servers()[0], &locked.resp, &locked.http.0] {
        for _ in 0..=CONNECTIONS_MAX {
            let mut half = TcpStream::connect(address).await.unwrap();
            half.write_all(b"\x16\x03\x01\x02\x00\x01").await.unwrap();
            strangers.extend([half.into(), locked.transport.connect(address, None).await.unwrap()]);
        }
    }
    locked.client("web").await.put("k", "v").await.unwrap();
    assert_eq!(locked.redis("web").await.ask("GET k").await, "\"v\"");
    assert_eq!(locked.http("web", "GET", "/riak/default/k").await.status, 200);
    for mut stranger in strangers {
        _ = within(SOON, "a stranger is seen off", stranger.read_to_end(&mut vec![])).await;
    }
    until_true("they are counted", async || {
        let failed = locked.http("web", "GET", "/stats").await.json()["handshakes_failed"].as_u64();
        failed > Some(3 * u64::from(CONNECTIONS_MAX))
    })
    .await;
}
