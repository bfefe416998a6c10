//! `kv-cli cluster plan`: previews the staged changes.

use clap::Args;
use kv_cli_runtime::{CliError, Exit, count};
use kv_core::ring::change::{Action, Refusal, Standing};
use kv_diagnostics::advice::remedies;
use kv_wire::change::{NodePlanReport, PlanReport};
use kv_wire::client::ClientRequest;
use serde_json::{Value, json};

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;
use crate::rebalance::preview::{Preview, preview};
use crate::rebalance::summary;
use crate::recovery;
use crate::shards::print_moves;
use crate::table::{Table, bytes};

const AFTER_HELP: &str = "\
Shows each node's role, zone, weight and partition count before and after the staged changes, the partitions it gains \
and loses, and an estimate of the bytes copied to it. This command changes nothing. If the plan is rejected, it prints \
the reason and a fix, and the exit code is 2.

Examples:
  kv-cli cluster plan
  kv-cli cluster plan --json
  kv-cli ring --explain --plan      explain the resulting assignment";

/// Preview the rebalance for the staged changes
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Plan {}

impl Plan {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let planned = preview(&changes).await?;
        let losses = recovery::losses(&changes.client, ClientRequest::Losses).await?;
        if output.is_json() {
            let mut document = as_json(&planned);
            document["losses"] = json!(losses);
            output.json(&document);
        } else if !losses.is_empty() {
            print(&planned, &changes.cluster, output);
            output.paragraph().line(format_args!("* No healthy store that stays has a whole copy of {losses}."));
            output.line("  Start a node that has one, or give that data up with `cluster commit --accept-loss`.");
        } else {
            print_with_next_step(&planned, &changes.cluster, output);
        }
        Ok(if planned.plan.refusals.is_empty() && losses.is_empty() { Exit::Done } else { Exit::Usage })
    }
}

pub fn print(planned: &Preview, cluster: &str, output: &mut Output) {
    let PlanReport { version, epoch, actions, nodes, refusals, running, .. } = &planned.plan;
    if !actions.is_empty() {
        output.line(format_args!("staged (version {version}), on ring epoch {epoch}:"));
        actions.iter().for_each(|action| output.line(format_args!("  {action}")));
        output.paragraph().table(&table(nodes, planned));
        output.line("");
        actions.iter().filter_map(|action| inheritance(action, nodes)).for_each(|text| output.line(text));
        output.lines(totals(planned));
        print_moves(&planned.shards, output);
        if actions.iter().any(|action| action.as_replication().is_some()) {
            output.line("Buckets with their own n keep it, and quorums that are given as numbers stay the same.");
        }
    }
    if let Some(number) = running {
        output.paragraph().line(format_args!(
            "Rebalance {number} is in progress, and this plan starts from its result. Until it finishes, only removals \
             of nodes that are down can be committed."
        ));
    }
    for refusal in refusals {
        let kind = if refusal.can_be_forced { "Rejected" } else { "Impossible" };
        output.paragraph().line(format_args!("* {kind}: {}.", refusal.refusal));
        let remedy = match &refusal.refusal {
            Refusal::FewerOwners { after, .. } if !refusal.can_be_forced => format!(
                "Add nodes in the same plan (`kv-cli{cluster} cluster join`), or stage `kv-cli{cluster} cluster \
                 replication {after}`."
            ),
            other => remedies::for_refusal(other, cluster),
        };
        output.line(format_args!("  {remedy}"));
    }
}

fn print_with_next_step(planned: &Preview, cluster: &str, output: &mut Output) {
    print(planned, cluster, output);
    if planned.plan.refusals.is_empty() && planned.plan.running.is_none() {
        output.line(format_args!("`kv-cli{cluster} cluster commit` starts the rebalance."));
    }
}

fn table(nodes: &[NodePlanReport], planned: &Preview) -> Table {
    let mut table = Table::new(["NODE", "ROLE", "ZONE"]).optional([("WEIGHT", 1)]).required([
        "PARTITIONS",
        "ARRIVING",
        "LEAVING",
        "TO COPY",
    ]);
    for node in nodes {
        let count = |partitions: usize| if partitions == 0 { "-".into() } else { partitions.to_string() };
        let copied = node.arriving_bytes.or_else(|| planned.bytes(node.arriving.len()));
        let copied =
            copied.filter(|_| !node.arriving.is_empty()).map_or("-".into(), |copied| format!("~{}", bytes(copied)));
        let live = if node.is_live { "" } else { ", down" };
        table.row([
            node.node.to_string(),
            format!("{}{live}", transition(summary::standing(node.standing.0), summary::standing(node.standing.1))),
            transition(named(&node.zone.0), named(&node.zone.1)),
            transition(node.weight.0, node.weight.1),
            transition(node.owned.0, node.owned.1),
            count(node.arriving.len()),
            count(node.leaving.len()),
            copied,
        ]);
    }
    table
}

/// Compares a replacement's zone and weight with those of the node that it replaces.
fn inheritance(action: &Action, nodes: &[NodePlanReport]) -> Option<String> {
    let Action::Replace { node, by } = action else { return None };
    let old = nodes.iter().find(|plan| plan.node == *node && plan.standing.0 == Standing::Owner)?;
    let new = nodes.iter().find(|plan| plan.node == *by && plan.standing == (Standing::Guest, Standing::Owner))?;
    let old_zone = &old.zone.0;
    let old_weight = old.weight.0;
    let zone = &new.zone.1;
    let weight = new.weight.1;
    Some(match (old_zone, old_weight) == (zone, weight) {
        true => format!("Node {by} takes over zone '{zone}' and weight {weight} from node {node}."),
        false => format!(
            "Node {by} will have zone '{zone}' and weight {weight}, but node {node} has zone '{old_zone}' and weight \
             {old_weight}."
        ),
    })
}

fn named(zone: &str) -> &str {
    if zone.is_empty() { "-" } else { zone }
}

/// Formats `before -> after`, or a single value if they are equal.
fn transition<T: PartialEq + std::fmt::Display>(before: T, after: T) -> String {
    if before == after { before.to_string() } else { format!("{before} -> {after}") }
}

fn totals(planned: &Preview) -> String {
    let PlanReport { partitions, moved, replicas, .. } = planned.plan;
    if moved == 0 {
        return "No partitions move.".into();
    }
    let copied = planned.bytes(replicas as usize).map_or(String::new(), |copied| format!(", about {}", bytes(copied)));
    let few = planned.explanation.as_ref().map_or(String::new(), |explanation| {
        let fewest = explanation.fewest;
        let even = match format!("{:.1}", explanation.unfairness).as_str() {
            "0.0" => "Every node will have its fair share.".to_string(),
            off => format!("Every node will be within {off} replicas of its fair share."),
        };
        format!("\nThe minimum is {}: {}.\n{even}", fewest.replicas, fewest.because)
    });
    format!("{moved} of {partitions} partitions move; {} to copy{copied}.{few}", count(replicas, "replica"))
}

pub fn as_json(planned: &Preview) -> Value {
    let mut document = json!(planned.plan);
    document["epoch"] = json!(planned.plan.epoch.to_string());
    document["replication"] = json!(planned.plan.actions.iter().find_map(Action::as_replication));
    document["fewest"] = json!(planned.explanation.as_ref().map(|explanation| explanation.fewest));
    document["unfairness"] = json!(planned.explanation.as_ref().map(|explanation| explanation.unfairness));
    document["shards"] = json!(planned.shards);
    document["bytes"] = json!(planned.bytes(planned.plan.replicas as usize));
    for (shown, node) in document["nodes"].as_array_mut().into_iter().flatten().zip(&planned.plan.nodes) {
        shown["arriving_bytes"] = json!(node.arriving_bytes.or_else(|| planned.bytes(node.arriving.len())));
    }
    document
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;

    use super::*;
    use crate::rebalance::placement;
    use crate::rebalance::placement::tests::{plan_of, ring};

    fn planned(actions: &[Action]) -> Preview {
        let plan = plan_of(actions);
        let explanation = placement::planned(&plan, &ring());
        Preview { plan, shards: vec![], explanation, partition_bytes: Some(1 << 20) }
    }

    fn shown(planned: &Preview) -> String {
        let mut output = Output::new(false);
        print_with_next_step(planned, " -x", &mut output);
        output.text()
    }

    #[test]
    fn a_join_is_shown_per_node_and_in_total() {
        let text = shown(&planned(&[Action::Join { node: NodeId(4) }]));
        let row = |node: &str| {
            let row = text.lines().find(|line| line.starts_with(node)).unwrap();
            row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>()
        };
        assert_eq!(row("1"), ["1", "primary", "default", "100", "64 -> 48", "-", "16", "-"], "{text}");
        let joins = ["4", "fallback -> primary", "default", "0 -> 100", "0 -> 48", "48", "-", "~48.0 MiB"];
        assert_eq!(row("4"), joins, "{text}");
        assert!(text.starts_with("staged (version 1), on ring epoch 0.5:\n  node 4 joins\n\n"), "{text}");
        assert!(text.contains("48 replicas to copy, about 48.0 MiB.\nThe minimum is 48: "), "{text}");
        assert!(text.ends_with("`kv-cli -x cluster commit` starts the rebalance.\n"), "{text}");
    }

    #[test]
    fn a_replacement_is_compared_with_the_old_node() {
        let replace = Action::Replace { node: NodeId(3), by: NodeId(4) };
        let text = shown(&planned(std::slice::from_ref(&replace)));
        assert!(text.contains("Node 4 takes over zone 'default' and weight 100 from node 3.\n"), "{text}");
        let text = shown(&planned(&[replace, Action::Set { node: NodeId(4), weight: None, zone: Some("b".into()) }]));
        assert!(text.contains("will have zone 'b' and weight 100, but node 3 has zone 'default'"), "{text}");
    }

    #[test]
    fn a_rejected_plan_suggests_a_fix_instead_of_a_commit() {
        let text = shown(&planned(&[Action::Leave { node: NodeId(3) }]));
        assert!(text.contains("* Rejected: each partition would have "), "{text}");
        assert!(text.contains("\n  Add a node in the same plan (`kv-cli -x cluster join`)"), "{text}");
        assert!(text.contains("stage `kv-cli -x cluster replication 2`"), "{text}");
        assert!(!text.contains("starts the rebalance"), "{text}");
        let text = shown(&planned(&[]));
        let reason = Refusal::Nothing;
        assert!(text.starts_with(&format!("\n* Impossible: {reason}.\n  Stage a change first")), "{text}");
    }

    #[test]
    fn the_plan_that_commit_prints_does_not_suggest_commit() {
        let mut output = Output::new(false);
        print(&planned(&[Action::Join { node: NodeId(4) }]), "", &mut output);
        assert!(!output.text().contains("cluster commit"), "{}", output.text());
    }

    #[test]
    fn a_running_rebalance_is_mentioned() {
        let mut planned = planned(&[Action::Join { node: NodeId(4) }]);
        planned.plan.running = Some(7);
        planned.explanation = None;
        let text = shown(&planned);
        assert!(text.contains("Rebalance 7 is in progress") && !text.contains("starts the rebalance"), "{text}");
        assert!(!text.contains("minimum"), "{text}");
    }

    #[test]
    fn json_has_the_same_figures() {
        let document = as_json(&planned(&[Action::Join { node: NodeId(4) }]));
        assert_eq!((&document["replicas"], &document["bytes"]), (&json!(48), &json!(48 << 20)));
        assert_eq!((&document["epoch"], &document["fewest"]["replicas"]), (&json!("0.5"), &json!(48)));
        assert_eq!(document["nodes"][3]["arriving_bytes"], json!(48 << 20));
    }
}
