//! `kv-cli status`: the health of every node.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use kv_admin::Tree;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, now_ms};
use kv_client::{Client, ClientError};
use kv_coordination::registry::{ArchiveReport, BackupPlaces, LastBackup};
use kv_core::id::NodeId;
use kv_core::impairment::{Fitness, Impairment};
use kv_core::ring::{Member, Ring};
use kv_diagnostics::archives::{self, has_stopped};
use kv_diagnostics::redundancy::single_points;
use kv_diagnostics::zones::{has_zones, pairs};
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::report::{Inspect, Inspection, PeerReport, ServiceReport, StatsReport, StatusReport};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::listeners::{Listeners, nodes_missing_password, print_missing_password};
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

Notes name each node whose loss can stop the coordination service, a transactional bucket or quorum requests. They \
also say why a node is slow, and which nodes cannot connect to which, and name each archive whose recovery window \
has stopped.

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
        let zones = if has_zones(&ring.ring) { pairs(&ring.ring, &stats) } else { vec![] };
        let storage = storage::statuses(&client, &stats).await;
        let up = reports.iter().filter(|(_, response)| response.is_ok()).map(|(member, _)| member.node);
        let up = BTreeSet::from_iter(up);
        let running = Vec::from_iter(statuses(&reports));
        let best_connected =
            running.iter().min_by_key(|status| (!status.leased, status.peers.iter().filter(|peer| !peer.up).count()));
        let (listeners, service, backup, archives, impaired, links, indexes, zero, mut problems) = tokio::join!(
            Listeners::ask(&client, up.iter().copied()),
            service(&client, &up),
            last_backup(&client),
            archives(&client),
            impairments::ask(&client, up.clone()),
            impairments::broken_links(&client, &running),
            indexes::reports(&client, best_connected.map(|status| status.node)),
            kv_admin::buckets::database_zero(&client),
            recovery::problems(&client, best_connected.map(|status| status.node))
        );
        if let Some(problems) = &mut problems {
            links.correct(problems);
        }
        let now_ms = cluster_now_ms(&client).await;
        let age_s = |last: LastBackup| now_ms.saturating_sub(last.taken_ms) / 1000;
        // A node of release 0.1.4 has no such report.
        let shards = if groups.is_empty() { vec![] } else { groups::shard_reports(&client).await.unwrap_or_default() };
        let reshardings =
            if groups.is_empty() { vec![] } else { resharding::reports(&client).await.unwrap_or_default() };
        let single_points = single_points(&ring, service.as_ref(), &groups, &shards, &up);
        let without_majority = without_majority(&ring.ring, &reports);
        let missing_password = nodes_missing_password(&stats);
        if output.is_json() {
            let nodes: Vec<_> =
                reports.iter().map(|(member, response)| as_json(member, response, &listeners)).collect();
            let archives = Vec::from_iter(archives.iter().map(|archive| {
                let mut shown = json!(archive);
                shown["has_stopped"] = json!(has_stopped(archive));
                shown
            }));
            output.json(&json!({
                "cluster": ring.cluster, "epoch": ring.ring.epoch.to_string(), "nodes": nodes,
                "partitions_without_majority": without_majority, "transactional_buckets": groups,
                "zone_links": zones, "single_points_of_failure": single_points, "storage": storage,
                "impaired_nodes": impaired, "shards": shards, "recovery": problems, "indexes": indexes,
                "non_atomic_transactions": groups::non_atomic(&stats), "internal_errors": internal_errors::find(&stats),
                "last_backup": backup.flatten().map(|last| json!({ "taken_ms": last.taken_ms, "age_s": age_s(last) })),
                "archives": archives, "reshardings": reshardings, "database_zero": zero.ok(),
                "nodes_missing_password": missing_password,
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
        for ArchiveReport { place, window, age_s, length_s } in &archives {
            let age = uptime(*age_s);
            match window.from_ms {
                Some(_) => {
                    output.line(format_args!("archive {place}: window of {}, until {age} ago", uptime(*length_s)))
                }
                None => output.line(format_args!("archive {place}: no window yet, started {age} ago")),
            }
        }
        output.line("");
        let mut table = Table::new(["NODE", "ADDRESS", "STATE"])
            .optional([("UPTIME", 5), ("VERSION", 7), ("EPOCH", 4), ("ENGINE", 1), ("SYNC", 2)])
            .required(["DATA"])
            .optional([("FREE", 6)])
            .required(["HINTS", "CANNOT REACH"]);
        for (member, response) in &reports {
            let start = [member.node.to_string(), member.address.clone()];
            match response {
                Ok(Inspection::Status(status)) => {
                    let fitness = impaired.get(&member.node).map_or(Fitness::Healthy, Impairment::fitness);
                    let has_fault = status.read_only.is_some() || fitness == Fitness::Slow;
                    table.row_with_alert(has_fault, start.into_iter().chain(cells(status, fitness)))
                }
                other => {
                    table.row_with_alert(true, start.into_iter().chain([format!("down: {}", failure_reason(other))]))
                }
            }
        }
        output.table(&table);
        storage::print(&storage, output);
        zones::print(&zones, output);
        groups::print(&groups, &shards, up.len() == reports.len(), output);
        resharding::print(&reshardings, &shards, &stats, &connection.as_arguments(None), output);
        indexes::print(&indexes.unwrap_or_default(), output);
        impairments::print(&impaired, &links, &connection.as_arguments(None), output);
        if problems.is_none() {
            storage::print_damage(&storage, output);
        }
        for (node, trouble) in troubles(&reports) {
            output.paragraph().line(format_args!("* Node {node}: {trouble}"));
        }
        if without_majority > 0 {
            output.lines(format_args!(
                "\n* {without_majority} of {} partitions lack a majority of their primaries.\n  Strict requests and \
                 atomic updates of their keys fail. Start or reconnect the nodes that are down.",
                ring.ring.partitions()
            ));
        }
        let unleased: Vec<_> = statuses(&reports).filter(|status| !status.leased).map(|status| status.node).collect();
        if !unleased.is_empty() {
            output.lines(format_args!(
                "\n* No lease from the coordination service: node {}.\n  Strict requests and atomic updates need one. \
                 `kv-cli cluster status` shows the cause.",
                list(&unleased)
            ));
        }
        for advice in single_points.iter().map(|point| point.advise("")) {
            output.brief_advice(&advice);
        }
        for advice in archives::advise(&archives, &connection.as_arguments(None)) {
            output.advice(&advice);
        }
        groups::print_non_atomic(&stats, &connection.as_arguments(None), output);
        internal_errors::print(&internal_errors::find(&stats), output);
        print_missing_password(&missing_password, output);
        listeners.print_insecure_clients(output);
        listeners.print_expiring_certificates(&connection, output);
        recovery::print(&client, problems.as_deref(), &connection.as_arguments(None), output);
        Ok(Exit::Done)
    }
}

/// The outer `None` means that the record cannot be read.
async fn last_backup(client: &Client) -> Option<Option<LastBackup>> {
    let record = Tree { client, sync: false }.read(LastBackup::PATH).await.ok()?;
    Some(record.map(|record| record.value))
}

/// Empty if the record cannot be read.
pub async fn archives(client: &Client) -> Vec<ArchiveReport> {
    let record = Tree { client, sync: false }.read::<BackupPlaces>(BackupPlaces::PATH).await;
    let Ok(Some(record)) = record else { return vec![] };
    record.value.archives(cluster_now_ms(client).await)
}

/// By a node's clock, which also dates the archives. This machine's is the fallback for a node of an older release.
pub async fn cluster_now_ms(client: &Client) -> u64 {
    match client.request(None, ClientRequest::Clock).await {
        Ok(ClientResponse::Clock(now_ms)) => now_ms,
        _ => now_ms(),
    }
}

/// The coordination service as the first node that is up sees it.
async fn service(client: &Client, up: &BTreeSet<NodeId>) -> Option<ServiceReport> {
    match client.inspect(*up.first()?, Inspect::Service).await {
        Ok(Inspection::Service { service, .. }) => service.map(|service| *service),
        _ => None,
    }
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

fn statuses(reports: &[(Member, Result<Inspection, ClientError>)]) -> impl Iterator<Item = &StatusReport> {
    reports.iter().filter_map(|(_, response)| match response {
        Ok(Inspection::Status(status)) => Some(status),
        _ => None,
    })
}

/// Counts the partitions without a majority of their primaries, as the best connected node sees them.
fn without_majority(ring: &Ring, reports: &[(Member, Result<Inspection, ClientError>)]) -> usize {
    let seen_by = |status: &StatusReport| {
        ring.partitions_without_majority(|node| !status.peers.iter().any(|peer| peer.node == node && !peer.up))
    };
    statuses(reports).map(seen_by).min().unwrap_or(0)
}

/// Collects the problems that peers report about reachable nodes.
fn troubles(reports: &[(Member, Result<Inspection, ClientError>)]) -> BTreeMap<NodeId, &String> {
    let peers = statuses(reports).flat_map(|status| &status.peers);
    peers.filter(|peer| peer.up).filter_map(|peer| Some((peer.node, peer.trouble.as_ref()?))).collect()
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
