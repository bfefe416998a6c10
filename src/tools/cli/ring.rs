//! `kv-cli ring`: members, partition assignment and bucket settings.

mod explain;
mod moves;

use std::collections::BTreeMap;

use clap::Args;
use kv_cli_runtime::{CliError, Exit, Name};
use kv_core::bucket::{BucketMap, BucketSettings, PROPERTIES};
use kv_core::id::{NodeId, Partition};
use kv_core::ring::Ring as Owners;
use kv_core::sort::ColdSort;
use kv_wire::bucket::BasicProperties;
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::placement::shares;
use crate::table::Table;

const AFTER_HELP: &str = "\
PARTITIONS counts the partitions for which a node is a primary, and FIRST those where it is first in the preference \
list. STORE is the ID of its data directory.

--partitions lists each partition's primaries in preference-list order. During a rebalance, writes go to both the old \
and the new primaries: `1, 2 -> 1, 4 pending` is read from nodes 1 and 2, and `1, 4 <- 1, 2 switched` from nodes 1 and \
4.

--explain shows, for each node and zone, its share by weight, its fair share (the closest that zone constraints allow) \
and its assigned share. With --plan it shows the result of the staged changes and the minimum number of replicas that \
must move.

Examples:
  kv-cli ring
  kv-cli ring --partitions
  kv-cli ring --explain
  kv-cli ring --explain --plan";

/// Show how partitions are assigned to nodes
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Ring {
    /// List each partition's primaries
    #[arg(long)]
    partitions: bool,
    /// Explain each node's share of the partitions
    #[arg(long, conflicts_with = "partitions")]
    explain: bool,
    /// Explain the ring that the staged changes would produce
    #[arg(long, requires = "explain")]
    plan: bool,
}

impl Ring {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        if self.explain {
            return explain::run(connection, self.plan, output).await;
        }
        let report = connection.connect(None).await?.ring();
        let cluster = connection.as_arguments(None);
        let ring = &report.ring;
        if output.is_json() {
            let buckets: BTreeMap<_, _> =
                report.buckets.iter().map(|(name, bucket)| (name, basic_json(bucket))).collect();
            output.json(&json!({
                "cluster": report.cluster,
                "epoch": ring.epoch.to_string(),
                "replication": ring.replication,
                "members": members_json(ring),
                "owners": all_partitions(ring).map(|p| owners(ring, p)).collect::<Vec<_>>(),
                "motion": moves::as_json(ring),
                "buckets": buckets,
            }));
            return Ok(Exit::Done);
        }
        output.line(format_args!(
            "cluster {}, ring epoch {}, {} partitions, replication {}",
            report.cluster,
            ring.epoch,
            ring.partitions(),
            ring.replication
        ));
        output.paragraph().table(&members(ring));
        if let Some(moving) = moves::in_brief(ring) {
            output.paragraph().line(format_args!("{moving}; `kv-cli{cluster} cluster watch` shows progress"));
        }
        if !report.buckets.is_empty() {
            output.paragraph().table(&buckets(&report.buckets, ring.replication));
        }
        if self.partitions {
            let mut table = Table::new(["PARTITION", "PRIMARIES"]);
            all_partitions(ring).for_each(|p| table.row([p.to_string(), moves::owners(ring, p)]));
            output.paragraph().table(&table);
        }
        Ok(Exit::Done)
    }
}

/// The properties that every node reports. `kv-cli bucket list` has all.
fn basic_json(bucket: &BucketSettings) -> serde_json::Value {
    let mut all = json!(bucket);
    let basic = PROPERTIES.iter().filter(|property| BasicProperties::include(property));
    basic.map(|property| (property.name, all[property.name].take())).collect()
}

fn all_partitions(ring: &Owners) -> impl Iterator<Item = Partition> {
    (0..ring.partitions()).map(|p| Partition(p as u16))
}

fn owners(ring: &Owners, partition: Partition) -> Vec<NodeId> {
    ring.owners(partition).map(|member| ring.node_of(member.store)).collect()
}

fn members(ring: &Owners) -> Table {
    let shares = shares(ring);
    let mut table = Table::new(["NODE", "ADDRESS", "ZONE"])
        .optional([("WEIGHT", 3)])
        .required(["PARTITIONS"])
        .optional([("FIRST", 2), ("STORE", 1)]);
    let mut members: Vec<_> = ring.members().iter().collect();
    members.cold_sort_by_key(|member| member.node);
    for member in members {
        let (owned, first) = shares.get(&member.node).copied().unwrap_or_default();
        let zone = if member.zone.is_empty() { "-".into() } else { member.zone.clone() };
        let numbers = [member.weight, owned, first].map(|n| n.to_string());
        let start = [member.node.to_string(), member.address.clone(), zone];
        table.row(start.into_iter().chain(numbers).chain([member.store.to_string()]));
    }
    table
}

fn members_json(ring: &Owners) -> Vec<serde_json::Value> {
    let shares = shares(ring);
    let shown = ring.members().iter().map(|member| {
        let (owned, first) = shares.get(&member.node).copied().unwrap_or_default();
        json!({
            "node": member.node,
            "address": member.address,
            "zone": member.zone,
            "weight": member.weight,
            "store": member.store.to_string(),
            "partitions": owned,
            "first": first,
        })
    });
    shown.collect()
}

fn buckets(buckets: &BucketMap, replication: u8) -> Table {
    let mut table = Table::new(["BUCKET", "N", "R", "W"])
        .optional([("PR", 3), ("PW", 2), ("SLOPPY", 4)])
        .required(["CONFLICT"])
        .optional([("BLIND WRITE", 1)]);
    let has_transactions = buckets.values().any(|bucket| bucket.transactions);
    if has_transactions {
        table.add_column("TRANSACTIONS", None);
    }
    for (name, bucket) in buckets {
        let transactions = has_transactions.then(|| bucket.transactions.to_string());
        let n = bucket.n.unwrap_or(replication).to_string();
        let sizes = [bucket.r, bucket.w, bucket.pr, bucket.pw].map(|size| size.to_string());
        let words = [format!("{:?}", bucket.conflict), format!("{:?}", bucket.blind_write)].map(|w| w.to_lowercase());
        table.row(
            [Name::new(name.as_str()).to_string(), n]
                .into_iter()
                .chain(sizes)
                .chain([bucket.sloppy.to_string()])
                .chain(words)
                .chain(transactions),
        );
    }
    table
}
