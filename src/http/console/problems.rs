//! What the overview lists first: everything that `kv-cli cluster status` and `kv-cli status` would point out.

use kv_common::advice::format::{expiry, quoted};
use kv_common::advice::{Advice, advise, primaries_per_partition};
use kv_node::NodeHandle;
use kv_wire::report::{ClusterReport, Finding};
use kv_wire::sample::Sample;
use serde::Serialize;

#[derive(Serialize)]
pub struct Problem {
    severity: Severity,
    summary: String,
    details: Vec<String>,
    commands: Vec<String>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    /// Some requests fail.
    Critical,
    Warning,
    /// Nothing is at risk.
    Notice,
}

impl Problem {
    fn new(severity: Severity, summary: String, detail: &str, command: String) -> Problem {
        Problem { severity, summary, details: vec![detail.into()], commands: vec![command] }
    }
}

/// The option that connects a suggested command to this node.
pub fn cli_options(node: &NodeHandle) -> String {
    let view = node.ring.load();
    let own = view.ring.node(node.config.node.id);
    own.map(|member| format!(" --servers {}", quoted(&member.address))).unwrap_or_default()
}

pub fn of_cluster(report: &ClusterReport, options: &str) -> Vec<Problem> {
    let mut problems = Vec::from_iter(report.findings.iter().map(|finding| {
        let Advice { summary, details, commands } = advise(finding, report, options);
        Problem { severity: severity(finding), summary, details, commands }
    }));
    for member in report.members.iter().filter(|member| member.up) {
        let Some(skew) = &member.trouble else { continue };
        let (summary, detail) = (format!("Node {}: {skew}", member.node), "Enable time synchronization on its host:");
        problems.push(Problem::new(Severity::Warning, summary, detail, "timedatectl set-ntp true".into()));
    }
    let (have, wanted) = (primaries_per_partition(report), report.replication);
    if have < wanted.into() {
        let summary = format!("Partitions have only {have} of {wanted} primaries, because too few nodes have any.");
        let detail = "Start another node with `kv-server --join`, then give it partitions:";
        problems.push(Problem::new(Severity::Warning, summary, detail, format!("kv-cli{options} cluster join NODE")));
    }
    problems
}

pub fn of_node(sample: &Sample, options: &str) -> impl Iterator<Item = Problem> + use<> {
    let node = sample.status.node;
    let read_only = sample.status.read_only.as_ref().map(|reason| {
        let detail = "Fallbacks take its writes. If its disk is full, free some space; if the disk has failed, restart \
                      the node after the repair. Then check:";
        let summary = format!("Node {node} refuses writes: {reason}");
        Problem::new(Severity::Warning, summary, detail, format!("kv-cli{options} status"))
    });
    let certificate = sample.certificate_left_s.and_then(expiry).map(|expiry| {
        let detail = "Issue new certificates and copy them to the nodes, which reload them without a restart.";
        let summary = format!("The certificate of node {node} {expiry}.");
        Problem::new(Severity::Warning, summary, detail, "kv-cli certs --config cluster.toml --renew".into())
    });
    read_only.into_iter().chain(certificate)
}

fn severity(finding: &Finding) -> Severity {
    match finding {
        Finding::NoOwner { .. } | Finding::LeaseOver | Finding::NoLeader { .. } => Severity::Critical,
        Finding::LeaseEnds { .. }
        | Finding::NoSession
        | Finding::ServiceTrouble { .. }
        | Finding::Store { .. }
        | Finding::NodeDown { .. }
        | Finding::NodeUnreached { .. }
        | Finding::NodeWithoutSession { .. }
        | Finding::NoVoterToSpare { .. } => Severity::Warning,
        Finding::NodeBehind { .. } | Finding::OwnsNothing { .. } | Finding::Staged { .. } => Severity::Notice,
    }
}
