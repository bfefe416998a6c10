//! A node rejects invalid input with a reason, and its memory use stays bounded.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use kv::client::{Client, ClientError, Context, Failure, Put};
use kv_core::key::Key;
use kv_core::request::{Operation, Options};
use kv_test_support::native::{Native, framed, greet, hello};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::{until, until_true};
use kv_wire::frame::{FrameLimits, FrameReader};
use kv_wire::handshake::{Hello, Refusal, VERSIONS, Welcome};
use kv_wire::message::{ToClient, ToNode};
use kv_wire::tls::Transport;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

/// Short, to keep the tests fast.
const HANDSHAKE_TIMEOUT_MS: u64 = 1000;
/// A connection that sends no complete message for this long is closed.
const IDLE_TIMEOUT_MS: u64 = 1500;
/// Allowed growth of resident memory, including allocator overhead.
const GROWTH_KB_MAX: u64 = 32 << 10;
/// Allowed growth of virtual memory. Less than the gigabyte that the oversized frames announce.
const ASKED_KB_MAX: u64 = 512 << 10;

async fn one_node() -> Cluster {
    one_node_with(&format!("handshake_timeout_ms = {HANDSHAKE_TIMEOUT_MS}\nidle_timeout_ms = {IDLE_TIMEOUT_MS}")).await
}

async fn one_node_with(limits: &str) -> Cluster {
    Cluster::start_with(Setup { nodes: 1, own: format!("[limits]\n{limits}\n"), ..Setup::default() }).await
}

/// Runs `misbehave`, then asserts that the node's memory stayed within bounds and that it still serves.
async fn at_no_cost(cluster: &Cluster, what: &str, misbehave: impl AsyncFnOnce()) {
    // Warm up the caches before measuring.
    serves(cluster).await;
    let (before, asked_before) = cluster.memory_kb(1);
    misbehave().await;
    serves(cluster).await;
    let (after, asked) = cluster.memory_kb(1);
    println!("{what}: {before} kB of memory before, {after} kB after");
    assert!(after <= before + GROWTH_KB_MAX, "{what}: {before} kB became {after} kB");
    assert!(asked <= asked_before + ASKED_KB_MAX, "{what}: it asked for {asked} kB, before for {asked_before} kB");
}

async fn serves(cluster: &Cluster) {
    let client = cluster.client().await;
    let written = client.multi_put((0..200).map(|i| Put::new(format!("ordinary-{i}"), vec![b'x'; 1000]))).await;
    written.into_iter().for_each(|result| assert!(result.is_ok(), "{result:?}"));
    assert!(client.get("ordinary-0").await.unwrap().value().is_some());
}

async fn logged(cluster: &Cluster, count: usize, reason: &str) {
    until_true(&format!("{count} times in the log: {reason}"), async || {
        let log = cluster.log(1);
        let lines = log.lines().filter(|line| line.contains("connection from") && line.contains(reason));
        lines.count() >= count
    })
    .await;
}

/// Discards input until the node closes the connection.
async fn closed(socket: &mut TcpStream) {
    let mut buffer = [0; 1024];
    loop {
        match socket.read(&mut buffer).await {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Ignores errors, because the node may have closed the connection already.
async fn send_anyway(socket: &mut TcpStream, bytes: &[u8]) {
    let _ = socket.write_all(bytes).await;
}

#[tokio::test]
async fn strangers_are_closed_with_a_reason() {
    const EACH: usize = 20;
    let cluster = one_node().await;
    let address = cluster.address(1);
    at_no_cost(&cluster, "strangers", async || {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut noise = || {
            let mut bytes = vec![0; 4096];
            rng.fill_bytes(&mut bytes);
            bytes
        };
        for _ in 0..EACH {
            // Random bytes, whose first four are read as a length; random bytes after a valid length; an HTTP request.
            let short = [&100u32.to_be_bytes()[..], &noise()[..100]].concat();
            for bytes in [noise(), short, b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec()] {
                let mut socket = TcpStream::connect(address).await.unwrap();
                send_anyway(&mut socket, &bytes).await;
                closed(&mut socket).await;
            }
            // A frame length of one gigabyte, before and after the handshake.
            let mut socket = TcpStream::connect(address).await.unwrap();
            send_anyway(&mut socket, &(1u32 << 30).to_be_bytes()).await;
            closed(&mut socket).await;
            let mut welcome = Native::connect(address).await;
            send_anyway(welcome.socket(), &(1u32 << 30).to_be_bytes()).await;
            closed(welcome.socket()).await;
            // A valid handshake, then invalid MessagePack.
            let mut welcome = Native::connect(address).await;
            send_anyway(welcome.socket(), &[&64u32.to_be_bytes()[..], &[0xc1; 64]].concat()).await;
            closed(welcome.socket()).await;
            // A truncated frame.
            let mut welcome = Native::connect(address).await;
            send_anyway(welcome.socket(), &[&64u32.to_be_bytes()[..], &[0x91; 10]].concat()).await;
            welcome.socket().shutdown().await.unwrap();
            closed(welcome.socket()).await;
        }
    })
    .await;
    logged(&cluster, EACH, "bytes, the limit is 1024").await;
    logged(&cluster, EACH, "a frame of 1073741824 bytes, the limit is 1024").await;
    logged(&cluster, EACH, "a frame of 1073741824 bytes, the limit is 4194304").await;
    logged(&cluster, 2 * EACH, "malformed message").await;
    logged(&cluster, EACH, "the connection ended inside a frame").await;
}

/// Sends `first` and returns everything received until the connection closes.
async fn answer(address: &str, first: &[u8]) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(first).await.unwrap();
    let mut answer = vec![];
    socket.read_to_end(&mut answer).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn who_takes_one_port_for_another_is_told_which_it_is() {
    const HTTP: &[u8] = b"GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n";
    const POST: &[u8] = b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET smuggled x\r\n";
    const REDIS: &[u8] = b"*1\r\n$4\r\nPING\r\n";
    const TLS: &[u8] = b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00";
    let [http, redis] = <[String; 2]>::try_from(kv_testing::free_addresses(2).unwrap()).unwrap();
    let own = format!("[http]\nlisten = \"{http}\"\n[resp]\nlisten = \"{redis}\"\n");
    let cluster = Cluster::start_with(Setup { nodes: 1, own, ..Setup::default() }).await;
    let native = cluster.address(1);
    let port = |address: &str| format!("is served on port {}", address.rsplit(':').next().unwrap());

    for (at, first, start, right) in [
        (native, HTTP, "HTTP/1.1 400 ", port(&http)),
        (native, REDIS, "-ERR ", port(&redis)),
        (native, TLS, "HTTP/1.1 400 ", "TLS is disabled; set tls".into()),
        (&redis, HTTP, "HTTP/1.1 400 ", port(&http)),
        (&redis, POST, "HTTP/1.1 400 ", port(&http)),
        (&redis, TLS, "HTTP/1.1 400 ", "TLS is disabled; set tls".into()),
        (&redis, &framed(&hello()), "-ERR ", port(native)),
    ] {
        let answer = answer(at, first).await;
        assert!(answer.starts_with(start) && answer.contains(&right), "{}: {answer}", first.escape_ascii());
    }
    assert_eq!(cluster.client().await.get("smuggled").await.unwrap().value(), None);
    for (address, protocol) in [(&http, "this port speaks HTTP"), (&redis, "this port speaks the Redis protocol")] {
        let error = Client::connect([address]).await.err().expect("it is no native port").to_string();
        assert!(error.contains(protocol) && error.contains("`listen`"), "{error}");
        // The dialer that nodes use reports the same error.
        let dialled = kv_wire::dial::dial(address, &hello(), Duration::from_secs(5), &Transport::default()).await;
        assert!(dialled.unwrap_err().to_string().contains(protocol));
    }
}

#[tokio::test]
async fn a_wrong_greeting_is_refused_with_the_reason() {
    let cluster = one_node().await;
    let refused = async |hello: Hello| match greet(cluster.address(1), &hello).await {
        (Welcome::Refused(refusal), _) => refusal,
        (welcome, _) => panic!("{welcome:?}"),
    };
    let (oldest, newest) = VERSIONS;
    let version = Refusal::Version { oldest, newest };
    assert_eq!(refused(Hello { oldest: newest + 1, newest: newest + 9, ..hello() }).await, version);
    assert_eq!(refused(Hello { oldest: 0, newest: 0, ..hello() }).await, version);
    assert_eq!(refused(Hello { magic: "redis".into(), ..hello() }).await, Refusal::NotKv);
    let other = Refusal::Cluster { cluster: "test".into() };
    assert_eq!(refused(Hello { cluster: Some("production".into()), ..hello() }).await, other);
    logged(&cluster, 2, &format!("no common protocol version: the node speaks {oldest} to {newest}")).await;
    logged(&cluster, 1, "this node belongs to cluster 'test'").await;
}

#[tokio::test]
async fn half_open_and_slow_connections_are_closed_in_time() {
    const HALF_OPEN: usize = 500;
    let cluster = one_node().await;
    let address = cluster.address(1);
    at_no_cost(&cluster, "half-open connections", async || {
        let mut half_open = vec![];
        for i in 0..HALF_OPEN {
            let mut socket = TcpStream::connect(address).await.unwrap();
            // Half of the connections send a partial handshake.
            if i % 2 == 0 {
                send_anyway(&mut socket, &[0, 0]).await;
            }
            half_open.push(socket);
        }
        // They do not block other clients.
        serves(&cluster).await;
        for socket in &mut half_open {
            closed(socket).await;
        }
    })
    .await;
    logged(&cluster, HALF_OPEN, &format!("no handshake in {HANDSHAKE_TIMEOUT_MS} ms")).await;

    // Send one byte at a time, first in the handshake and then in a message.
    let start = Instant::now();
    let mut slow = TcpStream::connect(address).await.unwrap();
    let greeting = framed(&hello());
    let drip = async |socket: &mut TcpStream, bytes: &BytesMut| {
        for byte in bytes.iter() {
            if socket.write_all(&[*byte]).await.is_err() {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        closed(socket).await;
    };
    drip(&mut slow, &greeting).await;
    assert!(start.elapsed() < Duration::from_millis(100) * greeting.len() as u32, "it could greet to the end");
    let mut slow = Native::connect(address).await;
    let long = Operation::Get { key: Key::bare(vec![b'k'; 1000]) };
    let request = kv_core::request::Request { operation: long, options: Options::default() };
    let call = framed(&vec![ToNode::Call { id: 1, epoch: None, request }]);
    drip(slow.socket(), &call).await;
    logged(&cluster, 1, "idle (limits.idle_timeout_ms)").await;
}

#[tokio::test]
async fn unread_large_values_do_not_pile_up() {
    const READS: usize = 60;
    let nodes = kv_test_support::nodes::Nodes::start_with(1, "[limits]\nmessage_bytes_max = 67108864").await;
    nodes.prints(&["bucket", "set", "default", "transactions=true"]);
    let client = nodes.cluster.patient_client().await;
    client.put("large", vec![0; 4 << 20]).await.unwrap();
    client.put("marker", "").await.unwrap();
    let mut operations = vec![Operation::Get { key: Key::bare("large") }; READS];
    operations.push(Operation::Delete { key: Key::bare("marker"), context: None });
    let requests =
        operations.into_iter().map(|operation| kv_core::request::Request { operation, options: Options::default() });
    let calls = Vec::from_iter((1..).zip(requests).map(|(id, request)| ToNode::Call { id, epoch: None, request }));
    let mut slow = Native::connect(nodes.cluster.address(1)).await;
    slow.socket().write_all(&framed(&calls)).await.unwrap();
    until("the last call has run", async || client.get("marker").await.ok()?.value().is_none().then_some(())).await;

    let (mut reader, mut answers) = (FrameReader::new(slow.socket(), FrameLimits::default()), vec![]);
    while answers.len() <= READS {
        let messages: Vec<ToClient> = reader.read_one().await.unwrap().unwrap();
        answers.extend(messages);
    }
    answers.retain(|answer| matches!(answer, ToClient::Answer { result: Err(Failure::Overloaded { .. }), .. }));
    assert!((1..READS).contains(&answers.len()), "{} reads were refused", answers.len());
}

#[tokio::test]
async fn one_connection_too_many_is_told_so() {
    const CONNECTIONS_MAX: usize = 50;
    let cluster = one_node_with(&format!("connections_max = {CONNECTIONS_MAX}")).await;
    let mut welcome = vec![];
    let refusal = loop {
        match greet(cluster.address(1), &hello()).await {
            (Welcome::Accepted { .. }, reader) => welcome.push(reader),
            (Welcome::Refused(refusal), _) => break refusal,
            (welcome, _) => panic!("{welcome:?}"),
        }
        assert!(welcome.len() <= CONNECTIONS_MAX, "no limit is kept");
    };
    assert_eq!(refusal, Refusal::TooManyConnections { limit: CONNECTIONS_MAX as u32 });
    drop(welcome);
    until("there is room again", async || Client::connect([cluster.address(1)]).await.ok().map(drop)).await;
}

#[tokio::test]
async fn what_cannot_be_done_is_refused_and_nothing_is_stored() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    let failure = |result: Result<kv::client::Written, ClientError>| match result.unwrap_err() {
        ClientError::Failure(failure) => failure,
        other => panic!("{other:?}"),
    };

    let invalid = [
        (client.put("k", "v").w(4).await, "w=4, but only n=3 replicas are used"),
        (client.put("k", "v").n(2).w(3).await, "w=3, but only n=2 replicas are used"),
        (client.put("k", "v").n(4).await, "n=4, but the bucket keeps 3 replicas; a request may only lower n"),
        (client.put("k", "v").w(0).await, "w=0: at least one replica must answer"),
        (client.put("k", "v").strict().sloppy(true).await, "strict and sloppy cannot be combined"),
        (client.put("", "v").await, "the key is empty; it must have at least one byte"),
        (client.put("k", "v").bucket("").await, "the bucket name is empty; omit it to use 'default'"),
    ];
    for (result, reason) in invalid {
        assert_eq!(failure(result), Failure::Invalid(reason.into()));
    }
    let read = client.get("k").r(4).await.unwrap_err();
    assert_eq!(read, ClientError::Failure(Failure::Invalid("r=4, but only n=3 replicas are used".into())));

    let limits = kv_core::limits::Limits::default();
    let over = |what: &str, limit: u32| Failure::TooLarge {
        what: what.into(),
        bytes: u64::from(limit) + 1,
        limit: limit.into(),
    };
    let long = |limit: u32| vec![b'x'; limit as usize + 1];
    let key = client.put(long(limits.key_bytes_max), "v").await;
    assert_eq!(failure(key), over("key", limits.key_bytes_max));
    let value = client.put("k", long(limits.value_bytes_max)).await;
    assert_eq!(failure(value), over("value", limits.value_bytes_max));
    let bucket = client.put("k", "v").bucket(long(limits.bucket_bytes_max)).await;
    assert_eq!(failure(bucket), over("bucket", limits.bucket_bytes_max));
    let most = vec![b'x'; limits.value_bytes_max as usize];
    client.put(vec![b'k'; limits.key_bytes_max as usize], most).await.expect("at the limits is within them");

    let right = client.put("other", "v").await.unwrap().context;
    let mut damaged = right.as_bytes().to_vec();
    damaged[3] ^= 1;
    let contexts: [(&str, &[u8]); 5] = [
        ("it is truncated", b""),
        ("it is truncated", &right.as_bytes()[..5]),
        ("its checksum is wrong: it was damaged, or belongs to another key", &damaged),
        ("its checksum is wrong: it was damaged, or belongs to another key", right.as_bytes()),
        ("its format 255 is not supported by this version", &[255; 40]),
    ];
    for (reason, context) in contexts {
        let context = Context::from_bytes(Bytes::copy_from_slice(context));
        assert_eq!(failure(client.put("k", "v").context(&context).await), Failure::BadContext(reason.into()));
        let deleted = client.delete("k").context(&context).await;
        assert_eq!(failure(deleted), Failure::BadContext(reason.into()));
    }
    let read = client.get("k").r(3).await.unwrap();
    assert!(read.value().is_none() && read.context.is_none(), "nothing of all that was stored: {read:?}");
}
