//! `kv-cli status`: the health of every node.

use clap::Args;
use kv_admin::Tree;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, now_ms};
use kv_client::{Client, ClientError};
use kv_coordination::registry::{ArchiveReport, BackupPlaces, LastBackup};
use kv_core::id::NodeId;
use kv_core::impairment::{Fitness, ImpairedNodes, Impairment};
use kv_core::ring::Member;
use kv_diagnostics::archives::has_stopped;
use kv_diagnostics::groups::non_atomic;
use kv_diagnostics::nodes::partitions_without_majority;
use kv_diagnostics::zones::{has_zones, pairs};
use kv_diagnostics::{Facts, redundancy};
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::report::{ClusterReport, Inspect, Inspection, PeerReport, StatsReport, StatusReport};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::listeners::{Listeners, problems};
use crate::output::Output;
use crate::table::{Table, bytes, list, uptime};
use crate::{groups, impairments, indexes, internal_errors, recovery, resharding, storage, zones};

const AFTER_HELP: &str = "\
STATE is as seen from this client, which reaches a node at its ADDRESS or else through the node that answered first. \
CANNOT REACH lists the peers that the node has no connection to. HINTS counts the writes it stores for primaries that \
are down. Nodes with both tls and insecure = true also list their unencrypted and anonymous clients.

MEMORY is a node's resident memory, and BUDGET its storage.memory_bytes. CACHE MISSES counts the reads from the storage \
engine since the node started, and BACKLOG is the flushed data that awaits compaction. Above 0% THROTTLE the rate of \
writes is limited, and at 100% they stop.

For a transactional bucket, VOTERS counts the healthy replicas, and LAG is the number of committed log entries that \
the slowest one lacks.

The problems follow the tables, with the most severe first: critical if requests fail, warning if the cluster needs an \
operator, and otherwise notice. The recovery steps come last, in the order in which to take them.

With several named zones, ROUND TRIP is the longest that a node of one zone measures to the other, and REPLICATION LAG \
is the age of the oldest write that the other zone has not acknowledged.

Examples:
  kv-cli status
  kv-cli status --json --timeout 1s";

async fn stats(client: &Client) -> Result<Vec<StatsReport>, ClientError> {
    let reports = ask_all(client, Inspect::Stats).await?.into_iter().filter_map(|(member, response)| match response {
        Ok(Inspection::Stats(report)) => Some(StatsReport { node: Some(member.node), ..report }),
        _ => None,
    });
    Ok(reports.collect())
}

/// Show the status of every node
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Status {}

impl Status {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let ring = client.ring();
        let (reports, groups, stats) =
            tokio::try_join!(ask_all(&client, Inspect::Status), groups::reports(&client), stats(&client))?;
        let statuses = Vec::from_iter(reports.iter().filter_map(|(_, response)| match response {
            Ok(Inspection::Status(status)) => Some(status.clone()),
            _ => None,
        }));
        let best_connected = best_connected(&statuses);
        let up = Vec::from_iter(statuses.iter().map(|status| status.node));
        let storage = storage::statuses(&client, &stats).await;
        let known = Facts { options: connection.as_arguments(None), statuses, stats, groups, ..Facts::default() };
        let (mut facts, listeners, backup, indexes, zero) = tokio::join!(
            complete(known, &client),
            Listeners::ask(&client, up.into_iter()),
            last_backup(&client),
            indexes::reports(&client, best_connected),
            kv_admin::buckets::database_zero(&client)
        );
        facts.certificates = listeners.certificates();
        let problems = problems(&facts, &connection);
        let zones = if has_zones(&ring.ring) { pairs(&ring.ring, &facts.stats) } else { vec![] };
        let archives = facts.archives();
        let age_s = |last: LastBackup| facts.now_ms.saturating_sub(last.taken_ms) / 1000;
        if output.is_json() {
            let nodes: Vec<_> =
                reports.iter().map(|(member, response)| as_json(member, response, &listeners)).collect();
            let archives = archives.map(|archives| Vec::from_iter(archives.iter().map(archive_as_json)));
            output.json(&json!({
                "cluster": ring.cluster, "epoch": ring.ring.epoch.to_string(), "nodes": nodes, "problems": problems,
                "partitions_without_majority": partitions_without_majority(&facts),
                "transactional_buckets": facts.groups, "shards": facts.shards, "reshardings": facts.reshardings,
                "zone_links": zones, "single_points_of_failure": redundancy::of_cluster(&facts), "storage": storage,
                "impaired_nodes": facts.impaired, "recovery": facts.recovery, "indexes": indexes,
                "non_atomic_transactions": non_atomic(&facts.stats),
                "internal_errors": internal_errors::find(&facts.stats),
                "last_backup": backup.flatten().map(|last| json!({ "taken_ms": last.taken_ms, "age_s": age_s(last) })),
                "archives": archives, "database_zero": zero.ok(),
            }));
            return Ok(Exit::Done);
        }
        let backup = match backup {
            Some(Some(last)) => format!(", last backup {} ago", uptime(age_s(last))),
            Some(None) => ", no backup".into(),
            None => String::new(),
        };
        output.line(format_args!("cluster {}, ring epoch {}{backup}", ring.cluster, ring.ring.epoch));
        if let Ok(zero) = zero {
            output.line(crate::databases::describe(zero));
        }
        if archives.is_none() {
            output.line("archives: unknown, because their record in the coordination service cannot be read");
        }
        for ArchiveReport { place, window, age_s, length_s } in archives.iter().flatten() {
            let age = uptime(*age_s);
            match window.from_ms {
                Some(_) => {
                    output.line(format_args!("archive {place}: window of {}, until {age} ago", uptime(*length_s)))
                }
                None => output.line(format_args!("archive {place}: no window yet, started {age} ago")),
            }
        }
        output.paragraph().table(&node_table(&reports, &facts.impaired));
        storage::print(&storage, output);
        zones::print(&zones, output);
        groups::print(&facts.groups, &facts.shards, output);
        indexes::print(&indexes.unwrap_or_default(), output);
        listeners.print_insecure_clients(output);
        output.problems(&problems);
        Ok(Exit::Done)
    }
}

/// The node whose view of the cluster counts.
fn best_connected(statuses: &[StatusReport]) -> Option<NodeId> {
    let rank = |status: &&StatusReport| (!status.leased, status.peers.iter().filter(|peer| !peer.up).count());
    statuses.iter().min_by_key(rank).map(|status| status.node)
}

/// Adds the facts that can only be requested once it is known which nodes answer.
async fn complete(mut facts: Facts, client: &Client) -> Facts {
    let asked = best_connected(&facts.statuses);
    let statuses = Vec::from_iter(&facts.statuses);
    let recovery = async {
        let links = impairments::broken_links(client, &statuses).await;
        (recovery::steps(client, asked, &links).await, links)
    };
    let (cluster, (recovery, links), impaired, backups) = tokio::join!(
        cluster_report(client, asked),
        recovery,
        impairments::ask(client, statuses.iter().map(|status| status.node)),
        backup_places(client)
    );
    let backups = backups.ok();
    if !facts.groups.is_empty() {
        facts.shards = groups::shard_reports(client).await.unwrap_or_default();
        facts.reshardings = resharding::reports(client).await.unwrap_or_default();
    }
    let now_ms = cluster_now_ms(client).await;
    Facts { ring: Some(client.ring()), cluster, recovery, impaired, links, backups, now_ms, ..facts }
}

async fn cluster_report(client: &Client, node: Option<NodeId>) -> Option<ClusterReport> {
    match client.inspect(node?, Inspect::Cluster).await {
        Ok(Inspection::Cluster(report)) => Some(*report),
        _ => None,
    }
}

fn node_table(reports: &[(Member, Result<Inspection, ClientError>)], impaired: &ImpairedNodes) -> Table {
    let mut table = Table::new(["NODE", "ADDRESS", "STATE"])
        .optional([("UPTIME", 5), ("VERSION", 7), ("EPOCH", 4), ("ENGINE", 1), ("SYNC", 2)])
        .required(["DATA"])
        .optional([("FREE", 6)])
        .required(["HINTS", "CANNOT REACH"]);
    for (member, response) in reports {
        let start = [member.node.to_string(), member.address.clone()];
        match response {
            Ok(Inspection::Status(status)) => {
                let fitness = impaired.get(&member.node).map_or(Fitness::Healthy, Impairment::fitness);
                let has_fault = status.read_only.is_some() || fitness == Fitness::Slow;
                table.row_with_alert(has_fault, start.into_iter().chain(cells(status, fitness)))
            }
            other => table.row_with_alert(true, start.into_iter().chain([format!("down: {}", failure_reason(other))])),
        }
    }
    table
}

/// The outer `None` means that the record cannot be read.
async fn last_backup(client: &Client) -> Option<Option<LastBackup>> {
    let record = Tree { client, sync: false }.read(LastBackup::PATH).await.ok()?;
    Some(record.map(|record| record.value))
}

async fn backup_places(client: &Client) -> Result<BackupPlaces, CliError> {
    let record = Tree { client, sync: false }.read::<BackupPlaces>(BackupPlaces::PATH).await?;
    Ok(record.unwrap_or_default().value)
}

pub async fn archives(client: &Client) -> Result<Vec<ArchiveReport>, CliError> {
    Ok(backup_places(client).await?.archives(cluster_now_ms(client).await))
}

/// By a node's clock, which also dates the archives. This machine's is the fallback for a node of release 0.1.7.
pub async fn cluster_now_ms(client: &Client) -> u64 {
    match client.admin().request(None, ClientRequest::Clock).await {
        Ok(ClientResponse::Clock(now_ms)) => now_ms,
        _ => now_ms(),
    }
}

fn archive_as_json(archive: &ArchiveReport) -> serde_json::Value {
    let mut shown = json!(archive);
    shown["has_stopped"] = json!(has_stopped(archive));
    shown
}

fn cells(status: &StatusReport, fitness: Fitness) -> [String; 10] {
    let state = match fitness {
        Fitness::Healthy | Fitness::BadLink | Fitness::Unreliable | Fitness::Isolated => "up",
        Fitness::Cordoned => "up, cordoned",
        Fitness::Slow => "up, slow",
    };
    let unreachable: Vec<_> = status.peers.iter().filter(|peer| !peer.up).map(described).collect();
    let hints: Vec<_> = status.hints.iter().map(|(node, count)| format!("{count} for {node}")).collect();
    [
        status.read_only.as_ref().map_or(state.into(), |why| format!("read-only: {why}")),
        uptime(status.uptime_s),
        status.version.clone(),
        status.epoch.to_string(),
        status.engine.clone(),
        status.sync.clone(),
        bytes(status.disk_bytes),
        status.disk_free_bytes.map_or("?".into(), bytes),
        list(&hints),
        list(&unreachable),
    ]
}

fn described(peer: &PeerReport) -> String {
    peer.trouble.as_ref().map_or_else(|| peer.node.to_string(), |why| format!("{} ({why})", peer.node))
}

fn as_json(member: &Member, response: &Result<Inspection, ClientError>, listeners: &Listeners) -> serde_json::Value {
    match response {
        Ok(Inspection::Status(status)) => {
            let mut shown = json!(status);
            shown["epoch"] = json!(status.epoch.to_string());
            let listeners = listeners.0.get(&member.node);
            json!({ "node": member.node, "address": member.address, "up": true, "status": shown, "doors": listeners })
        }
        other => {
            json!({ "node": member.node, "address": member.address, "up": false, "trouble": failure_reason(other) })
        }
    }
}
