//! Restores of a whole cluster, with its users and settings.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use kv::client::{Builder, Client, Value};
use kv_test_support::files;
use kv_test_support::inspection::until_leased_and_linked;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::programs::run;
use kv_test_support::wait::{SOON, until_ok, until_true};
use kv_wire::tree::TreeRequest;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;

/// A directory that outlives the clusters, for certificates and backups.
struct Workstation {
    directory: TempDir,
    servers: String,
}

impl Workstation {
    fn new() -> Workstation {
        Workstation { directory: TempDir::new().unwrap(), servers: String::new() }
    }

    /// Starts a cluster that requires TLS, with `buckets` in its configuration, and directs later commands to it.
    async fn deploy(&mut self, nodes: u32, buckets: &str) -> Cluster {
        let mut cluster = Cluster::prepare(Setup { nodes, partitions: 8, sync: "never", ..Setup::default() });
        let shared = cluster.path("cluster.toml");
        files::append(&shared, buckets);
        self.ok(&format!("certs --config {}", shared.display()));
        for id in cluster.ids() {
            let certificate = self.directory.path().join(format!("certs/node{id}.pem"));
            let own = fs::read_to_string(cluster.config(id)).unwrap();
            fs::write(cluster.config(id), format!("tls = \"{}\"\n{own}", certificate.display())).unwrap();
            cluster.run(id);
        }
        self.servers = cluster.server_list();
        let admin = until_ok("a connection", async || self.client(&cluster, "admin.pem").connect().await).await;
        for id in cluster.ids() {
            until_leased_and_linked(&admin, id, nodes as usize - 1).await;
        }
        cluster
    }

    fn client(&self, cluster: &Cluster, file: &str) -> Builder {
        let file = self.directory.path().join("certs").join(file);
        Client::builder().servers(cluster.addresses.values()).tls(file).timeout(SOON)
    }

    /// `kv-cli`, as the administrator.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kv-cli"));
        command.args(line.split(' ')).args(["--timeout", "30s"]).current_dir(&self.directory).stdin(Stdio::null());
        command.env("KV_SERVERS", &self.servers).env("KV_TLS", "certs/admin.pem").env_remove("KV_USER");
        command
    }

    fn run_with(&self, line: &str, environment: &[(&str, &str)]) -> (i32, String, String) {
        run(self.command(line).envs(environment.iter().copied()))
    }

    fn run(&self, line: &str) -> (i32, String, String) {
        self.run_with(line, &[])
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let (code, stdout, stderr) = self.run(line);
        assert_eq!(code, 0, "{line}: {stdout}{stderr}");
        stdout.trim_end().into()
    }

    #[track_caller]
    fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    #[track_caller]
    fn all(&self, lines: &[&str]) {
        for line in lines {
            self.ok(line);
        }
    }

    /// The users, the buckets and the znodes under `/app`.
    fn metadata(&self) -> serde_json::Value {
        let (users, buckets) = (self.json("user list"), self.json("bucket list"));
        json!([users["users"], buckets["buckets"], self.run("coord ls -R /app").1, self.run("coord get /app").1])
    }

    /// Gives the key `ann` of the bucket `carts` two siblings.
    async fn write_siblings(&self) {
        until_true("the bucket keeps siblings", async || {
            self.all(&["set --bucket carts ann apples", "set --bucket carts ann pears --blind"]);
            self.ok("get --bucket carts ann").lines().count() == 2
        })
        .await;
    }
}

const LWW: &str = "[buckets.default]\nconflict = \"lww\"\n";
const KEYS: [(&str, &str); 5] =
    [("carts", "ann"), ("carts", "deleted"), ("sessions", "s1"), ("ledger", "total"), ("default", "plain")];

/// The values with their timestamps and expiry times.
async fn read_all(application: &Client) -> Vec<Vec<Value>> {
    let mut values = vec![];
    for (bucket, key) in KEYS {
        values.push(application.get(key).bucket(bucket).await.unwrap().values);
    }
    values
}

#[tokio::test]
async fn a_destroyed_cluster_is_restored_into_one_of_another_size() {
    let mut operator = Workstation::new();
    let cluster = operator.deploy(3, &format!("{LWW}[buckets.sessions]\nr = 1\n")).await;
    operator.all(&["bucket set carts conflict=siblings", "bucket set ledger n=3 w=3 pw=3"]);
    let [secret, retired] = ["user add shop", "user add former"].map(|line| operator.ok(line));
    operator.all(&["user grant shop read,write", "user remove former", "user add ops --no-secret"]);
    operator.all(&[
        "user grant ops read --bucket carts --prefix a",
        "coord create /app settings",
        "coord create /app/q",
    ]);
    (0..3).for_each(|_| drop(operator.ok("coord create /app/q/job- work --sequential")));
    operator.ok("coord delete /app/q/job-0000000000");
    operator.write_siblings().await;
    let application = operator.client(&cluster, "ca.crt").user("shop", &secret).connect().await.unwrap();
    application.put("s1", "token").bucket("sessions").ttl(Duration::from_secs(3600)).w(3).await.unwrap();
    application.put("total", "12").bucket("ledger").await.unwrap();
    application.put("plain", vec![0xff, 0]).await.unwrap();
    application.put("deleted", "x").bucket("carts").w(3).await.unwrap();
    application.delete("deleted").bucket("carts").w(3).await.unwrap();
    let (values, mut metadata) = (read_all(&application).await, operator.metadata());
    assert_eq!(Vec::from_iter(values.iter().map(Vec::len)), [2, 0, 1, 1, 1]);
    assert!(values[2][0].expires_ms.is_some());

    let admin = operator.client(&cluster, "admin.pem").connect().await.unwrap();
    let (path, data) = ("/app/lock".into(), Default::default());
    admin.tree(TreeRequest::Create { path, data, sequential: false, held: true }).await.unwrap();
    let (code, _, stderr) = operator.run_with("backup denied", &[("KV_USER", "shop"), ("KV_SECRET", &secret)]);
    assert!(code == 6 && fs::read_dir(&operator.directory).unwrap().count() == 1, "{stderr}");
    assert!(operator.ok("backup monday").ends_with("\nmetadata: 4 buckets, 2 users, 4 znodes"));
    drop((application, admin, cluster));

    let cluster = operator.deploy(2, LWW).await;
    let (code, stdout, stderr) = operator.run("restore monday");
    assert!(code == 0 && stdout.ends_with("\nrestored: 3 buckets, 2 users, 4 znodes\n"), "{stdout}{stderr}");
    assert!(stderr.contains("bucket ledger gets w=2, not 3"), "{stderr}");
    let application = operator.client(&cluster, "ca.crt").user("shop", &secret).connect().await.unwrap();
    assert_eq!(read_all(&application).await, values);
    for (property, fitted) in [("n", json!(null)), ("w", json!(2)), ("pw", json!(2))] {
        metadata[1]["ledger"][property] = fitted;
    }
    assert_eq!(operator.metadata(), metadata);
    assert!(operator.ok("coord create /app/q/job- next --sequential").contains("job-0000000003"));
    let (code, _, stderr) = operator.run_with("get plain", &[("KV_USER", "former"), ("KV_SECRET", &retired)]);
    assert!(code == 6 && stderr.contains("revoked"), "{stderr}");
}

#[tokio::test]
async fn later_changes_survive_every_restore() {
    const CHANGES: [&str; 6] = [
        "user remove ops",
        "user revoke web write",
        "user rotate web",
        "bucket set cache r=all",
        "coord delete /app/job",
        "coord set /app changed",
    ];
    let kept = json!({ "buckets": ["cache"], "users": ["ops", "web"], "znodes": ["/app", "/app/job"] });
    let restore_keeps_changes = |operator: &Workstation, backup: &str| {
        let changed = operator.metadata();
        assert_eq!(operator.json(&format!("restore {backup}"))["kept"], kept);
        assert_eq!(operator.metadata(), changed);
    };
    let mut operator = Workstation::new();
    let original = operator.deploy(1, "").await;
    operator.all(&["user add web", "user grant web read,write", "user add ops --no-secret", "bucket set cache r=one"]);
    operator.all(&["coord create /app first", "coord create /app/job", "backup monday"]);
    let monday = operator.metadata();
    operator.all(&CHANGES);
    restore_keeps_changes(&operator, "monday");

    let _new = operator.deploy(1, "").await;
    let empty = operator.metadata();
    operator.all(&["restore monday --check", "restore monday --data-only"]);
    assert_eq!(operator.metadata(), empty);
    operator.all(&["restore monday", "backup tuesday"]);
    assert_eq!(operator.metadata(), monday);
    operator.all(&CHANGES);
    restore_keeps_changes(&operator, "monday");
    operator.ok("restore monday --overwrite-metadata");
    assert_eq!(operator.metadata(), monday);

    // The new cluster's backup has users that came from the original, which has since removed one.
    operator.servers = original.server_list();
    restore_keeps_changes(&operator, "tuesday");
}

#[tokio::test]
async fn a_restore_loses_neither_the_backups_siblings_nor_the_clusters() {
    let mut operator = Workstation::new();
    let original = operator.deploy(1, "[buckets.cache]\nconflict = \"lww\"\n").await;
    operator.write_siblings().await;
    operator.all(&["user add web", "backup monday"]);
    drop(original);

    let _new = operator.deploy(1, "").await;
    operator.all(&["set --bucket cache page one --blind", "set --bucket cache page two --blind"]);
    operator.ok("bucket set carts conflict=lww");
    let before = operator.metadata();
    let (code, _, stderr) = operator.run("restore monday");
    assert!(code == 2 && stderr.contains("conflict=lww: carts"), "{stderr}");
    assert_eq!((operator.metadata(), operator.run("get --bucket carts ann").0), (before, 1));

    // Without `metadata`, this is a manifest of the earlier releases.
    let path = operator.directory.path().join("monday/manifest.json");
    let mut manifest: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    manifest.as_object_mut().unwrap().remove("metadata");
    fs::write(path, manifest.to_string()).unwrap();
    operator.ok("bucket set carts conflict=siblings");
    let (code, _, stderr) = operator.run("restore monday");
    assert!(code == 0 && stderr.contains("does not include users"), "{stderr}");
    assert!(stderr.contains("bucket cache gets conflict=siblings, not lww"), "{stderr}");
    for key in ["--bucket carts ann", "--bucket cache page"] {
        assert_eq!(operator.ok(&format!("get {key}")).lines().count(), 2, "{key}");
    }
    operator.all(&["bucket set carts conflict=lww", "restore monday --drop-siblings"]);
}

#[tokio::test]
async fn an_interrupted_restore_continues_where_it_stopped() {
    const JOBS: usize = 128;
    let mut operator = Workstation::new();
    let original = operator.deploy(1, "").await;
    operator.all(&["user add web", "coord create /app", "set foo bar"]);
    let admin = operator.client(&original, "admin.pem").connect().await.unwrap();
    let create =
        || TreeRequest::Create { path: "/app/job-".into(), data: "work".into(), sequential: true, held: false };
    for _ in 0..JOBS / 16 {
        futures_util::future::try_join_all((0..16).map(|_| admin.tree(create()))).await.unwrap();
    }
    operator.ok("backup monday");
    drop((admin, original));

    let new = operator.deploy(1, "").await;
    let admin = operator.client(&new, "admin.pem").connect().await.unwrap();
    let mut restore = operator.command("restore monday").stdout(Stdio::null()).spawn().unwrap();
    let first = || TreeRequest::Delete { path: "/app/job-0000000000".into(), expected: None };
    until_ok("a worker takes the first job", async || admin.tree(first()).await).await;
    kill_process(Pid::from_child(&restore), Signal::TERM).unwrap();
    let status = restore.wait().unwrap();
    assert!(matches!(status.code(), Some(143 | 0)), "{status}");

    operator.all(&["user add other", "restore monday"]);
    let jobs = operator.ok("coord ls /app");
    assert!(jobs.starts_with("job-0000000001\n") && jobs.lines().count() == JOBS - 1, "{jobs}");
    assert!(operator.ok("user list").contains("web") && operator.ok("get foo") == "bar");
    assert!(operator.ok("coord create /app/job- --sequential").contains(&format!("job-{JOBS:010}")));
}
