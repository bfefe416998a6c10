//! `kv-cli locate`: a key's preference list and the version stored on each node.

use std::collections::BTreeSet;

use clap::Args;
use kv_admin::buckets::transactional;
use kv_cli_runtime::{CliError, Exit, Name};
use kv_core::key::Key;
use kv_core::shard::hash_slot;
use kv_diagnostics::groups::relocate;
use kv_wire::report::{HeldReport, Inspect, Inspection, LocateReport, Phase, ReplicaReport, Role};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::name;
use crate::output::Output;
use crate::table::{Table, bytes, list};

const AFTER_HELP: &str = "\
Lists the primaries and then the fallbacks, in preference-list order. During a rebalance a node can also be arriving \
(a future primary, which receives writes and copies existing data), departing (a primary until that copy completes) or \
draining (a former primary, which hands off and deletes its data).

VALUES lists the stored size of each sibling, which for a Redis collection includes its indexes. \
Replicas with the same VERSION have identical objects. HINT FOR lists the primaries for which the node stores the key \
as a hint. The exit code is 1 if no node has the key.

In a transactional bucket, all keys of a shard have the same replicas, which are listed without versions.

Examples:
  kv-cli locate foo
  kv-cli locate cart --bucket carts --json";

/// Show a key's replicas and the version on each
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Locate {
    /// Key
    #[arg(value_parser = name())]
    key: Name,
    /// Bucket name
    #[arg(long, default_value = "default", value_parser = name())]
    bucket: Name,
}

impl Locate {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let key = Key::new(self.bucket.clone(), self.key.clone());
        let shown = client.inspect_any(Inspect::Locate(key.clone())).await?;
        let Inspection::Located(mut report) = shown else {
            return Err(CliError::unexpected_response());
        };
        let transactional = transactional(&client, &self.bucket);
        let mut shards = vec![];
        let is_held = match &transactional {
            Some(bucket) => {
                shards = client
                    .admin()
                    .shard_routes()
                    .await
                    .remove(self.bucket.as_text().unwrap_or_default())
                    .unwrap_or_default();
                relocate(&mut report, &client.ring().ring, &key, bucket, &shards);
                let read = || client.get(&self.key).bucket(&self.bucket);
                let read = match read().without_elements().await {
                    Err(error) if error.retryable() => read().r(1).without_elements().await,
                    other => other,
                };
                !read?.values.is_empty()
            }
            None => report.replicas.iter().any(|replica| matches!(replica.holds, Ok(Some(_)))),
        };
        let slot = hash_slot(&key.name);
        let shard = shards.iter().position(|shard| shard.slots.contains(slot)).filter(|_| shards.len() > 1);
        if output.is_json() {
            let mut document = json!(report);
            document["epoch"] = json!(report.epoch.to_string());
            document["since"] = json!(report.since.to_string());
            document["transactions"] = transactional.is_some().into();
            if let Some(shard) = shard {
                document["slot"] = slot.into();
                document["shard"] = shard.into();
            }
            output.json(&document);
        } else if transactional.is_some() {
            self.print_transactional(&report, shard, is_held, &connection.as_arguments(None), output);
        } else {
            self.print(&report, &connection.as_arguments(None), output);
        }
        Ok(if is_held { Exit::Done } else { Exit::NotFound })
    }

    fn print_transactional(
        &self,
        report: &LocateReport,
        shard: Option<usize>,
        is_held: bool,
        cluster: &str,
        output: &mut Output,
    ) {
        let Locate { key, bucket } = self;
        let LocateReport { partition, epoch, .. } = report;
        let state = if is_held { "exists" } else { "not found" };
        let nodes = list(&Vec::from_iter(report.replicas.iter().map(|replica| replica.node)));
        if let Some(shard) = shard {
            let slot = hash_slot(key.as_ref());
            output.line(format_args!("{bucket}/{key}: {state}, slot {slot}, shard {shard}, ring epoch {epoch}"));
            output.paragraph().line(format_args!("The bucket is transactional: this shard is on node {nodes}."));
            output.line(format_args!("`kv-cli{cluster} bucket shards {}` shows its leader.", bucket.argument()));
            return;
        }
        output.line(format_args!("{bucket}/{key}: {state}, partition {partition}, ring epoch {epoch}"));
        output.paragraph().line(format_args!("The bucket is transactional: all its keys are on node {nodes}."));
        output.line(format_args!("`kv-cli{cluster} status` shows its leader and lag."));
    }

    fn print(&self, report: &LocateReport, cluster: &str, output: &mut Output) {
        let LocateReport { token, partition, epoch, since, phase, replicas } = report;
        let Locate { key, bucket } = self;
        output.line(format_args!("{bucket}/{key}: token {token}, partition {partition}, ring epoch {epoch}"));
        match phase {
            Phase::AtRest => {}
            Phase::Pending => output.line(format_args!(
                "pending since epoch {since}: reads use the old primaries; writes go to both old and new"
            )),
            Phase::Switched => output.line(format_args!(
                "switched since epoch {since}: reads use the new primaries; writes go to both old and new"
            )),
        }
        output.line("");
        let mut table = Table::new(["NODE", "ROLE", "VALUES"]).optional([("VERSION", 1)]).required(["HINT FOR"]);
        for replica in replicas {
            let start = [replica.node.to_string(), role(replica.role).to_string()];
            table.row_with_alert(
                replica.holds.is_err(),
                start.into_iter().chain(held(replica)).chain([list(&replica.hints)]),
            );
        }
        output.table(&table);
        let of = |is: fn(Role) -> bool| -> BTreeSet<Option<&str>> {
            replicas.iter().filter(|replica| is(replica.role)).filter_map(version).collect()
        };
        let read = of(is_read);
        let arriving = of(|role| role == Role::Arriving);
        if read.len() > 1 {
            output.paragraph().line(
                "The primaries have different versions. Reading the key repairs the replicas that the read contacts.",
            );
        } else if !arriving.is_subset(&read) {
            output.paragraph().line(format_args!(
                "An arriving node does not have the current version yet. `kv-cli{cluster} cluster watch` shows its \
                 progress."
            ));
        }
        if of(|role| role == Role::Draining).iter().any(Option::is_some) {
            output
                .paragraph()
                .line("A draining node still has a copy, which it deletes once all primaries have the key.");
        }
    }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Owner => "primary",
        Role::Arriving => "arriving",
        Role::Departing => "departing",
        Role::Draining => "draining",
        Role::Fallback => "fallback",
    }
}

/// Whether a node in this role must have the current version. That includes a departing node that no longer serves
/// reads.
fn is_read(role: Role) -> bool {
    matches!(role, Role::Owner | Role::Departing)
}

/// Returns `None` if the node did not respond, and `Some(None)` if it does not have the key.
fn version(replica: &ReplicaReport) -> Option<Option<&str>> {
    let held = replica.holds.as_ref().ok()?;
    Some(held.as_ref().map(|held| held.context.as_str()))
}

/// The VALUES and VERSION cells.
fn held(replica: &ReplicaReport) -> [String; 2] {
    match &replica.holds {
        Err(why) => [format!("? {why}"), "?".into()],
        Ok(None) => ["-".into(), "-".into()],
        Ok(Some(HeldReport { context, siblings })) => {
            let sizes: Vec<_> =
                siblings.iter().map(|sibling| sibling.bytes.map_or("tombstone".into(), bytes)).collect();
            [list(&sizes), context.clone()]
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::{Epoch, NodeId, Partition};

    use super::*;

    fn replica(node: u32, role: Role, version: Option<&str>) -> ReplicaReport {
        let held = |context: &str| HeldReport { context: context.into(), siblings: vec![] };
        let owner = !matches!(role, Role::Draining | Role::Fallback);
        ReplicaReport { node: NodeId(node), owner, role, holds: Ok(version.map(held)), hints: vec![] }
    }

    fn shown(phase: Phase, replicas: Vec<ReplicaReport>) -> String {
        let epoch = |counter| Epoch { generation: 0, counter };
        let token = "00ff".into();
        let partition = Partition(3);
        let report = LocateReport { token, partition, epoch: epoch(9), since: epoch(7), phase, replicas };
        let mut output = Output::new(false);
        Locate { key: Name::new("foo"), bucket: Name::new("default") }.print(&report, "", &mut output);
        output.text()
    }

    #[test]
    fn a_moving_partition_shows_arriving_and_departing_nodes() {
        let replicas = vec![
            replica(1, Role::Owner, Some("a:1")),
            replica(2, Role::Departing, Some("a:1")),
            replica(4, Role::Arriving, None),
        ];
        let text = shown(Phase::Pending, replicas);
        let roles: Vec<_> = text.lines().skip(4).take(3).filter_map(|line| line.split_whitespace().nth(1)).collect();
        assert_eq!(roles, ["primary", "departing", "arriving"], "{text}");
        assert!(text.contains("pending since epoch 0.7") && text.contains("An arriving node does not have"), "{text}");
        assert!(!text.contains("differ"), "{text}");
    }

    #[test]
    fn a_draining_copy_is_reported() {
        let drains = |version| vec![replica(1, Role::Owner, Some("a:1")), replica(2, Role::Draining, version)];
        assert!(shown(Phase::AtRest, drains(Some("a:1"))).ends_with("once all primaries have the key.\n"));
        let drained = shown(Phase::AtRest, drains(None));
        assert!(drained.contains("draining") && !drained.contains("still has"), "{drained}");
    }
}
