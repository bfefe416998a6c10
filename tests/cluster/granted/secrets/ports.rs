//! Tries every HTTP route and native request. `table.rs` lists them, and fails if one is missing.

use kv_core::access::Right;
use kv_core::bucket::OnSiblings;
use kv_core::key::Key;
use kv_core::request::{Change, Condition, Edit, Operation, Options, Request};
use kv_test_support::native::{framed, hello};
use kv_test_support::nodes::GATEWAY;
use kv_test_support::wait::{SOON, until_true};
use kv_wire::dial::dial;
use kv_wire::frame::{FrameLimits, FrameReader};
use kv_wire::handshake::{Hello, Role};
use kv_wire::message::{ToClient, ToNode};
use kv_wire::tls::Transport;
use tokio::io::AsyncReadExt;

use super::super::table::{self, Takes};
use super::super::{Native, basic, login};
use super::users::{Kind, RESTRICTED, ROOT, User};
use super::{DATABASES, Leaks, NAME_MARKER, Vault, WRITER, contains, has_value};

/// Collections have their own routes and representations.
const KEYS: [&str; 2] = ["vault:string", "vault:hash"];

struct Exchange {
    request: String,
    received: Vec<u8>,
}

/// Such a request changes the cluster, or leads to all data, as the snapshot of a backup does.
fn is_administrative(takes: Takes) -> bool {
    !takes.is_met(Some(&[Right::Read, Right::Write, Right::Watch]))
}

impl Vault {
    /// The whole response, with its headers.
    async fn http(&self, user: &User, node: u32, method: &str, path: &str) -> Vec<u8> {
        let authorization = basic(user.name);
        let mut headers = vec!["Content-Type: application/json"];
        if !user.is_anonymous() {
            headers.push(&authorization);
        }
        let body = if method.starts_with('P') { r#"{"props":{}}"# } else { "" };
        let mut received = vec![];
        self.nodes.http(node).send(method, path, &headers, body).await.read_to_end(&mut received).await.unwrap();
        received
    }

    async fn try_routes(&mut self, user: &User, node: u32, database: u32, bucket: &str) -> Vec<Exchange> {
        let mut exchanges: Vec<Exchange> = vec![];
        for (takes, route) in table::http() {
            if user.name == ROOT.name && is_administrative(takes) {
                continue;
            }
            // Only the console shows collections.
            for key in KEYS.into_iter().take(if route.contains("/ui/") { KEYS.len() } else { 1 }) {
                let request = route
                    .replace("{type}", "default")
                    .replace("{bucket}", bucket)
                    .replace("{key}", key)
                    .replace("bucket=b", &format!("bucket={bucket}"))
                    .replace("key=k", &format!("key={key}"))
                    .replace("elements?", "elements?type=hash&")
                    .replace("index=i", "index=index");
                if exchanges.last().is_some_and(|last| last.request == request) {
                    continue;
                }
                let (method, path) = request.split_once(' ').unwrap();
                let received = self.http(user, node, method, path).await;
                let is_denied = received.starts_with(b"HTTP/1.1 401") || received.starts_with(b"HTTP/1.1 403");
                assert!(is_denied || !is_administrative(takes), "{}: {request}", user.name);
                if !is_denied && !["GET", "HEAD"].contains(&method) {
                    self.write(database, |name| name == key).await;
                }
                exchanges.push(Exchange { request, received });
            }
        }
        exchanges
    }

    async fn try_native(&mut self, user: &User, node: u32, database: u32, bucket: &'static str) -> Vec<Exchange> {
        let named = Hello::new(None, Role::User { name: "test".into(), login: login(user.name) });
        let greeting = if user.is_anonymous() { hello() } else { named };
        let address = self.nodes.cluster.address(node).to_owned();
        let mut connection = match dial(&address, &greeting, SOON, &Transport::new(None, false)).await {
            Ok((_, stream)) => Native(FrameReader::new(stream, FrameLimits::default())),
            Err(error) => {
                assert!(user.kind == Kind::LockedOut, "{}: {error}", user.name);
                return vec![];
            }
        };
        let is_root = user.name == ROOT.name;
        let mut exchanges = vec![];
        let mut record = |takes, request: String, received: Vec<u8>, answer: String| {
            assert!(answer.contains("Err(Denied") || !is_administrative(takes), "{}: {request}: {answer}", user.name);
            exchanges.push(Exchange { request, received });
        };
        for (takes, request) in table::extensions(bucket) {
            if !(is_root && is_administrative(takes)) {
                let [answer] = connection.request([request.encode()]).await;
                record(takes, format!("{request:?}"), framed(&answer).to_vec(), format!("{answer:?}"));
            }
        }
        for name in KEYS {
            let key = Key::new(bucket, name);
            for (takes, mut message) in table::native(&key).into_iter().chain([(Takes::Nothing, fetching_edit(&key))]) {
                if is_root && is_administrative(takes) {
                    continue;
                }
                loop {
                    let answer = connection.ask(&message).await;
                    record(takes, format!("{message:?}"), framed(&answer).to_vec(), format!("{answer:?}"));
                    match (&mut message, answer) {
                        (ToNode::List { request, .. }, ToClient::Listed { result: Ok(page), .. })
                            if page.next.is_some() =>
                        {
                            request.cursor = page.next;
                        }
                        _ => break,
                    }
                }
                if matches!(message, ToNode::Call { .. }) && (is_root || user.kind == Kind::WriteOnly) {
                    self.write(database, |secret| secret == name).await;
                }
            }
        }
        exchanges
    }

    async fn try_all(&mut self, user: &User, nodes: [u32; 2]) -> Vec<Exchange> {
        let mut exchanges = vec![];
        for ((database, bucket), node) in DATABASES.into_iter().zip(nodes) {
            exchanges.extend(self.try_routes(user, node, database, bucket).await);
            exchanges.extend(self.try_native(user, node, database, bucket).await);
            self.assert_intact(database).await;
        }
        exchanges
    }
}

/// A write that asks for the value.
fn fetching_edit(key: &Key) -> ToNode {
    let change = Change::Append { bytes: "1".into() };
    let edit = Edit { condition: Condition::Always, change, fetch: true, on_siblings: OnSiblings::Newest };
    let request = Request { operation: Operation::Edit { key: key.clone(), edit }, options: Options::default() };
    ToNode::Call { id: 0, epoch: None, request }
}

#[tokio::test]
async fn no_route_or_native_request_reveals_a_secret() {
    let mut vault = Vault::start().await;
    let mut leaks = Leaks::default();
    for (turn, user) in RESTRICTED.iter().enumerate() {
        vault.admit(user).await;
        // The nodes sample their requests only while someone is looking.
        until_true("the workload names a secret", async || {
            vault.change_secrets().await;
            contains(&vault.http(&ROOT, WRITER, "GET", "/ui/api/workload").await, NAME_MARKER)
        })
        .await;
        let nodes = if turn % 2 == 0 { [WRITER, GATEWAY] } else { [GATEWAY, WRITER] };
        for Exchange { request, received } in vault.try_all(user, nodes).await {
            leaks.search(user, &request, &received);
        }
    }
    leaks.assert_none();

    let controls = vault.try_all(&ROOT, [GATEWAY, WRITER]).await;
    let replies_to = |part: &'static str| controls.iter().filter(move |control| control.request.contains(part));
    for part in [
        "GET /buckets/default/keys/",
        "GET /types/default/buckets/db1/keys/",
        "GET /riak/db1/",
        "/api/key?",
        "/api/download",
        "/api/elements",
        "/api/search",
        "operation: Get",
        "fetch: true",
        "ListRequest",
    ] {
        assert!(replies_to(part).any(|control| has_value(&control.received)), "{part}");
    }
    for part in ["keys=true", "keys=stream", "/api/keys", "/api/workload", "Workload", "ListRequest"] {
        assert!(replies_to(part).any(|control| contains(&control.received, NAME_MARKER)), "{part}");
    }
}
