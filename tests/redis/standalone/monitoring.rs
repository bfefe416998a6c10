//! The HTTP port of `kv-server redis`, and the figures that redis_exporter reads.

use kv_test_support::resp::Reply;

use super::*;

impl Server {
    /// Returns the body and then the status. The certificate is verified.
    fn curl(&self, options: &str, address: &str, path: &str) -> String {
        let arguments =
            format!("-sS -w \n%{{http_code}} --cacert dump.kv/certs/ca.crt {options} https://{address}{path}");
        self.run("curl", &arguments.replace("  ", " ")).unwrap()
    }

    /// Returns the option of `curl` for the new user.
    fn add_user(&self, name: &str, permissions: &str) -> String {
        let mut add = Command::new(built("kv-cli"));
        add.args(["--node-dir", ".", "user", "add", name]).current_dir(&self.directory);
        let secret = String::from_utf8(add.output().unwrap().stdout).unwrap();
        self.admin(&format!("user grant {name} {permissions}")).unwrap();
        format!("-u {name}:{}", secret.trim())
    }
}

#[tokio::test]
async fn a_password_opens_only_the_monitoring() {
    if !has("curl", &["--version"]) {
        return;
    }
    let mut server = Server::new();
    let http = free_address();
    let mut redis = server.start(&format!("--kv-http {http} --user app on >pw ~* +@all")).await;
    redis.expect("SET a classified; CONFIG SET requirepass pw", "OK").await;
    let watcher = server.add_user("prometheus", "watch");
    let owner = server.add_user("owner", "read,write,admin");

    for path in ["/metrics", "/ui/", "/ui/api/cluster"] {
        assert!(server.curl(&watcher, &http, path).ends_with("\n200"), "{path}");
        assert!(server.curl("", &http, path).ends_with("\n401"), "{path}");
    }
    let data = ["/buckets/default/keys/a", "/buckets/default/keys?keys=true", "/ui/api/key?bucket=default&key=a"];
    for path in data {
        for (login, status) in [("", 401), ("-u default:pw", 401), ("-u app:pw", 401), (&watcher, 403), (&owner, 403)] {
            let response = server.curl(login, &http, path);
            assert!(response.ends_with(&format!("\n{status}")), "{path}: {response}");
        }
        assert!(server.curl("--cert dump.kv/certs/admin.pem", &http, path).ends_with("\n200"), "{path}");
    }
    assert_contains(&server.curl(&format!("{owner} -X DELETE"), &http, data[0]), &["client certificate", "\n403"]);
    server.run(built("kv-server"), "health --config dump.kv/node.toml").unwrap();

    let taken = Server::new();
    assert_contains(&(taken.refusal(&format!("--kv-http {http}")).await + &taken.log()), &[&http]);
}

#[tokio::test]
async fn a_cluster_with_a_dead_node_looks_unhealthy() {
    if !has("curl", &["--version"]) {
        return;
    }
    let (mut servers, restarts) = grow("--databases 1").await;
    let http = free_address();
    let mut redis = servers[0].start(&format!("{} --kv-http {http}", restarts[0])).await;
    for (replicas, status) in [("2", "\n200"), ("1", "\n503")] {
        until_true("the replicas are counted", async || info(&mut redis).await["connected_slaves"] == replicas).await;
        until_true("the check agrees", async || servers[0].curl("", &http, "/health/cluster").ends_with(status)).await;
        servers[2].process = None;
    }
    // The verdict on the other nodes is cached, so the lost link may show first.
    let names_the_node = async || servers[0].curl("", &http, "/health/cluster").contains("node 3 does not answer");
    until_true("the check names the dead node", names_the_node).await;
}

#[tokio::test]
async fn latencies_describe_the_commands_that_have_run() {
    const BUSY_US: i64 = 30_000;
    let mut server = Server::new();
    let mut redis = server.start("").await;
    assert_eq!(info(&mut redis).await["connected_slaves"], "0");
    let busy = format!(
        "local function now() local t = redis.call('time') return t[1] * 1000000 + t[2] end \
         local from = now() while now() - from <= {BUSY_US} do end"
    );
    redis.expect("CONFIG RESETSTAT", "OK").await;
    redis.expect(&format!("EVAL \"{busy}\" 0"), "nil").await;
    redis.pipeline(&["SET a 1"; 100]).await;

    let reply = redis.pipeline(&["LATENCY HISTOGRAM EVAL set config get nothing"]).await.remove(0).to_string();
    assert_contains(
        &reply,
        &[r#""eval", ["calls", 1, "histogram_usec""#, r#""set", ["calls", 100,"#, ", 100]]", "config|resetstat"],
    );
    assert!(!reply.contains("get") && !reply.contains("info"), "{reply}");
    let Reply::Bulk(text) = redis.pipeline(&["INFO latencystats commandstats"]).await.remove(0) else { panic!() };
    let text = String::from_utf8(text).unwrap();
    let number_after = |prefix: &str| {
        let (_, rest) = text.split_once(prefix).unwrap();
        rest.split([',', '.']).next().unwrap().parse::<i64>().unwrap()
    };
    let exact_us = number_after("cmdstat_eval:calls=1,usec=");
    let median_us = number_after("latency_percentiles_usec_eval:p50=");
    assert!(exact_us >= BUSY_US && (exact_us..=exact_us + exact_us / 32).contains(&median_us), "{text}");
    assert_contains(&reply, &[&format!("[{}, 1]", exact_us.cast_unsigned().next_power_of_two())]);
    redis.expect("CONFIG RESETSTAT; LATENCY HISTOGRAM set", "[]").await;
}
