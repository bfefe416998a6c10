//! `kv-cli cluster status`: one node's view of membership, coordination and replication.

use clap::Args;
use kv_admin::members::{ask_briefly, cluster_report};
use kv_cli_runtime::{CliError, Exit};
use kv_client::Client;
use kv_core::id::NodeId;
use kv_core::recovery::BrokenLinks;
use kv_core::sort::ColdSort;
use kv_diagnostics::Facts;
use kv_diagnostics::advice::{has_leader, primaries_per_partition};
use kv_wire::report::{ClusterReport, Inspect, Inspection, Liveness, MemberReport, ServiceReport};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::coord::znode::session;
use crate::listeners::{Listeners, problems};
use crate::output::Output;
use crate::rebalance::summary;
use crate::table::{self, Table, list, millis};
use crate::{impairments, recovery};

const AFTER_HELP: &str = "\
Shows one node's view of the cluster; `kv-cli status` queries every node instead. LINK is that node's connection to \
the member. SESSION and HEARTBEAT come from the coordination service. STORE is the ID of the member's data directory. \
A member whose ROLE is fallback has no partitions. In JSON, primary and fallback are spelled owner and guest.

Examples:
  kv-cli cluster status
  kv-cli cluster status --node 3
  kv-cli cluster status --json";

/// Show members, the leader, under-replicated partitions and suggested fixes
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Status {
    /// Node to query [default: any]
    #[arg(long, value_name = "ID")]
    node: Option<u32>,
}

impl Status {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let report = cluster_report(&client, self.node.map(NodeId)).await?;
        let doors =
            Listeners::ask(&client, report.members.iter().filter(|member| member.up).map(|member| member.node)).await;
        let links = broken_links(&client, &report).await;
        let facts = Facts {
            options: connection.as_arguments(None),
            ring: Some(client.ring()),
            cluster: Some(report.clone()),
            recovery: recovery::steps(&client, Some(report.asked), &links).await,
            certificates: doors.certificates(),
            impaired: impairments::ask(&client, [report.asked]).await,
            links,
            ..Facts::default()
        };
        let problems = problems(&facts, &connection);
        if output.is_json() {
            let mut document = json!(report);
            document["epoch"] = json!(report.epoch.to_string());
            document["doors"] = json!(doors.0);
            document["impaired_nodes"] = json!(facts.impaired);
            document["recovery"] = json!(facts.recovery);
            document["problems"] = json!(problems);
            output.json(&document);
        } else {
            print(&report, &facts.options, output);
            output.problems(&problems);
        }
        Ok(Exit::Done)
    }
}

/// A node that the queried one cannot reach may still answer this client.
async fn broken_links(client: &Client, report: &ClusterReport) -> BrokenLinks {
    let are_all_up = report.members.iter().all(|member| member.up);
    let asked = report.members.iter().filter(|member| !are_all_up || member.node == report.asked);
    let responses = ask_briefly(client, asked.map(|member| member.node), Inspect::Status).await;
    let statuses = responses.iter().filter_map(|(_, response)| match response {
        Inspection::Status(status) => Some(status),
        _ => None,
    });
    impairments::broken_links(client, &Vec::from_iter(statuses)).await
}

fn print(report: &ClusterReport, cluster: &str, output: &mut Output) {
    let ClusterReport { asked, epoch, partitions, replication, .. } = report;
    output.line(format_args!(
        "cluster {}, ring epoch {epoch}, {partitions} partitions, replication {replication}, as seen by node {asked}",
        report.cluster
    ));
    output.line(service(report));
    output.line(own_session(report));
    if let Some(change) = &report.change {
        output.line(format_args!("{}; `kv-cli{cluster} cluster watch`", summary::describe(change)));
    }
    output.paragraph().table(&members(report));
    output.paragraph().line(under_replicated(report));
}

fn service(report: &ClusterReport) -> String {
    match &report.service {
        None => "coordination: provided by the embedding application; no status available".into(),
        Some(ServiceReport::Nookeeper(service)) => {
            let leader = service.leader.filter(|_| has_leader(report));
            let leader = leader.map_or("no leader".into(), |leader| format!("leader node {leader}"));
            let mut voters: Vec<_> = service.voters.iter().map(|voter| voter.node).collect();
            voters.cold_sort();
            format!(
                "coordination: {leader}, term {}, voters {}, revision {}",
                service.term,
                list(&voters),
                service.revision
            )
        }
        Some(ServiceReport::ZooKeeper(service)) => {
            format!("coordination: ZooKeeper at {}, {}", list(&service.servers), service.state)
        }
    }
}

fn own_session(report: &ClusterReport) -> String {
    let own = match report.session {
        Some(own) => {
            let state = if own.connected { "connected" } else { "coordination service not responding" };
            format!("session {} (timeout {}), {state}", session(own.session), millis(own.timeout_ms))
        }
        None => "no session".into(),
    };
    let lease = match report.lease.left_ms {
        0 => "lease expired: strict requests are rejected".into(),
        left_ms => format!("lease expires in {}", millis(left_ms)),
    };
    format!("node {}: {own}; {lease}", report.asked)
}

fn members(report: &ClusterReport) -> Table {
    let mut table = Table::new(["NODE", "ADDRESS", "ROLE", "ZONE"])
        .optional([("WEIGHT", 4)])
        .required(["PARTITIONS", "LINK"])
        .optional([("SESSION", 3), ("HEARTBEAT", 2), ("STORE", 1)]);
    for member in &report.members {
        let MemberReport { node, address, zone, weight, standing, partitions, up, store, .. } = member;
        let node = if *node == NodeId::NONE { "-".into() } else { node.to_string() };
        let zone = if zone.is_empty() { "-".into() } else { zone.clone() };
        let link = if *up { "up" } else { "down" }.into();
        let [session, heard] = liveness(member.liveness, has_leader(report));
        let store = table::store(*store);
        let numbers = [weight.to_string(), partitions.to_string()];
        let start = [node, address.clone(), summary::standing(*standing).into(), zone];
        table.row_with_alert(!up, start.into_iter().chain(numbers).chain([link, session, heard, store]));
    }
    table
}

/// Heartbeats are not recorded without a leader.
fn liveness(liveness: Liveness, has_leader: bool) -> [String; 2] {
    match liveness {
        Liveness::Unknown => ["?".into(), "?".into()],
        Liveness::Gone => ["none".into(), "-".into()],
        Liveness::Live { session: number, silent_ms, .. } => {
            let silent_ms = silent_ms.filter(|_| has_leader);
            [session(number), silent_ms.map_or("?".into(), |silent_ms| format!("{} ago", millis(silent_ms)))]
        }
    }
}

fn under_replicated(report: &ClusterReport) -> String {
    let lacking = &report.under_replicated;
    if lacking.partitions == 0 {
        return match (primaries_per_partition(report), report.replication) {
            (1, 1) => "Every partition has its primary.".into(),
            (have, wanted) if have < wanted.into() => format!(
                "Under-replicated: partitions have only {have} of {wanted} primaries, because too few nodes have \
                 partitions. Join another node."
            ),
            (have, wanted) if have > wanted.into() => "Every partition has all of its primaries.".into(),
            (_, wanted) => format!("Every partition has all {wanted} of its primaries."),
        };
    }
    let gaps: Vec<_> = lacking
        .gaps
        .iter()
        .map(|gap| match gap.node {
            NodeId::NONE => format!("{} for store {:?}, which was replaced", gap.partitions, gap.store),
            node => format!("{} for node {node}", gap.partitions),
        })
        .collect();
    format!(
        "Under-replicated: {} of {} partitions lack a primary: {}.",
        lacking.partitions,
        report.partitions,
        list(&gaps)
    )
}
