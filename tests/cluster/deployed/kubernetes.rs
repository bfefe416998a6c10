//! `config/kubernetes.yaml`: the first start, a backup, a pod that moves, a renewed Secret, and a fourth pod.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

use kv_test_support::wait::until;
use serde_json::Value;

use super::network::{Container, Network};
use super::{linked, list, probe, text, texts};

const NAMESPACE: &str = "shop";
/// The value of every key of a Secret that a variable refers to.
pub const PASSWORD: &str = r##"a'b"c\d=#"##;
pub const ISSUE: [&str; 6] = ["kv-cli", "certs", "--cluster-name", "kv", "--node", "kv"];

/// As the kubelet does, replaces `$$` by `$`, and `$(NAME)` by the value of an earlier variable.
fn expand(value: &str, earlier: &BTreeMap<String, String>) -> String {
    let mut expanded = String::new();
    let mut rest = value;
    while let Some((before, after)) = rest.split_once('$') {
        let reference = after.strip_prefix('(').and_then(|inner| inner.split_once(')'));
        let (replacement, next) = match reference {
            Some((name, next)) if earlier.contains_key(name) => (earlier[name].as_str(), next),
            _ => ("$", after.strip_prefix('$').unwrap_or(after)),
        };
        expanded.extend([before, replacement]);
        rest = next;
    }
    expanded + rest
}

/// The StatefulSet.
pub struct Set<'a>(pub &'a Value);

impl Set<'_> {
    fn container(&self) -> &Value {
        &self.0["spec"]["template"]["spec"]["containers"][0]
    }

    pub fn pod(&self, network: &Network, ordinal: usize, host: usize) -> Container {
        let name = format!("{}-{ordinal}", text(&self.0["metadata"]["name"]));
        // What the Service `kv` adds if service links are enabled.
        let mut environment = BTreeMap::from(
            [("KV_PORT", "tcp://127.0.0.9:1"), ("KV_SERVICE_HOST", "127.0.0.9"), ("KV_SERVICE_PORT_HTTP", "1")]
                .map(|(name, value)| (name.to_string(), value.to_string())),
        );
        for variable in list(&self.container()["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => name.clone(),
                Some("metadata.namespace") => NAMESPACE.into(),
                _ if variable["valueFrom"]["secretKeyRef"].is_object() => PASSWORD.into(),
                _ => expand(text(&variable["value"]), &environment),
            };
            environment.insert(text(&variable["name"]).into(), value);
        }
        let mounts = list(&self.container()["volumeMounts"]).iter().map(|mount| {
            let is_claim = mount["name"] == self.0["spec"]["volumeClaimTemplates"][0]["metadata"]["name"];
            network.mount(if is_claim { &name } else { "secret" }, text(&mount["mountPath"]))
        });
        Container { environment, mounts: mounts.collect(), ..network.container(&name, host) }
    }

    pub fn start(&self, network: &mut Network, pod: &Container) {
        network.start(pod, &[texts(&self.container()["command"]), texts(&self.container()["args"])].concat());
    }

    pub fn publish(&self, network: &Network, pods: &[Container], delay_ms: u32) {
        let domain = format!("{}.{NAMESPACE}.svc", text(&self.0["spec"]["serviceName"]));
        let records: Vec<_> = pods.iter().map(|pod| (format!("{}.{domain}", pod.name), pod.ip.clone())).collect();
        network.publish("hosts", &records, delay_ms);
    }

    /// Waits until a probe returns `status`.
    pub async fn probe(&self, pod: &Container, name: &str, status: u16) {
        let get = &self.container()[name]["httpGet"];
        let port = list(&self.container()["ports"]).iter().find(|port| port["name"] == get["port"]).unwrap();
        let address = format!("{}:{}", pod.ip, port["containerPort"]);
        let what = format!("{name} of {} returns {status}", pod.name);
        until(&what, async || (probe(address.clone(), text(&get["path"])).await? == status).then_some(())).await;
    }

    /// Updates the Secret's volume as the kubelet does: the files link into a directory whose link is swapped.
    pub fn project(&self, network: &Network, version: &str, files: &[(&str, &str)]) {
        let mode = self.0["spec"]["template"]["spec"]["volumes"][0]["secret"]["defaultMode"].as_u64().unwrap();
        assert_eq!(mode, 0o440);
        let secret = network.path("secret");
        fs::create_dir_all(secret.join(version)).unwrap();
        for (name, contents) in files {
            fs::write(secret.join(version).join(name), contents).unwrap();
            fs::set_permissions(secret.join(version).join(name), Permissions::from_mode(mode as u32)).unwrap();
        }
        symlink(version, secret.join("..data_tmp")).unwrap();
        fs::rename(secret.join("..data_tmp"), secret.join("..data")).unwrap();
        files.iter().for_each(|(name, _)| symlink(format!("..data/{name}"), secret.join(name)).unwrap());
    }
}

/// Runs the CronJob's container, while the Service routes to `node`.
async fn run_backup(network: &Network, cron_job: &Value, node: &Container) {
    let spec = &cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0];
    let mut pod = Container { dns: "service".into(), ..network.container("backup", 21) };
    network.publish("service", &[("kv".into(), node.ip.clone())], 0);
    pod.environment =
        list(&spec["env"]).iter().map(|it| (text(&it["name"]).into(), text(&it["value"]).into())).collect();
    pod.mounts.push(network.mount("certs", text(&spec["volumeMounts"][0]["mountPath"])));
    crate::cluster::backup_series::write_key(&network.path("certs/backup.key"));
    let arguments = texts(&spec["command"])[1..].join(" ").replace("$(BACKUP_PLACE)", "series");
    network.cli(&pod, &arguments, |out| out.contains("backed up 1 key") && out.contains("encrypted")).await;
}

#[tokio::test]
async fn the_pods_form_a_cluster_move_and_scale() {
    let Some(mut network) = Network::new() else { return };
    let Some(documents) = network.documents("kubernetes.yaml") else { return };
    let of_kind = |kind: &str| documents.iter().find(|document| document["kind"] == kind).unwrap();
    let set = Set(of_kind("StatefulSet"));
    let headless = documents.iter().find(|other| other["metadata"]["name"] == set.0["spec"]["serviceName"]).unwrap();
    // No pod is ready alone, so pods must start together and be in DNS before they are ready.
    assert_eq!(set.0["spec"]["podManagementPolicy"], "Parallel");
    assert_eq!(headless["spec"]["publishNotReadyAddresses"], true);
    let budget = &of_kind("PodDisruptionBudget")["spec"];
    assert!(budget["maxUnavailable"] == 1 && budget["selector"] == set.0["spec"]["selector"]);

    let mut admin = Container { dns: "none".into(), ..network.container("admin", 20) };
    network.exec(&admin, &ISSUE).unwrap();
    let issued = |network: &Network| fs::read_to_string(network.path("certs/kv.pem")).unwrap();
    set.project(&network, "..1", &[("tls.pem", &issued(&network))]);

    let replicas = set.0["spec"]["replicas"].as_u64().unwrap() as usize;
    let mut pods: Vec<_> = (0..replicas).map(|ordinal| set.pod(&network, ordinal, ordinal + 1)).collect();
    pods.iter().for_each(|pod| set.start(&mut network, pod));
    for (name, status) in [("startupProbe", 200), ("livenessProbe", 200), ("readinessProbe", 503)] {
        set.probe(&pods[0], name, status).await;
    }
    set.publish(&network, &pods, 0);
    for pod in &pods {
        set.probe(pod, "readinessProbe", 200).await;
    }
    let forwarded = format!("{}:{}", pods[0].ip, network.ports[0]);
    admin.environment = [("KV_SERVERS".into(), forwarded), ("KV_TLS".into(), "certs/admin.pem".into())].into();
    network.cli(&admin, "set before 1 --w 3", |out| out.contains("held by node 1, 2, 3")).await;
    run_backup(&network, of_kind("CronJob"), &pods[0]).await;

    // The renewed Secret has the three files that cert-manager writes.
    network.exec(&admin, &[&ISSUE[..], &["--renew"]].concat()).unwrap();
    let renewed = issued(&network);
    let (certificate, rest) = renewed.split_at(renewed.find("-----BEGIN PRIVATE").unwrap());
    let (key, authority) = rest.split_at(rest.find("-----BEGIN CERTIFICATE").unwrap());
    set.project(&network, "..2", &[("tls.crt", certificate), ("tls.key", key), ("ca.crt", authority)]);
    network.logs(&pods[0].name, "reloaded TLS certificates").await;

    // A pod returns with another address, while each lookup takes longer than the connect timeout.
    network.stop(&pods[2].name).await;
    pods[2] = set.pod(&network, 2, 13);
    set.publish(&network, &pods, 1500);
    set.start(&mut network, &pods[2]);
    set.probe(&pods[2], "readinessProbe", 200).await;
    network.cli(&admin, "status", |out| linked(out) == 3).await;
    network.cli(&admin, "get before --r 3", |out| out == "1\n").await;

    pods.push(set.pod(&network, 3, 4));
    set.publish(&network, &pods, 0);
    set.start(&mut network, &pods[3]);
    set.probe(&pods[3], "readinessProbe", 200).await;
    network.cli(&admin, "status", |out| linked(out) == 4).await;
    network.cli(&admin, "cluster join 4", |out| out.contains("node 4 joins")).await;
    network.cli(&admin, "cluster plan", |out| out.contains("fallback -> primary")).await;
}
