//! TLS and authentication as an operator sets them up, with `kv-cli certs` and `kv-cli user`. No request may fail
//! during the rollout.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv::client::{Builder, Client};
use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use kv_test_support::inspection::until_leased_and_linked;
use kv_test_support::libraries::installed;
use kv_test_support::load::{Load, lost};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::skip::skip_part;
use kv_test_support::wait::{SOON, until_ok, until_true};
use kv_testing::free_addresses;
use kv_wire::dial::dial;
use kv_wire::handshake::{Hello, Keeper, Role};
use kv_wire::tls::{Authority, Holder, Tls, Transport};

use crate::cluster::clients::run_with;

pub const CERTS: &str = "kv-cli certs --config cluster.toml";
pub const ADMIN: &str = "KV_TLS=certs/admin.pem kv-cli";

/// Runs a shell command in the cluster's directory. Returns the exit code and all output.
pub fn typed(cluster: &Cluster, line: &str) -> (i32, String) {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(line.replace("kv-cli", "\"$CLI\"")).current_dir(cluster.path("")).stdin(Stdio::null());
    shell.env("CLI", env!("CARGO_BIN_EXE_kv-cli")).env("KV_SERVERS", cluster.server_list());
    let ran = shell.env_remove("KV_TLS").env_remove("KV_USER").output().unwrap();
    (ran.status.code().unwrap(), String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned())
}

#[track_caller]
pub fn says(cluster: &Cluster, line: &str, code: i32, words: &str) {
    let said = typed(cluster, line);
    assert!(said.0 == code && said.1.contains(words), "{line}: not {code} and '{words}', but {said:?}");
}

pub fn read(cluster: &Cluster, file: &str) -> String {
    fs::read_to_string(cluster.path(file)).unwrap()
}

/// Adds a user and saves the secret in a file named after the user.
pub fn add(cluster: &Cluster, user: &str, grant: &str) -> String {
    says(
        cluster,
        &format!("{ADMIN} --timeout 30s user add {user} >{user} && {ADMIN} --timeout 30s user grant {user} {grant}"),
        0,
        user,
    );
    read(cluster, user).trim().into()
}

/// Deploys a node's certificate file, as an operator would with `scp`.
fn give(cluster: &Cluster, id: u32) {
    fs::copy(cluster.path(&format!("certs/node{id}.pem")), cluster.path(&format!("tls{id}.pem"))).unwrap();
}

fn configure(cluster: &Cluster, id: u32, is_insecure: bool) {
    give(cluster, id);
    let file = fs::read_to_string(cluster.config(id)).unwrap();
    let own = &file[file.find("cluster = ").expect("it names the cluster's file")..];
    fs::write(cluster.config(id), format!("tls = \"tls{id}.pem\"\ninsecure = {is_insecure}\n{own}")).unwrap();
}

fn with(cluster: &Cluster, file: &str) -> Builder {
    Client::builder().servers(cluster.addresses.values()).cluster("test").tls(cluster.path(file))
}

/// Waits until each node is connected to all others and to the coordination service.
async fn wait_until_whole(cluster: &Cluster) -> Client {
    let admin = until_ok("a node lets the client in", async || with(cluster, "certs/admin.pem").connect().await).await;
    for id in cluster.ids() {
        until_leased_and_linked(&admin, id, cluster.ids().len() - 1).await;
    }
    admin
}

/// Starts three nodes that require TLS. Also returns node 1's HTTP and Redis addresses.
async fn locked() -> (Cluster, Vec<String>) {
    let (mut cluster, free) =
        (Cluster::prepare(Setup { partitions: 16, ..Setup::default() }), free_addresses(2).unwrap());
    says(&cluster, CERTS, 0, "created certs/node3.pem");
    let doors = format!("\n[http]\nlisten = \"{}\"\n[resp]\nlisten = \"{}\"\n", free[0], free[1]);
    fs::write(cluster.config(1), read(&cluster, "node1.toml") + &doors).unwrap();
    for id in cluster.ids() {
        configure(&cluster, id, false);
        cluster.run(id);
    }
    wait_until_whole(&cluster).await.put("user-1", "bar").w(3).await.unwrap();
    (cluster, free)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_come_in_and_all_others_are_told_why_not() {
    let (cluster, doors) = locked().await;
    says(&cluster, CERTS, 0, "nothing to do");
    says(&cluster, &format!("{CERTS} --client admin"), 2, "belongs to another identity");
    says(
        &cluster,
        &format!("{CERTS} --client web --client gone && {CERTS} --dir foreign --client web"),
        0,
        "created certs/web.pem",
    );
    let secrets = [add(&cluster, "web", "read,write --bucket default --prefix user-"), add(&cluster, "gone", "all")];
    says(&cluster, &format!("{ADMIN} --timeout 30s user remove gone"), 0, "removed gone");
    let authority = Authority {
        key: read(&cluster, "certs/ca.key"),
        believed: read(&cluster, "certs/ca.crt"),
        vouched: String::new(),
    };
    let expired = authority.issue(&Holder::user("web"), UNIX_EPOCH..SystemTime::now() - Duration::from_secs(60));
    fs::write(cluster.path("expired.pem"), expired.unwrap()).unwrap();
    fs::write(cluster.path("foreign.pem"), read(&cluster, "foreign/web.pem") + &authority.believed).unwrap();

    let web = "KV_TLS=certs/ca.crt KV_USER=web KV_SECRET=$(cat web)";
    for (who, code, words) in [
        (web, 0, "bar"),
        ("KV_TLS=certs/web.pem", 0, "bar"),
        ("", 6, "this port requires TLS"),
        ("KV_TLS=certs/ca.crt", 6, "authentication required: provide a user name"),
        ("KV_TLS=certs/ca.crt KV_USER=web KV_SECRET=wrong", 6, "wrong user name or secret"),
        ("KV_TLS=certs/ca.crt KV_USER=$(cat web) KV_SECRET=web", 6, "wrong user name or secret"),
        ("KV_TLS=certs/ca.crt KV_USER=gone KV_SECRET=$(cat gone)", 6, "the secret was revoked"),
        ("KV_TLS=certs/gone.pem", 6, "unknown user 'gone'"),
        ("KV_TLS=expired.pem", 5, "rejected our certificate as expired"),
        ("KV_TLS=foreign.pem", 5, "does not trust the CA"),
        ("KV_TLS=foreign/admin.pem", 5, "issued by an untrusted CA"),
        ("KV_TLS=certs/none.pem", 5, "none.pem: no such file"),
        ("KV_TLS=certs/ca.key", 5, "ca.key: no certificate precedes its key"),
    ] {
        says(&cluster, &format!("{who} kv-cli get user-1"), code, words);
    }
    for command in ["get foo", "status", "cluster status", "user list", "backup b", "repair", "keys --bucket other"] {
        says(&cluster, &format!("{web} kv-cli {command}"), 6, "user web lacks permission:");
    }
    let [http, resp] = [0, 1].map(|door| doors[door].rsplit(':').next().unwrap());
    let (curl, key) =
        ("curl -sS --noproxy '*' --cacert certs/ca.crt", format!("https://localhost:{http}/riak/default/user-1"));
    let redis = format!("redis-cli -p {resp} --tls --cacert certs/ca.crt");
    for (line, words) in [
        (format!("{curl} -u web:$(cat web) {key}"), "bar"),
        (format!("{curl} --cert certs/web.pem {key}"), "bar"),
        (format!("{curl} -i {key}"), "Www-Authenticate: Basic"),
        (format!("{curl} -u gone:$(cat gone) {key}"), "the secret was revoked"),
        (format!("{curl} --cert expired.pem {key}"), "certificate expired"),
        (format!("{curl} --cert foreign.pem {key}"), "unknown ca"),
        (format!("{curl} --resolve other:{http}:127.0.0.1 https://other:{http}/ping"), "subject name matches"),
        (format!("{curl} http://localhost:{http}/riak/default/user-1"), "use https://"),
        (format!("{curl} http://localhost:{http}/health/live"), "true"),
        (format!("{redis} --user web --pass $(cat web) get user-1"), "bar\n"),
        (format!("{redis} --cert certs/web.pem --key certs/web.pem get user-1"), "bar\n"),
        (format!("{redis} --cert certs/gone.pem --key certs/gone.pem get user-1"), "names unknown user"),
        (format!("{redis} get user-1"), "NOAUTH"),
        (format!("redis-cli -p {resp} get user-1"), "requires TLS"),
    ] {
        match typed(&cluster, &line) {
            (127, said) => skip_part(&said),
            (_, said) => assert!(said.contains(words), "{line}: {said}"),
        }
    }
    if let Ok(libraries) = installed().inspect_err(|why| skip_part(why)) {
        let (believed, riak) =
            (cluster.path("certs/ca.crt").display().to_string(), add(&cluster, "riak", "read,write"));
        says(&cluster, &format!("{ADMIN} --timeout 30s user grant riak admin --bucket py-carts"), 0, "py-carts");
        run_with("python3", "redis_locked.py", &libraries, &doors[1], &[&believed, "web", &secrets[0]]);
        run_with("python3", "riak_client.py", &libraries, &doors[0], &[&believed, "riak", &riak]);
    }

    let start = Start { store: StoreId(9), number: 1, nonce: 1 };
    let peer = Role::Peer { node: NodeId(3), cluster: ClusterId(9), start, callee: start.store, arbiter: 0 };
    let keeper =
        Role::Keeper(Keeper { cluster: None, generation: 0, node: None, start, address: cluster.address(3).into() });
    for file in ["certs/web.pem", "certs/admin.pem", "certs/ca.crt"] {
        let transport = Transport::new(Some(Tls::new(cluster.path(file))), false);
        for role in [peer.clone(), keeper.clone()] {
            let refused = dial(cluster.address(2), &Hello::new(None, role), SOON, &transport).await.unwrap_err();
            assert!(refused.to_string().contains("does not belong to a node of this cluster"), "{file}: {refused}");
        }
    }

    let logs: String = cluster.ids().into_iter().map(|id| cluster.log(id)).collect();
    for line in ["login user=web", "refused user=gone", "denied user=web", "change user=admin", "handshake user=-"] {
        assert!(logs.contains(&format!("kv::audit: {line} from=127.0.0.1:")), "{line}");
    }
    assert!(logs.contains("user gone remove: done") && !secrets.iter().any(|secret| logs.contains(secret)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_misses_a_change_is_named_and_one_alone_goes_by_what_it_knew() {
    let (mut cluster, _) = locked().await;
    let [old, gone] = ["web", "gone"].map(|user| add(&cluster, user, "read"));
    says(&cluster, &format!("{ADMIN} --timeout 30s user rotate web >web"), 0, "user retire web");
    let third = Client::builder().servers([cluster.address(3)]).tls(cluster.path("certs/ca.crt"));
    let comes_in = async |user: &str, secret: &str| {
        until_ok("node 3 judges", async || match third.clone().user(user, secret).connect().await {
            Err(error) if !error.is_denied() => Err(error),
            judged => Ok(judged.is_ok()),
        })
        .await
    };
    let new = read(&cluster, "web");
    assert!(comes_in("web", &old).await && comes_in("web", &new).await);
    says(&cluster, &format!("{ADMIN} --timeout 30s user retire web"), 0, "web");

    assert!(cluster.stop(3).await.success());
    until_true("there is a leader", async || typed(&cluster, &format!("{ADMIN} user list")).0 == 0).await;
    says(&cluster, &format!("{ADMIN} user remove gone"), 7, "Node 3 has not confirmed");
    cluster.run(3);
    says(&cluster, &format!("{ADMIN} --timeout 60s user wait"), 0, "");

    cluster.kill(&[1, 2, 3]);
    cluster.run(3);
    assert_eq!(
        [comes_in("web", &new).await, comes_in("web", &old).await, comes_in("gone", &gone).await],
        [true, false, false]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_cluster_is_locked_and_gets_other_certificates_while_it_runs() {
    let mut cluster = Cluster::start().await;
    says(&cluster, &format!("{CERTS} --days 30"), 0, "created");
    let plain = Client::builder().servers(cluster.addresses.values()).name("shop").connect().await.unwrap();
    let load = Load::start(&plain, 3);
    for id in cluster.ids() {
        assert!(cluster.stop(id).await.success());
        configure(&cluster, id, true);
        cluster.restart(id).await;
        cluster.wait_until_ready().await;
    }
    load.goes_on().await;
    let status = typed(&cluster, "KV_TLS=certs/ca.crt kv-cli status").1;
    for (who, how) in [("shop", "unencrypted"), ("kv-cli", "anonymous")] {
        assert!(status.lines().any(|line| [who, how, "127.0.0.1"].iter().all(|word| line.contains(word))), "{status}");
    }
    says(&cluster, &format!("{ADMIN} cluster status"), 0, "Node 2: its certificate expires in 29 days");
    let secret = add(&cluster, "shop", "read,write");
    let before = load.stop().await;
    assert!(before.failures.is_empty(), "{:?}", before.failures[0]);

    says(&cluster, "cp certs/ca.crt shop.crt && cp certs/admin.pem old.pem", 0, "");
    let shop = with(&cluster, "shop.crt").user("shop", secret).connect().await.unwrap();
    let load = Load::start_named("locked", &shop, 3);
    let restart = async |cluster: &mut Cluster, id| {
        assert!(cluster.stop(id).await.success());
        cluster.run(id);
        wait_until_whole(cluster).await;
    };
    for id in cluster.ids() {
        configure(&cluster, id, false);
        restart(&mut cluster, id).await;
    }
    fs::write(cluster.path("tls2.pem"), read(&cluster, "old.pem")).unwrap();
    cluster.until_logged(2, "keeping the previous certificates").await;
    for (taken, step) in ["--renew", "--new-authority", "--retire-authority"].into_iter().enumerate() {
        says(&cluster, &format!("{CERTS} {step}"), 0, "created certs/node1.pem");
        for id in cluster.ids() {
            give(&cluster, id);
            until_true("it is read", async || cluster.log(id).matches("reloaded TLS certificates").count() > taken)
                .await;
            // Force new connections while the other nodes still have the previous step's files.
            if id == 1 {
                restart(&mut cluster, id).await;
            }
            if (step, id) == ("--new-authority", 2) {
                says(
                    &cluster,
                    &format!("{CERTS} --retire-authority"),
                    2,
                    "node 3: TLS error: its certificate was issued by an untrusted CA",
                );
            }
        }
        says(&cluster, "cp certs/ca.crt shop.crt", 0, "");
        load.goes_on().await;
    }
    let mut done = load.stop().await;
    assert!(done.failures.is_empty(), "{:?}", done.failures[0]);
    done.acknowledged.extend(before.acknowledged);
    assert_eq!(lost(&shop, &done.acknowledged, 2).await, [""; 0]);
    says(&cluster, "cat certs/ca.crt >>old.pem; KV_TLS=old.pem kv-cli status", 5, "does not trust the CA");
    assert!(!typed(&cluster, &format!("{ADMIN} status")).1.contains("certificate"));
}
