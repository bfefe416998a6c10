//! The Helm chart in `config/chart`. `KV_KUBERNETES` has `helm`, `kubectl`, `kube-apiserver` and `etcd`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_test_support::assertions::assert_contains;
use kv_test_support::programs::{named_by, run};
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::until_ok;
use kv_testing::free_addresses;
use serde_json::Value;

use super::kubernetes::{ISSUE, PASSWORD, Set};
use super::network::{Container, Network};
use super::{linked, text};

/// With the defaults, these take every branch of the templates, except for monitoring.
const VARIANTS: [&str; 2] = [
    "nodes=5,shareHosts=false,storage.className=ssd,storage.size=1Ti,memory=16Gi,cpu=4,password.secretName=password,\
     backup.mode=continuous,imagePullSecrets={registry},nodeSelector.disk=ssd,tolerations[0].operator=Exists",
    "nodes=1,tls.enabled=false,transactionalDatabases=false,backup.mode=scheduled,settings.storage.sync=interval",
];

struct Programs {
    directory: PathBuf,
    /// Replaces the user's own, so that no program can reach another cluster.
    kubeconfig: PathBuf,
}

impl Programs {
    /// `None` if the test was skipped.
    fn find(network: &Network) -> Option<Programs> {
        let kubeconfig = network.path("kubeconfig");
        Some(Programs { directory: named_by("KV_KUBERNETES")?.into(), kubeconfig })
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(self.directory.join(words.next().unwrap()));
        command.args(words).env_clear().env("KUBECONFIG", &self.kubeconfig);
        command.env("HOME", self.kubeconfig.parent().unwrap());
        command
    }

    /// Returns the standard output, or else the error.
    fn run(&self, line: &str) -> Result<String, String> {
        let (code, stdout, stderr) = run(&mut self.command(line));
        if code == 0 { Ok(stdout) } else { Err(stderr) }
    }

    fn render(&self, values: &str) -> Result<String, String> {
        self.run(&format!("helm template kv config/chart --set {values}"))
    }

    /// The StatefulSet for these values, with the network's ports. `None` if the test was skipped.
    fn stateful_set(&self, network: &Network, values: &str) -> Option<Value> {
        let documents = Network::parse(&network.with_free_ports(&self.render(values).unwrap()))?;
        documents.into_iter().find(|document| document["kind"] == "StatefulSet")
    }

    async fn start_api_server(&self, network: &mut Network) {
        let addresses = free_addresses(3).unwrap();
        let [etcd, peers] = [0, 1].map(|index| format!("http://{}", addresses[index]));
        let (host, port) = addresses[2].rsplit_once(':').unwrap();
        let directory = network.path("");
        let mut spawn = |name, line: String| network.spawn(name, self.command(&line).current_dir(&directory));
        spawn(
            "etcd",
            format!(
                "etcd --name only --data-dir etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} \
                 --listen-peer-urls {peers} --initial-advertise-peer-urls {peers} --initial-cluster only={peers}"
            ),
        );
        fs::write(directory.join("tokens.csv"), "secret,admin,admin,system:masters\n").unwrap();
        let mut key = Command::new("openssl");
        assert_eq!(run(key.args(["genrsa", "-out", "accounts.key", "2048"]).current_dir(&directory)).0, 0);
        spawn(
            "api",
            format!(
                "kube-apiserver --etcd-servers {etcd} --bind-address {host} --advertise-address {host} \
                 --secure-port {port} --cert-dir api --endpoint-reconciler-type none --token-auth-file tokens.csv \
                 --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer https://{host} \
                 --service-account-key-file accounts.key --service-account-signing-key-file accounts.key"
            ),
        );
        for line in [
            &format!("set-cluster test --server https://{} --insecure-skip-tls-verify", addresses[2]),
            "set-credentials admin --token secret",
            "set-context test --cluster test --user admin",
            "use-context test",
        ] {
            self.run(&format!("kubectl config {line}")).unwrap();
        }
        until_ok("the API server is ready", async || self.run("kubectl get --raw /readyz")).await;
    }
}

/// Starts the pods from `first` on, and waits until all are ready.
async fn start_pods(network: &mut Network, set: &Set<'_>, first: usize) -> Vec<Container> {
    let replicas = set.0["spec"]["replicas"].as_u64().unwrap() as usize;
    let pods = Vec::from_iter((0..replicas).map(|ordinal| set.pod(network, ordinal, ordinal + 1)));
    set.publish(network, &pods, 0);
    pods[first..].iter().for_each(|pod| set.start(network, pod));
    for pod in &pods {
        set.probe(pod, "readinessProbe", 200).await;
    }
    pods
}

async fn connect(network: &Network, pod: &Container) -> Redis {
    Redis::connect(&format!("{}:{}", pod.ip, network.ports[2])).await
}

#[test]
fn the_manifest_is_the_rendered_default() {
    let Some(network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    programs.run("helm lint --strict config/chart").unwrap();
    let shipped = fs::read_to_string("config/kubernetes.yaml").unwrap();
    let rendered = programs.run("helm template kv config/chart").unwrap();
    assert!(shipped.split_once('\n').unwrap().1.trim_end() == rendered.trim_end(), "run `make manifests`");
    let version = format!("\nversion: {0}\nappVersion: {0}\n", env!("CARGO_PKG_VERSION"));
    assert_contains(&fs::read_to_string(Path::new("config/chart/Chart.yaml")).unwrap(), &[&version]);
}

#[test]
fn mistaken_values_are_refused() {
    let Some(network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    for (values, error) in [
        ("replicas=5", "replicas"),
        ("nodes=0", "nodes"),
        ("memory=2GB", "memory"),
        ("memory=512m", "memory"),
        ("memory=0Gi", "memory"),
        ("storage.size=0.0Gi", "size"),
        ("cpu=0m", "cpu"),
        ("backup.mode=daily", "mode"),
        ("password=secret", "password"),
        ("monitoring.enabled=true,monitoring.rules=config/alerts.yaml", "--set-file"),
    ] {
        assert_contains(&programs.render(values).unwrap_err(), &[error]);
    }
}

#[test]
fn a_release_name_that_yaml_reads_as_another_type_is_refused() {
    let Some(network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let render = |name: &str| programs.run(&format!("helm template {name} config/chart"));
    for name in ["y", "n", "yes", "no", "on", "off", "true", "false", "null"] {
        assert_contains(&render(name).unwrap_err(), &["YAML reads as a boolean or as null"]);
    }
    for name in ["123", "1e3", "0x1f"] {
        assert_contains(&render(name).unwrap_err(), &["starts with a letter"]);
    }
    render("online").unwrap();
}

#[test]
fn a_setting_reaches_the_node_with_its_dollar_signs() {
    let Some(network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let password = "a$(POD)b$$c$$(POD)d$";
    let Some(document) = programs.stateful_set(&network, &format!("settings.resp.password={password}")) else { return };
    let pod = Set(&document).pod(&network, 0, 1);
    assert_contains(&pod.environment["KV_SET"], &[&format!("resp.password = \"{password}\"\n")]);
}

#[test]
fn without_tls_the_backup_and_the_monitor_get_credentials() {
    let Some(network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let values = "tls.enabled=false,password.secretName=password,backup.mode=scheduled,monitoring.enabled=true";
    let rendered = programs.run(&format!("helm template shop config/chart --set {values}")).unwrap();
    assert_contains(&rendered, &["resp.password", "name: KV_SECRET", "basicAuth"]);
    assert!(!rendered.contains("tlsConfig"));
}

#[test]
fn a_null_setting_is_omitted() {
    let Some(network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let Some(document) = programs.stateful_set(&network, "settings.resp.databases=null") else { return };
    let pod = Set(&document).pod(&network, 0, 1);
    assert!(!pod.environment["KV_SET"].contains("resp.databases"));
}

#[test]
fn the_monitor_has_a_job_that_the_alerts_select() {
    let Some(network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let options = "--set monitoring.enabled=true --set-file monitoring.rules=config/alerts.yaml";
    let rendered = programs.run(&format!("helm template shop config/chart {options}")).unwrap();
    let Some(documents) = Network::parse(&rendered) else { return };
    let spec_of = |kind: &str| &documents.iter().find(|document| document["kind"] == kind).unwrap()["spec"];
    assert_eq!(spec_of("PodMonitor")["selector"], spec_of("StatefulSet")["selector"]);
    assert_eq!(text(&spec_of("PodMonitor")["podMetricsEndpoints"][0]["relabelings"][0]["replacement"]), "kv-shop");
    let alerts = Network::parse(&fs::read_to_string("config/alerts.yaml").unwrap()).unwrap();
    assert_eq!(*spec_of("PrometheusRule"), alerts[0]);
}

#[tokio::test]
async fn an_api_server_accepts_every_variant_and_its_upgrade() {
    let Some(mut network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    programs.start_api_server(&mut network).await;
    programs.run("kubectl create namespace shop").unwrap();
    programs.run("kubectl label namespace shop pod-security.kubernetes.io/warn=restricted").unwrap();
    let validate = |file: &str| {
        let options = "--dry-run=server --validate=strict --warnings-as-errors";
        programs.run(&format!("kubectl apply --namespace shop {options} --filename {file}")).unwrap();
    };
    validate("config/kubernetes.yaml");
    for (index, values) in VARIANTS.iter().enumerate() {
        let file = network.path("rendered.yaml");
        fs::write(&file, programs.render(values).unwrap()).unwrap();
        validate(file.to_str().unwrap());

        let release = format!("variant{index} config/chart --namespace shop --set {values}");
        assert_contains(&programs.run(&format!("helm install {release}")).unwrap(), &["port-forward"]);
        programs.run(&format!("helm upgrade {release} --set nodes=7,memory=4Gi,image=kv:2,backup.mode=none")).unwrap();
    }
}

#[tokio::test]
async fn a_password_admits_only_redis_clients() {
    let Some(mut network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let values = "password.secretName=password,settings.resp.databases=2,settings.storage.sync=interval";
    let Some(document) = programs.stateful_set(&network, values) else { return };
    let set = Set(&document);
    let admin = Container { dns: "none".into(), ..network.container("admin", 20) };
    network.exec(&admin, &ISSUE).unwrap();
    set.project(&network, "..1", &[("tls.pem", &fs::read_to_string(network.path("certs/kv.pem")).unwrap())]);
    let pods = start_pods(&mut network, &set, 0).await;

    let mut redis = connect(&network, &pods[1]).await;
    redis.expect("GET a", "-NOAUTH").await;
    redis.send(format!("*2\r\n$4\r\nAUTH\r\n${}\r\n{PASSWORD}\r\n", PASSWORD.len()).as_bytes()).await;
    assert!(!matches!(redis.next().await, Reply::Error(_)));
    redis.expect("SELECT 1; EVAL \"redis.call('mset', 'a', 1, 'b', 2)\" 0; GET b", "2").await;
    redis.expect("SELECT 2", "-ERR").await;
    let server = format!("{}:{}", pods[0].ip, network.ports[0]);
    let refusal = network.exec(&admin, &["kv-cli", "get", "a", "--bucket", "db1", "--servers", &server]);
    assert_contains(&refusal.unwrap_err(), &["TLS"]);
}

#[tokio::test]
async fn one_node_without_tls_grows_to_three() {
    let Some(mut network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let values = "tls.enabled=false,settings.resp.databases=1";
    let Some(one) = programs.stateful_set(&network, &format!("{values},nodes=1")) else { return };
    let pods = start_pods(&mut network, &Set(&one), 0).await;
    connect(&network, &pods[0]).await.expect("SET before 1", "OK").await;

    // The StatefulSet adds the new pods first, and then updates the old one.
    let three = programs.stateful_set(&network, &format!("{values},nodes=3")).unwrap();
    let set = Set(&three);
    let pods = start_pods(&mut network, &set, 1).await;
    network.stop(&pods[0].name).await;
    set.start(&mut network, &pods[0]);
    let mut admin = network.container("admin", 20);
    admin.environment.insert("KV_SERVERS".into(), format!("{}:{}", pods[0].ip, network.ports[0]));
    network.cli(&admin, "status", |out| linked(out) == 3).await;
    network.exec(&admin, &["kv-cli", "cluster", "grow", "--yes"]).unwrap();
    network.stop(&pods[0].name).await;
    connect(&network, &pods[2]).await.expect("INCR before", "2").await;
}

#[tokio::test]
async fn libraries_work_without_a_database_in_their_url() {
    let Some(mut network) = Network::new() else { return };
    let Some(programs) = Programs::find(&network) else { return };
    let Some(document) = programs.stateful_set(&network, "tls.enabled=false") else { return };
    let pods = start_pods(&mut network, &Set(&document), 0).await;
    crate::redis::defaults::assert_libraries_work(&format!("{}:{}", pods[0].ip, network.ports[2])).await;
}
