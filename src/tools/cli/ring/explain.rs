//! `kv-cli ring --explain`: why each node has its share of the partitions.

use kv_cli_runtime::{CliError, Exit};
use kv_core::id::NodeId;
use kv_core::ring::assign::{Explanation, Forced, NodeShare, ZoneShare};
use kv_core::sort::ColdSort;
use kv_wire::change::PlanReport;

use super::moves;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;
use crate::rebalance::placement;
use crate::rebalance::preview::preview;
use crate::table::{self, Table, list};

/// Explains the current ring, or with `is_plan` the ring that the staged changes would produce.
pub async fn run(connection: ConnectOptions, is_plan: bool, output: &mut Output) -> Result<Exit, CliError> {
    let changes = RebalanceClient::connect(&connection).await?;
    let ring = changes.client.ring().ring.clone();
    let (explanation, plan) = if is_plan {
        let planned = preview(&changes).await?;
        (planned.explanation, Some(planned.plan))
    } else {
        (placement::present(&ring), None)
    };
    let cluster = &changes.cluster;
    let explanation = explanation.ok_or_else(|| CliError::Usage(unexplained(plan.as_ref(), cluster)))?;
    if output.is_json() {
        output.json(&explanation);
        return Ok(Exit::Done);
    }
    match &plan {
        Some(plan) => output.line(format_args!("ring after the staged changes: {}", list(&plan.actions))),
        None => output.line(format_args!("ring epoch {}", ring.epoch)),
    }
    print(&explanation, output);
    if let Some(moving) = moves::in_brief(&ring).filter(|_| !is_plan) {
        output.paragraph().line(format_args!(
            "{moving}; the figures show the primaries that serve reads now. `kv-cli{cluster} cluster watch` shows \
             progress."
        ));
    }
    Ok(Exit::Done)
}

fn unexplained(plan: Option<&PlanReport>, cluster: &str) -> String {
    match plan {
        Some(PlanReport { running: Some(number), .. }) => {
            format!("rebalance {number} is in progress; retry when it has finished: `kv-cli{cluster} cluster watch`")
        }
        Some(_) => "the ring changed during the query, or the plan leaves no node with partitions; retry".into(),
        None => "no member is eligible for partitions".into(),
    }
}

fn print(explanation: &Explanation, output: &mut Output) {
    let Explanation { partitions, replication, replicas, zones_least, nodes, zones, moved, fewest, .. } = explanation;
    let short = if replicas < replication { format!(" (configured: {replication})") } else { String::new() };
    output.line(format_args!(
        "{partitions} partitions with {replicas} replicas each{short}; minimum zones per partition: {zones_least}"
    ));
    output.paragraph().table(&by_node(nodes, *moved > 0));
    output.paragraph().table(&by_zone(zones));
    output.paragraph().line(farthest(nodes));
    zones.iter().filter(|zone| zone.forced != Forced::No).for_each(|zone| output.line(forced(zone)));
    if *moved > 0 {
        output.line(format_args!("{moved} replicas move; the minimum is {}: {}.", fewest.replicas, fewest.because));
    }
}

fn by_node(nodes: &[NodeShare], moves: bool) -> Table {
    let moving: &[&str] = if moves { &["BEFORE", "ARRIVING", "LEAVING"] } else { &[] };
    let mut table = Table::new(["NODE", "ZONE"])
        .optional([("WEIGHT", 2), ("BY WEIGHT", 1)])
        .required(["FAIR", "ASSIGNED", "OFF BY"])
        .required(moving.iter().copied());
    let mut nodes: Vec<&NodeShare> = nodes.iter().collect();
    nodes.cold_sort_by_key(|node| (node.node.is_none(), node.node, node.store));
    for share in nodes {
        let node = share.node.map_or_else(|| format!("store {}", table::store(share.store)), |node| node.to_string());
        let zone = share.zone.clone().filter(|zone| !zone.is_empty()).unwrap_or("-".into());
        let off = share.load.after as f64 - share.fair;
        let start = [node, zone, share.weight.to_string(), decimal(share.by_weight), decimal(share.fair)];
        let row = start.into_iter().chain([share.load.after.to_string(), format!("{off:+.1}")]);
        let moving = [share.load.before, share.load.arriving, share.load.leaving].map(|count| count.to_string());
        table.row(row.chain(moving.into_iter().take(if moves { 3 } else { 0 })));
    }
    table
}

fn by_zone(zones: &[ZoneShare]) -> Table {
    let mut table = Table::new(["ZONE", "NODES"]).optional([("WEIGHT", 2), ("BY WEIGHT", 1)]).required([
        "FAIR",
        "ASSIGNED",
        "PER PARTITION",
    ]);
    for zone in zones {
        let of_each =
            if zone.least == zone.most { zone.least.to_string() } else { format!("{} or {}", zone.least, zone.most) };
        let name = if zone.zone.is_empty() { "-" } else { &zone.zone };
        table.row([
            name.to_string(),
            zone.members.to_string(),
            zone.weight.to_string(),
            decimal(zone.by_weight),
            decimal(zone.fair),
            zone.load.after.to_string(),
            of_each,
        ]);
    }
    table
}

fn decimal(replicas: f64) -> String {
    format!("{replicas:.1}")
}

/// Describes the node that deviates most from its fair share.
fn farthest(nodes: &[NodeShare]) -> String {
    let off = |node: &NodeShare| (node.load.after as f64 - node.fair).abs();
    let Some(worst) = nodes.iter().max_by(|a, b| off(a).total_cmp(&off(b))) else {
        return "No node has partitions.".into();
    };
    if off(worst) == 0.0 {
        return "Every node has exactly its fair share.".into();
    }
    let name = match worst.node {
        Some(node) if node != NodeId::NONE => format!("node {node}"),
        _ => format!("store {} (being drained)", table::store(worst.store)),
    };
    format!("Largest deviation from a fair share: {name}, by {:.1} replicas. Less than 1 is optimal.", off(worst))
}

fn forced(zone: &ZoneShare) -> String {
    let name = if zone.zone.is_empty() { "(unnamed)" } else { &zone.zone };
    format!(
        "Zone {name} has {}. Its share is {} by weight and {} under the zone constraint.",
        zone.forced,
        decimal(zone.by_weight),
        decimal(zone.fair)
    )
}

#[cfg(test)]
mod tests {
    use kv_core::ring::change::Action;

    use super::*;
    use crate::rebalance::placement::tests::{plan_of, ring};

    fn shown(explanation: &Explanation) -> String {
        let mut output = Output::new(false);
        print(explanation, &mut output);
        output.text()
    }

    #[test]
    fn shares_are_shown_by_node_and_zone() {
        let text = shown(&placement::present(&ring()).unwrap());
        assert!(text.starts_with("64 partitions with 3 replicas each; minimum zones per partition: 1\n"), "{text}");
        let row = |i: usize| text.lines().nth(i).unwrap().split_whitespace().collect::<Vec<_>>();
        assert_eq!(row(3), ["1", "default", "100", "64.0", "64.0", "64", "+0.0"], "{text}");
        assert_eq!(row(6), ["4", "default", "0", "0.0", "0.0", "0", "+0.0"], "{text}");
        assert_eq!(row(9), ["default", "3", "300", "192.0", "192.0", "192", "3"], "{text}");
        assert!(text.ends_with("Every node has exactly its fair share.\n"), "{text}");
    }

    #[test]
    fn a_plan_shows_the_moves_and_their_minimum() {
        let plan = plan_of(&[Action::Join { node: NodeId(4) }]);
        let text = shown(&placement::planned(&plan, &ring()).unwrap());
        let row: Vec<_> = text.lines().nth(6).unwrap().split_whitespace().collect();
        assert_eq!(row, ["4", "default", "100", "48.0", "48.0", "48", "+0.0", "0", "48", "0"], "{text}");
        assert!(text.contains("48 replicas move; the minimum is 48: "), "{text}");
    }

    #[test]
    fn zone_constraints_are_explained() {
        let zones = |node: u32| Action::Set {
            node: NodeId(node),
            weight: (node == 1).then_some(1_000),
            zone: Some(format!("zone-{node}")),
        };
        let plan = plan_of(&[zones(1), zones(2), zones(3)]);
        let text = shown(&placement::planned(&plan, &ring()).unwrap());
        assert!(text.contains("Zone zone-1 has less than its "), "{text}");
        assert!(text.contains("Its share is 160.0 by weight and 64.0 under the zone constraint."), "{text}");
    }

    #[test]
    fn an_uneven_ring_names_the_largest_deviation() {
        let mut explanation = placement::present(&ring()).unwrap();
        explanation.nodes[1].load.after = 60;
        assert!(farthest(&explanation.nodes).contains("node 2, by 4.0 replicas"));
    }
}
