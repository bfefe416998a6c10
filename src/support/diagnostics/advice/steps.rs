//! The text of the recovery steps.

use std::iter::repeat;

use kv_core::id::NodeId;
use kv_core::recovery::{PendingStep, Step};

use super::format::{join, quoted};
use crate::Severity::{Critical, Notice, Warning};
use crate::{Facts, Problem};

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    let is_only_node = facts.ring.as_ref().is_some_and(|report| report.ring.members().len() == 1);
    let advise = if is_only_node { advise_only_node } else { advise };
    problems.extend(facts.recovery.iter().flatten().map(|pending| advise(pending, &facts.options)));
}

/// `cluster` holds the connection options to repeat in suggested commands.
fn advise(pending: &PendingStep, cluster: &str) -> Problem {
    let severity = match pending.step {
        Step::Wait => Notice,
        Step::StartVoters { .. } | Step::RecoverCoordination | Step::RepairDisk { .. } => Critical,
        Step::AcceptLoss | Step::AdoptShards { .. } => Critical,
        _ => Warning,
    };
    let mut problem = Problem::new(severity, pending.summary.clone(), &format!("Next, {}", instruction(&pending.step)));
    problem.is_recovery_step = true;
    problem.commands.extend(command(&pending.step, cluster));
    if let Some(step) = &pending.if_lost {
        let is_choice = matches!(step, Step::DiscardShards { .. });
        let condition = if is_choice { "To accept their loss instead" } else { "If that data is permanently lost" };
        problem.details.push(format!("{condition}, {}", instruction(step)));
        problem.commands.extend(command(step, cluster));
    }
    match pending.step {
        Step::Start { .. } | Step::StartVoters { .. } => problem.detail_of_outage(),
        _ => problem,
    }
}

/// Like [`advise`]. A cluster's only node can get its keys from no other, so they must be saved before it gives any up.
fn advise_only_node(pending: &PendingStep, cluster: &str) -> Problem {
    let mut advice = advise(pending, cluster);
    let rescue = "stop the node, and save its readable keys with `kv-server rescue`. Then move its data directory \
                  away, start it with --new-disk, and restore those keys:";
    let commands = [
        "kv-server rescue DIRECTORY --to rescued".into(),
        "kv-server --config FILE --new-disk".into(),
        format!("kv-cli{cluster} restore rescued"),
    ];
    match pending.step {
        Step::ReplaceDisk { .. } => {
            advice.details = vec![format!("Next, {rescue}")];
            advice.commands = commands.into();
        }
        Step::AcceptLoss => {
            let accept = advice.commands.join(" ");
            advice.details = vec![
                format!("Only if that data was on nodes that are gone, accept the loss with `{accept}`."),
                format!("Otherwise, {rescue}"),
            ];
            advice.commands = commands.into();
        }
        _ => {}
    }
    advice
}

fn instruction(step: &Step) -> String {
    match step {
        Step::Wait => "take any other step that is listed, and wait.".into(),
        Step::Start { node } => format!("start node {node} on its data directory, or reconnect it."),
        Step::StartVoters { nodes, needed } => {
            format!(
                "start at least {needed} of nodes {} on their data directories. If one is running, do what its log \
                 says.",
                join(nodes, ", ")
            )
        }
        Step::RepairNetwork { .. } => "check the firewalls, routes, DNS and MTU in that direction. These nodes are \
                                       running, and `kv-cli status` shows their errors."
            .into(),
        Step::SetVoters { .. } => "let another node vote:".into(),
        Step::RepairDisk { node } => {
            format!("free space on the disk of node {node}, or repair it and restart the node.")
        }
        Step::ReplaceDisk { node } => format!(
            "start node {node} on an empty data directory. Writes that only it has are lost, so keep the old one:"
        ),
        Step::UseSnapshot { node } => format!(
            "stop node {node}, make its set-aside-... subdirectory the data directory again, run this and start it:"
        ),
        Step::RecoverCoordination => {
            "stop all nodes, and recover from one survivor as docs/operations/recovery.md describes:".into()
        }
        Step::Forget { .. } => "declare the store lost:".into(),
        Step::AcceptLoss => "stop the writes to those buckets, and save what is readable with `kv-cli backup`. Then \
                             accept the loss, and restore that backup and the last complete one:"
            .into(),
        Step::AdoptShards { .. } => "adopt those shards. The present ones are deleted, with any writes that they have \
                                     taken since the recovery."
            .into(),
        Step::DiscardShards { .. } => "discard them. The bucket then continues from its older state:".into(),
        Step::Dismiss { .. } => {
            "restore a backup if keys are missing or outdated. Earlier backups are kept until you dismiss this:".into()
        }
        Step::JoinNodes { needed, fallbacks } => {
            let start = match usize::from(*needed).saturating_sub(fallbacks.len()) {
                0 => String::new(),
                1 => "start another node with `kv-server --join`, and ".into(),
                missing => format!("start {missing} more nodes with `kv-server --join`, and "),
            };
            format!(
                "{start}give the new nodes partitions. To keep the cluster this small, lower the factor with `kv-cli \
                 cluster replication` instead:"
            )
        }
    }
}

fn command(step: &Step, cluster: &str) -> Option<String> {
    Some(match step {
        Step::Wait | Step::Start { .. } | Step::StartVoters { .. } | Step::RepairDisk { .. } => return None,
        Step::RepairNetwork { .. } => return None,
        Step::SetVoters { nodes } => format!("kv-cli{cluster} cluster voters {}", join(nodes, " ")),
        Step::ReplaceDisk { .. } => "kv-server --config FILE --new-disk".into(),
        Step::UseSnapshot { .. } => "kv-server salvage --config FILE --snapshot".into(),
        Step::RecoverCoordination => "kv-server recover --config FILE".into(),
        Step::Forget { store, .. } => format!("kv-cli{cluster} cluster forget {store}"),
        Step::AcceptLoss => format!("kv-cli{cluster} cluster commit --accept-loss"),
        Step::AdoptShards { bucket } => format!("kv-cli{cluster} bucket shards {} --adopt", quoted(bucket)),
        Step::DiscardShards { bucket } => format!("kv-cli{cluster} bucket shards {} --discard", quoted(bucket)),
        Step::Dismiss { path } => format!("kv-cli{cluster} coord delete {} --force", quoted(path)),
        Step::JoinNodes { needed, fallbacks } => {
            // A placeholder stands for each node that has yet to be started.
            let nodes = fallbacks.iter().map(NodeId::to_string).chain(repeat("NODE".into()));
            let nodes = Vec::from_iter(nodes.take(usize::from(*needed))).join(" ");
            format!("kv-cli{cluster} cluster join {nodes} && kv-cli{cluster} cluster commit")
        }
    })
}
