//! Validation of certificates by `check`, at startup and on reload.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, SystemTime};

use kv_test_support::http::Http;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::resp::Redis;
use kv_test_support::skip::skip;
use kv_test_support::wait::{patient, until_ok};
use kv_testing::free_addresses;
use kv_wire::tls::{Authority, Holder, Tls, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::encrypted::{ADMIN, CERTS, add, read, says, typed};

const HOUR: Duration = Duration::from_secs(3600);

fn valid_for(time: Duration) -> Range<SystemTime> {
    SystemTime::now() - HOUR..SystemTime::now() + time
}

/// The files of a one-node cluster named `test`, with its CA.
fn prepared() -> (Cluster, Authority) {
    let cluster = Cluster::prepare(Setup { nodes: 1, partitions: 4, ..Setup::default() });
    says(&cluster, &format!("{CERTS} && cp certs/node1.pem tls.pem"), 0, "created");
    fs::write(cluster.config(1), format!("tls = \"tls.pem\"\n{}", read(&cluster, "node1.toml"))).unwrap();
    let (key, believed) = (read(&cluster, "certs/ca.key"), read(&cluster, "certs/ca.crt"));
    (cluster, Authority { key, believed, vouched: String::new() })
}

async fn serves(cluster: &Cluster) {
    let set = format!("{ADMIN} set foo bar");
    until_ok("the node serves", async || match typed(cluster, &set) {
        (0, _) => Ok(()),
        (_, said) => Err(said),
    })
    .await;
}

#[tokio::test]
async fn check_startup_and_reload_refuse_the_same_files() {
    let (mut cluster, authority) = prepared();
    cluster.run(1);
    serves(&cluster).await;
    let named = |names: &[&str]| {
        let aliases = names.iter().map(|name| name.to_string()).collect();
        authority.issue(&Holder { name: "db1".into(), aliases }, valid_for(HOUR)).unwrap()
    };
    for (file, reason) in [
        (named(&["node.test.kv.internal"]), "and has node.test.kv.internal;"),
        (named(&["node.kv.internal", "node.other.kv.internal"]), "and has node.kv.internal, node.other.kv.internal;"),
        (named(&["node.kv.internal", "*.test.kv.internal"]), "and has node.kv.internal, *.test.kv.internal;"),
    ] {
        fs::write(cluster.path("tls.pem"), file).unwrap();
        for command in [&["check"][..], &[]] {
            let (code, said) = cluster.run_to_its_end(1, command).await;
            assert!(code == Some(2) && said.contains(reason), "{command:?}: {said}");
        }
        cluster.until_logged(1, reason).await;
        says(&cluster, &format!("{ADMIN} get foo"), 0, "bar");
    }

    // A node that joined finds its cluster's name in its data directory.
    fs::write(cluster.path("tls.pem"), named(&["node.kv.internal", "node.other.kv.internal"])).unwrap();
    let joined = "join = [\"localhost:1\"]\nlisten = \"localhost:2\"\ndata_dir = \"data/node1\"\ntls = \"tls.pem\"";
    fs::write(cluster.config(1), joined).unwrap();
    let (code, said) = cluster.run_to_its_end(1, &["check"]).await;
    assert!(code == Some(2) && said.contains("node.kv.internal and node.test.kv.internal"), "{said}");

    // A client needs only a directory with the CA certificate, and only the permission to write.
    add(&cluster, "feed", "write");
    let feed = "KV_TLS=trust KV_USER=feed KV_SECRET=$(cat feed) kv-cli";
    says(&cluster, &format!("mkdir trust && cp certs/ca.crt trust && {feed} set foo new"), 0, "written");
    says(&cluster, &format!("{ADMIN} get foo"), 0, "new");
    says(&cluster, &format!("{feed} get foo"), 6, "lacks permission: read");
    says(&cluster, &format!("{feed} delete foo && {ADMIN} get foo"), 1, "deleted any existing value");
    says(&cluster, "KV_TLS= kv-cli get foo", 6, "requires TLS");
}

#[tokio::test]
async fn a_public_certificate_serves_clients_but_no_logins_and_expiry_is_reported() {
    let (mut cluster, authority) = prepared();
    let write = |name: &str, text: &str| fs::write(cluster.path(name), text).unwrap();
    let public = Authority::new(valid_for(HOUR)).unwrap();
    write("public.pem", &public.issue(&Holder::node("web", &[]), valid_for(HOUR)).unwrap());
    write("admin.pem", &(read(&cluster, "certs/admin.pem") + &public.believed));
    write("impostor.pem", &public.issue(&Holder::admin("test"), valid_for(HOUR)).unwrap());
    let [http, resp] = free_addresses(2).unwrap().try_into().unwrap();
    let keys = format!("public_tls = \"public.pem\"\nhttp.listen = \"{http}\"\nresp.listen = \"{resp}\"\n");
    write("node1.toml", &(keys + &read(&cluster, "node1.toml")));
    cluster.run(1);
    serves(&cluster).await;
    assert_eq!(cluster.log(1).contains("EXPOSED: every user may read"), is_exposed(&cluster, "public.pem"));

    let connect = async |file: &str, address: &str| {
        Transport::new(Some(Tls::new(cluster.path(file))), false).connect(address, Some("web")).await
    };
    assert_eq!(Redis::on(connect("admin.pem", &resp).await.unwrap()).ask("GET foo").await, "\"bar\"");
    let get = async |file: &str| {
        let (mut stream, mut response) = (connect(file, &http).await?, String::new());
        stream.write_all(b"GET /riak/default/foo HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    assert!(get("admin.pem").await.unwrap().ends_with("bar"));
    assert!(get("impostor.pem").await.unwrap_err().to_string().contains("does not trust the CA of our certificate"));

    let ready = async |status: u16, text: &str| Http(http.clone()).until_answers("/health/ready", status, text).await;
    let issue = |time| {
        for (file, issuer, name) in [("tls.pem", &authority, "test"), ("public.pem", &public, "web")] {
            fs::write(cluster.path(file), issuer.issue(&Holder::node(name, &[]), valid_for(time)).unwrap()).unwrap();
        }
    };
    issue(patient(Duration::from_secs(3)));
    ready(200, "invalid node certificate: its certificate has expired").await;
    ready(200, "invalid public certificate: its certificate has expired").await;
    assert_eq!(Http(http.clone()).get("/health/cluster").await.status, 503);
    issue(HOUR);
    ready(200, r#""warnings":[]"#).await;
    says(&cluster, &format!("{ADMIN} get foo"), 0, "bar");
}

fn is_exposed(cluster: &Cluster, file: &str) -> bool {
    fs::metadata(cluster.path(file)).unwrap().permissions().mode() & 0o004 != 0
}

#[test]
fn a_later_node_gets_the_hosts_that_all_nodes_have() {
    for nodes in [1, 3] {
        let cluster = Cluster::prepare(Setup { nodes, ..Setup::default() });
        says(&cluster, &format!("{CERTS} --host kv.example.test --host '*.kv.test'"), 0, "created");
        says(&cluster, &format!("{CERTS} --node db4"), 0, "also names   kv.example.test, *.kv.test\n");
        let hosts = ["db4", "kv.example.test", "*.kv.test"].map(String::from);
        assert_eq!(Tls::new(cluster.path("certs/db4.pem")).holder(), Some(Holder::node("test", &hosts)));
        assert!(!["certs/ca.key", "certs/admin.pem", "certs/db4.pem"].iter().any(|file| is_exposed(&cluster, file)));
    }
}

#[tokio::test]
async fn mistakes_with_openssl_are_explained() {
    if Command::new("openssl").arg("version").output().is_err() {
        return skip("openssl is not installed");
    }
    let (cluster, _) = prepared();
    let names = "subjectAltName=DNS:node.kv.internal,DNS:node.test.kv.internal";
    let issue = |curve: &str, extensions: &str, options: &str| {
        format!(
            "printf '{extensions}' >extensions && openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:{curve} \
             -nodes -keyout key -subj /CN=db1 | openssl x509 -req -CA certs/ca.crt -CAkey certs/ca.key \
             -CAcreateserial -extfile extensions {options} -out crt && cat crt key certs/ca.crt >tls.pem"
        )
    };
    for (commands, expected) in [
        (issue("P-256", names, ""), "ok\n"),
        (issue("P-384", names, "-sha384"), "ok\n"),
        (issue("P-256", names, "-sha512"), "sign it with SHA-256 or SHA-384"),
        (issue("P-521", names, ""), "use ECDSA P-256 or P-384"),
        (
            issue("P-256", "subjectAltName=DNS:db1.test", ""),
            "node.test.kv.internal in subjectAltName, and has db1.test",
        ),
        (issue("P-256", &format!("{names}\\nextendedKeyUsage=serverAuth"), ""), "reissue it with clientAuth"),
        (issue("P-256", &format!("{names}\\nextendedKeyUsage=clientAuth"), ""), "does not allow server authentication"),
        (issue("P-256", &format!("{names}\\nkeyUsage=cRLSign"), ""), "digitalSignature in keyUsage"),
        (issue("P-256", &format!("{names}\\n1.2.3.4=critical,DER:0500"), ""), "unsupported critical extension"),
        (
            format!("openssl req -x509 -key key -subj /CN=a -addext {names} -out crt && cat crt key crt >tls.pem"),
            "CA:TRUE",
        ),
        ("{ cat crt; openssl ec -in key -aes256 -passout pass:abcd; cat crt; } >tls.pem".into(), "passphrase"),
        ("cat certs/ca.crt key certs/ca.crt >tls.pem".into(), "its key does not match"),
        ("head -n 5 certs/node1.pem >tls.pem".into(), "no -----END line"),
        ("openssl x509 -in crt -outform DER -out tls.pem".into(), "must be converted to PEM"),
    ] {
        says(&cluster, &commands, 0, "");
        let said = cluster.run_to_its_end(1, &["check"]).await.1;
        assert!(said.contains(expected), "{commands}: {said}");
    }
}
