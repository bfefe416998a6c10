//! The Riak-compatible HTTP API.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv::client::Put;
use kv_config::Config;
use kv_core::id::NodeId;
use kv_test_support::http::{Http, Response};
use kv_test_support::in_process;
use kv_test_support::resp::Redis;
use kv_testing::Cluster;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Starts three nodes and returns an HTTP client for each.
async fn cluster() -> (Cluster, [Http; 3]) {
    let (cluster, _, http) = in_process::start(|config| config.node.limits.object.value_bytes_max = 10_000).await;
    (cluster, http)
}

fn check(response: &Response, status: u16, text: &str) {
    assert_eq!((response.status, response.text()), (status, text), "{response:?}");
}

#[tokio::test]
async fn an_object_is_written_read_and_deleted() {
    let (cluster, [http, ..]) = cluster().await;
    let client = cluster.client().await.unwrap();
    check(&http.get("/ping").await, 200, "OK");
    let key = "/buckets/b/keys/a%2Fb+c";
    check(&http.get(key).await, 404, "not found\n");

    // Error messages match Riak's.
    let refused = http.ask("PUT", key, &[], "x").await;
    check(&refused, 400, "Missing Content-Type request header\n");
    assert_eq!(http.ask("PUT", key, &["Content-Type: text"], "x").await.status, 415);
    assert_eq!(http.put(key, &[], vec![b'x'; 10_001]).await.status, 413);
    let refused = http.put(&format!("{key}?w=4"), &[], "x").await;
    check(&refused, 400, "Specified w/dw/pw values invalid for bucket n value of 3\n");
    assert_eq!(http.ask("PATCH", key, &[], "").await.header("allow"), Some("GET, HEAD, PUT, POST, DELETE"));

    // Metadata is returned with the value.
    let kept = ["X-Riak-Meta-Color: red", "X-Riak-Index-age_int: 7", "Link: </buckets/b/keys/k>; riaktag=\"next\""];
    let written = http.put(&format!("{key}?w=3&dw=all"), &kept, b"\0\xff").await;
    check(&written, 204, "");
    let read = http.get(key).await;
    assert_eq!((read.status, &read.body[..]), (200, &b"\0\xff"[..]));
    for (name, value) in [
        ("content-type", "text/plain"),
        ("x-riak-meta-color", "red"),
        ("x-riak-index-age_int", "7"),
        ("link", "</buckets/b>; rel=\"up\", </buckets/b/keys/k>; riaktag=\"next\""),
    ] {
        assert_eq!(read.header(name), Some(value), "{read:?}");
    }
    let (etag, vclock) = (read.header("etag").unwrap(), read.header("x-riak-vclock").unwrap());
    let head = http.ask("HEAD", key, &[], "").await;
    assert_eq!((head.status, head.header("content-length"), head.body.len()), (200, Some("2"), 0));

    // Native clients see the raw bytes, and their writes have no content type.
    let native = client.get("a/b c").bucket("b").await.unwrap();
    assert_eq!(native.value().unwrap()[..], b"\0\xff"[..]);
    client.put("plain", "text").w(3).await.unwrap();
    let plain = http.get("/riak/default/plain").await;
    check(&plain, 200, "text");
    assert_eq!(plain.header("content-type"), Some("application/octet-stream"));

    // Conditional requests.
    let if_none_match = format!("If-None-Match: {etag}");
    assert_eq!(http.ask("GET", key, &[&if_none_match], "").await.status, 304);
    check(&http.put(key, &["If-None-Match: *"], "x").await, 412, "precondition failed: If-None-Match\n");
    assert_eq!(http.put(key, &["If-Match: \"other\""], "x").await.status, 412);
    let unless_modified = format!("X-Riak-If-Not-Modified: {vclock}");
    assert_eq!(http.put(key, &[&unless_modified], "new").await.status, 204);
    assert_eq!(http.put(key, &[&unless_modified], "x").await.status, 409);
    assert_eq!(http.put(key, &["X-Riak-Vclock: AAAA"], "x").await.status, 400);
    let returned = http.put(&format!("{key}?returnbody=true"), &[], "newer").await;
    check(&returned, 200, "newer");

    // A deleted key still has a causal context, but counts as absent.
    check(&http.ask("DELETE", key, &[], "").await, 204, "");
    let gone = http.get(key).await;
    check(&gone, 404, "not found\n");
    assert_eq!(gone.header("x-riak-deleted"), Some("true"));
    assert!(gone.header("x-riak-vclock").is_some());
    assert_eq!(http.ask("DELETE", key, &[], "").await.status, 404);
    assert_eq!(http.put(key, &["If-None-Match: *"], "").await.status, 204);
    check(&http.get(key).await, 200, "");

    // The node generates the key. Buckets with the same name and different types are distinct.
    let created = http.ask("POST", "/types/t/buckets/b/keys", &["Content-Type: text/plain"], "made").await;
    check(&created, 201, "");
    let location = created.header("location").unwrap();
    check(&http.get(location).await, 200, "made");
    assert_eq!(http.get(&location.replace("/types/t", "")).await.status, 404);
}

#[tokio::test]
async fn of_parallel_writes_on_one_condition_one_succeeds() {
    const WRITERS: usize = 30;
    let (cluster, ports) = cluster().await;
    let key = "/buckets/default/keys/lock";
    // Sends concurrent writes through all nodes and returns the sorted status codes.
    let race = async |condition: String| {
        let mut writes = JoinSet::new();
        for writer in 0..WRITERS {
            let (http, condition) = (Http(ports[writer % 3].0.clone()), condition.clone());
            writes.spawn(async move { http.put(key, &[&condition], writer.to_string()).await.status });
        }
        let mut statuses = writes.join_all().await;
        statuses.sort();
        statuses
    };
    let one_and = |others: u16| [vec![204], vec![others; WRITERS - 1]].concat();
    assert_eq!(race("If-None-Match: *".into()).await, one_and(412));
    let first = ports[0].get(key).await;
    assert_eq!(race(format!("If-Match: {}", first.header("etag").unwrap())).await, one_and(412));
    let second = ports[1].get(key).await;
    assert_eq!(second.status, 200, "no siblings: {second:?}");
    assert_eq!(
        race(format!("X-Riak-If-Not-Modified: {}", second.header("x-riak-vclock").unwrap())).await,
        one_and(409)
    );

    // A value that is modified in place keeps its headers.
    let third: i64 = ports[2].get(key).await.text().parse().unwrap();
    assert_eq!(cluster.client().await.unwrap().add("lock", 1).await.unwrap(), third + 1);
    let sum = ports[2].get(key).await;
    check(&sum, 200, &(third + 1).to_string());
    assert_eq!(sum.header("content-type"), Some("text/plain"));

    // A context that does not cover the current values is refused. The context returned by a conditional write is valid
    // for the next write.
    let stale = format!("X-Riak-Vclock: {}", first.header("x-riak-vclock").unwrap());
    assert_eq!(ports[0].put(key, &["If-Match: *", &stale], "x").await.status, 409);
    let written = ports[0].put(key, &["If-Match: *"], "x").await;
    let vclock = format!("X-Riak-Vclock: {}", written.header("x-riak-vclock").unwrap());
    assert_eq!(ports[0].put(&format!("{key}?w=3"), &[&vclock], "y").await.status, 204);
    check(&ports[1].get(key).await, 200, "y");
    assert_eq!(ports[0].ask("DELETE", key, &["If-Match: \"other\""], "").await.status, 412);
    assert_eq!(ports[0].ask("DELETE", key, &["If-Match: *"], "").await.status, 204);
    assert_eq!(ports[1].get(key).await.status, 404);
}

#[tokio::test]
async fn siblings_are_shown_and_resolved() {
    let (_cluster, [http, ..]) = cluster().await;
    let (props, key) = ("/buckets/carts/props", "/buckets/carts/keys/k");
    let json_type = ["Content-Type: application/json"];
    let set = http.ask("PUT", props, &json_type, r#"{"props":{"allow_mult":true,"r":"one","young_vclock":7}}"#).await;
    check(&set, 204, "");
    let shown = &http.get(props).await.json()["props"];
    let wanted = json!([true, "one", 7, 3, "carts"]);
    assert_eq!(json!(["allow_mult", "r", "young_vclock", "n_val", "name"].map(|name| &shown[name])), wanted);

    http.put(&format!("{key}?w=3"), &[], "apples").await;
    http.put(&format!("{key}?w=3"), &[], "pears").await;
    let listed = http.get(key).await;
    let tags: Vec<&str> = listed.text().lines().collect();
    assert_eq!((listed.status, tags.len(), tags[0]), (300, 3, "Siblings:"));
    check(&http.get(&format!("{key}?vtag={}", tags[1])).await, 200, "pears");
    assert_eq!(http.get(&format!("{key}?vtag=none")).await.status, 404);
    let all = http.ask("GET", key, &["Accept: multipart/mixed"], "").await;
    assert!(
        all.status == 300 && all.text().contains("\r\n\r\npears\r\n--") && all.text().contains("\r\n\r\napples\r\n--")
    );

    let vclock = format!("X-Riak-Vclock: {}", all.header("x-riak-vclock").unwrap());
    check(&http.put(&format!("{key}?returnbody=true&w=3"), &[&vclock], "both").await, 200, "both");

    assert_eq!(http.ask("PUT", props, &json_type, "[]").await.status, 400);
    assert_eq!(http.ask("PUT", props, &[], r#"{"props":{}}"#).await.status, 415);
    check(&http.ask("DELETE", props, &[], "").await, 204, "");
    let reset = &http.get(props).await.json()["props"];
    assert_eq!(json!(["allow_mult", "r", "young_vclock"].map(|name| &reset[name])), json!([true, "quorum", 20]));
}

/// Covers siblings that predate the setting, and those created by writes with a stale context.
#[tokio::test]
async fn a_bucket_that_promises_no_siblings_shows_none() {
    let (_cluster, [http, ..]) = cluster().await;
    let (props, key) = ("/buckets/single/props", "/buckets/single/keys/k?w=3");
    let set = async |props_are: &str| {
        let body = format!("{{\"props\":{props_are}}}");
        check(&http.ask("PUT", props, &["Content-Type: application/json"], body).await, 204, "");
    };
    set(r#"{"allow_mult":true}"#).await;
    let first = http.put(key, &[], "a").await;
    http.put(key, &[], "b").await;
    assert_eq!(http.get(key).await.status, 300);
    set(r#"{"allow_mult":false,"last_write_wins":false}"#).await;
    check(&http.get(key).await, 200, "b");

    let old = format!("X-Riak-Vclock: {}", first.header("x-riak-vclock").unwrap());
    for value in ["c", "d"] {
        assert_eq!(http.put(key, &[&old], value).await.status, 204);
        check(&http.get(key).await, 200, value);
    }
    set(r#"{"last_write_wins":false}"#).await;
    let shown = &http.get(props).await.json()["props"];
    assert_eq!(json!(["allow_mult", "last_write_wins"].map(|name| &shown[name])), json!([false, false]));
    assert_eq!(http.get("/buckets/other/props").await.json()["props"]["allow_mult"], true, "there may be siblings");
}

#[tokio::test]
async fn keys_may_have_slashes_wherever_they_are() {
    let (cluster, [http, ..]) = cluster().await;
    let names = ["dir", "dir/", "/dir", "//", "http://x/../y?z", "."];
    for name in names {
        let path = name.replace('?', "%3F");
        for path in [format!("/buckets/pages/keys/{path}"), format!("/riak/pages/{path}")] {
            assert_eq!(http.put(&format!("{path}?w=3"), &[], name).await.status, 204, "{path}");
            check(&http.get(&path).await, 200, name);
        }
        let escaped = format!("/buckets/pages/keys/{}", name.replace('/', "%2F").replace('?', "%3F"));
        check(&http.get(&escaped).await, 200, name);
        let native = cluster.client().await.unwrap().get(name).bucket("pages").await.unwrap();
        assert_eq!(native.value().unwrap(), name);
    }
    // An invalid path must not be reported as a missing key.
    for path in ["/buckets/a/b/keys/k", "/buckets//keys/k", "/buckets/b/index/k", "/types/t/buckets/b/keys/%2"] {
        assert_eq!(http.get(path).await.status, 400, "{path}");
    }
}

#[tokio::test]
async fn only_a_listed_origin_may_send_requests_and_read_the_responses() {
    let allow_origin = |config: &mut Config| config.node.http.cors_origins = vec!["https://shop.example".into()];
    let (_cluster, _, [http, ..]) = in_process::start(allow_origin).await;
    let key = "/buckets/b/keys/k";
    let listed = "Origin: https://shop.example";
    let method = "Access-Control-Request-Method: PUT";

    let preflight = http.ask("OPTIONS", key, &[listed, method, "Access-Control-Request-Headers: if-match"], "").await;
    assert_eq!(preflight.status, 200);
    assert_eq!(preflight.header("access-control-allow-origin").unwrap(), "https://shop.example");
    assert_eq!(preflight.header("access-control-allow-headers").unwrap(), "if-match");
    assert_eq!(http.put(key, &[listed], "listed").await.status, 204);

    let other = "Origin: https://other.example";
    assert_eq!(http.ask("OPTIONS", key, &[other, method], "").await.status, 403);
    assert_eq!(http.put(key, &[other], "other").await.status, 403);

    let read = http.ask("GET", key, &[listed], "").await;
    assert_eq!(read.text(), "listed");
    assert_eq!(read.header("access-control-allow-origin").unwrap(), "https://shop.example");
    assert!(read.header("access-control-expose-headers").unwrap().contains("x-riak-vclock"));
    assert!(read.header("access-control-allow-credentials").is_none());
}

#[tokio::test]
async fn an_anonymous_request_must_name_a_host_that_a_page_cannot_rebind() {
    let allow_origin = |config: &mut Config| config.node.http.cors_origins = vec!["https://proxy.example".into()];
    let (_cluster, resp, [http, ..]) = in_process::start(allow_origin).await;
    let key = "/buckets/b/keys/k";
    http.put(key, &[], "4111").await;
    let ask = async |head: &str| {
        let mut stream = TcpStream::connect(&http.0).await.unwrap();
        stream.write_all(format!("{head}\r\nConnection: close\r\n\r\n").as_bytes()).await.unwrap();
        let mut answer = vec![];
        stream.read_to_end(&mut answer).await.unwrap();
        Response::parse(&answer)
    };
    let from_page = |line: &str| format!("{line} HTTP/1.1\r\nHost: page.example:1\r\nOrigin: http://page.example:1");
    let as_user = |login: &str| {
        format!("{}\r\nAuthorization: Basic {}", from_page(&format!("GET {key}")), BASE64_STANDARD.encode(login))
    };

    let paths = [key, "/riak/b/k", "/buckets?buckets=true", "/", "/stats", "/metrics", "/ui/", "/ui/api/buckets"];
    let reads = paths.map(|path| from_page(&format!("GET {path}")));
    let others = [
        from_page(&format!("DELETE {key}")),
        format!("GET http://page.example{key} HTTP/1.1\r\nHost: localhost"),
        format!("{}\r\nX-Forwarded-Host: localhost", reads[0]),
    ];
    for head in reads.iter().chain(&others) {
        let response = ask(head).await;
        let has_advice = response.text().contains("add \"http://page.example\" to [http] cors_origins");
        assert!(response.status == 403 && has_advice, "{head}: {response:?}");
    }
    for path in ["/ping", "/health/live"] {
        assert_eq!(ask(&from_page(&format!("GET {path}"))).await.status, 200, "{path}");
    }
    for rest in ["1.0", "1.1\r\nHost: LOCALHOST.:1", "1.1\r\nHost: [::1]", "1.1\r\nHost: proxy.example"] {
        check(&ask(&format!("GET {key} HTTP/{rest}")).await, 200, "4111");
    }

    // A page can send any credentials that need no secret.
    let mut redis = Redis::connect(&resp[0]).await;
    redis.expect("ACL SETUSER open on nopass ~* &* +@all", "OK").await;
    for login in ["default:", "default:guess", "open:guess", "nobody:guess"] {
        let response = ask(&as_user(login)).await;
        assert!([401, 403].contains(&response.status), "{login}: {response:?}");
    }
    for rule in ["-flushall", "+@all"] {
        redis.expect(&format!("ACL SETUSER default {rule}"), "OK").await;
        assert!(ask(&as_user("default:guess")).await.text().contains("DNS rebinding"), "{rule}");
    }
    redis.expect("ACL SETUSER web on >secret ~* &* +@all", "OK").await;
    check(&ask(&as_user("web:secret").replace(key, "/buckets/default/keys/k")).await, 404, "not found\n");
}

/// Some clients match header names case-sensitively.
#[tokio::test]
async fn headers_are_spelled_as_riak_spells_them() {
    let (_cluster, [http, ..]) = cluster().await;
    let key = "/buckets/b/keys/k";
    http.put(key, &["x-riak-meta-color: red"], "x").await;
    let heard = async |path: &str, headers: &[&str]| {
        let mut heard = String::new();
        http.send("GET", path, headers, "").await.read_to_string(&mut heard).await.unwrap();
        heard
    };
    let read = heard(key, &[]).await;
    for name in ["X-Riak-Vclock", "X-Riak-Meta-Color", "Content-Type", "Content-Length", "Last-Modified", "Link"] {
        assert!(read.contains(&format!("\r\n{name}: ")), "{name}: {read}");
    }
    assert!(heard("/buckets/b/keys/none", &[]).await.contains("\r\nContent-Type: "));
    assert!(heard(key, &["Origin: http://stranger.example"]).await.contains("\r\nContent-Type: "));
}

#[tokio::test]
async fn keys_and_buckets_are_listed() {
    let (cluster, [http, ..]) = cluster().await;
    let client = cluster.client().await.unwrap();
    let names: BTreeSet<String> = (0..300).map(|i| format!("key {i}")).collect();
    let puts = names.iter().map(|name| Put::new(name, "x").bucket("many").w(3));
    for written in client.multi_put(puts).await {
        written.unwrap();
    }
    http.put("/types/t/buckets/typed/keys/k?w=3", &[], "x").await;
    http.put("/buckets/gone/keys/k?w=3", &[], "x").await;
    http.ask("DELETE", "/buckets/gone/keys/k?w=3", &[], "").await;

    let texts = |list: &serde_json::Value| -> Vec<String> { serde_json::from_value(list.clone()).unwrap() };
    let listed = texts(&http.get("/buckets/many/keys?keys=true").await.json()["keys"]);
    assert_eq!((listed.len(), listed.into_iter().collect::<BTreeSet<_>>()), (300, names.clone()));
    let streamed = http.get("/buckets/many/keys?keys=stream").await;
    let objects = serde_json::Deserializer::from_slice(&streamed.body).into_iter::<serde_json::Value>();
    let streamed: Vec<String> = objects.flat_map(|object| texts(&object.unwrap()["keys"])).collect();
    assert_eq!((streamed.len(), streamed.into_iter().collect::<BTreeSet<_>>()), (300, names));
    check(&http.get("/buckets/many/keys").await, 200, "{}");

    assert_eq!(http.get("/buckets?buckets=true").await.json(), json!({ "buckets": ["many"] }));
    assert_eq!(http.get("/types/t/buckets?buckets=true").await.json(), json!({ "buckets": ["typed"] }));
    // A name that is not UTF-8, and text that looks like its encoding. Each is listed as its path.
    let paths = ["%25FFid", "%FFid"];
    for path in paths {
        check(
            &http.put(&format!("/buckets/odd/keys/{path}?w=3"), &["X-Riak-Index-name_bin: Zoë"], path).await,
            204,
            "",
        );
    }
    let mut listed = texts(&http.get("/buckets/odd/keys?keys=true").await.json()["keys"]);
    listed.sort();
    assert_eq!(listed, paths);
    assert_eq!(http.get("/buckets/odd/keys/%FFid").await.header("x-riak-index-name_bin"), Some("Zoë"));

    let stats = http.get("/stats").await.json();
    assert!(stats["node_puts_total"].as_u64().unwrap() >= 3 && stats["riak_kv_version"].is_string(), "{stats}");
    assert_eq!(http.get("/").await.json()["riak_kv_wm_buckets"], "/buckets");
    assert_eq!(http.get("/openapi.json").await.json()["openapi"], "3.0.3");
}

#[tokio::test]
async fn what_too_few_nodes_can_answer_is_unavailable() {
    let (mut cluster, [http, ..]) = cluster().await;
    let key = "/buckets/b/keys/k";
    http.put(key, &[], "x").await;
    cluster.stop(NodeId(3)).await.unwrap();
    check(&http.get(key).await, 200, "x");
    let read = http.get(&format!("{key}?r=3")).await;
    assert_eq!((read.status, read.text().lines().next()), (503, Some("R-value unsatisfied: 0/3")), "{read:?}");
    let write = http.put(&format!("{key}?w=all"), &[], "y").await;
    assert_eq!((write.status, write.text().lines().next()), (503, Some("DW-value unsatisfied: 0/3")), "{write:?}");

    // Cross-origin requests are refused, including those that need no CORS preflight.
    assert_eq!(http.put(key, &["Origin: https://evil.example"], "z").await.status, 403);
    let own = format!("Origin: http://{}", http.0);
    assert_eq!(http.put(key, &[&own], "z").await.status, 204);

    // A condition is evaluated on a majority of the primaries, and the write must also meet its own quorum.
    assert_eq!(http.put(&format!("{key}?w=3"), &["If-Match: *"], "x").await.status, 503);
    assert_eq!(http.put(key, &["If-Match: *"], "x").await.status, 204);
    cluster.stop(NodeId(2)).await.unwrap();
    assert_eq!(http.put(key, &["If-Match: *"], "x").await.status, 503);

    // A streamed listing reports the error in the body, because the status has already been sent.
    assert_eq!(http.get("/buckets/b/keys?keys=true").await.status, 503);
    for path in ["/buckets/b/keys?keys=stream&timeout=500", "/buckets?buckets=stream"] {
        let streamed = http.get(path).await;
        let error = streamed.json()["error"].as_str().unwrap_or_default().to_string();
        assert!(streamed.status == 200 && error.starts_with("timeout"), "{path}: {streamed:?}");
    }
}
