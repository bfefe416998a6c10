//! `kv-cli cluster commit`: starts a rebalance from the staged changes.

use clap::Args;
use kv_client::ClientError;
use kv_core::ring::change::Action;
use kv_tooling::{CliError, Exit, count, note};
use kv_wire::change::{ChangeAnswer, ChangeFailure, ChangeRequest, PlanReport};
use kv_wire::tree::TreeFailure;
use serde_json::json;

use super::plan;
use crate::confirm;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;
use crate::rebalance::preview::preview;
use crate::rebalance::summary;
use crate::table::list;

const AFTER_HELP: &str = "\
Shows the plan, asks for confirmation and commits exactly that plan. If another operator has staged or committed \
changes in the meantime, the command fails and nothing is committed. The nodes then move the partitions in the \
background; this command does not wait for them.

Examples:
  kv-cli cluster commit
  kv-cli cluster commit --yes && kv-cli cluster watch
  kv-cli cluster commit --force      override the safety checks";

/// Commit the staged changes and start rebalancing
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Commit {
    /// Override the safety checks that can be overridden
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Commit {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let planned = preview(&changes).await?;
        if !output.is_json() {
            plan::print(&planned, &changes.cluster, output);
        }
        if let Some(refused) = refused(&planned.plan, self.force) {
            return Err(refused);
        }
        if !confirm::confirmed("Commit this?", self.yes, output)? {
            note("nothing was committed");
            return Ok(Exit::Usage);
        }
        let version = planned.plan.version;
        let (number, replicas) = match changes.ask(ChangeRequest::Commit { version, force: self.force }).await {
            Ok(ChangeAnswer::Committed { number, replicas }) => (number, replicas),
            Ok(_) => return Err(CliError::unexpected_response()),
            Err(error) => return Err(explain_conflict(error, &changes).await),
        };
        if output.is_json() {
            output.json(&json!({ "committed": number, "replicas": replicas, "plan": plan::as_json(&planned) }));
        } else {
            output.line(format_args!(
                "rebalance {number} started: {} to copy; `kv-cli{} cluster watch` shows progress",
                count(replicas, "replica"),
                changes.cluster
            ));
        }
        Ok(Exit::Done)
    }
}

/// Returns the error that the nodes would return for this plan, if any.
fn refused(plan: &PlanReport, force: bool) -> Option<CliError> {
    if let Some(number) = plan.running
        && !plan.actions.iter().all(|action| matches!(action, Action::Remove { .. }))
    {
        return Some(CliError::Usage(format!("rebalance {number} is in progress; wait for it to finish")));
    }
    let refusals = plan.refusals.iter().filter(|refusal| !force || !refusal.can_be_forced);
    let refusals: Vec<String> = refusals.map(|refusal| refusal.refusal.to_string()).collect();
    (!refusals.is_empty()).then(|| CliError::Usage(format!("the plan is rejected: {}", refusals.join("; "))))
}

/// If the commit lost a race with another operator, adds that operator's changes to the advice.
async fn explain_conflict(error: CliError, changes: &RebalanceClient) -> CliError {
    let CliError::Advised { error, advice } = error else { return error };
    let conflict = match &error {
        ClientError::Tree(TreeFailure::Change(ChangeFailure::Running { .. })) => {
            let running = changes.progress().await.ok().flatten().filter(|change| change.ended_ms.is_none());
            running
                .map(|change| format!("In progress: {}; {}.\n", summary::describe(&change), summary::origin(&change)))
        }
        ClientError::Tree(TreeFailure::Change(ChangeFailure::PlanChanged { .. })) => {
            changes.plan().await.ok().map(|plan| match &plan.actions[..] {
                [] => "The staged changes have since been cleared or committed.\n".into(),
                actions => format!("Staged now: {}.\n", list(actions)),
            })
        }
        _ => None,
    };
    CliError::Advised { error, advice: conflict.unwrap_or_default() + &advice }
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;
    use kv_core::ring::change::Refusal;

    use super::*;
    use crate::rebalance::placement::tests::plan_of;

    #[test]
    fn force_overrides_only_safety_checks() {
        let leave = plan_of(&[Action::Leave { node: NodeId(3) }]);
        assert!(refused(&leave, false).unwrap().to_string().contains(&leave.refusals[0].refusal.to_string()));
        assert!(refused(&leave, true).is_none());
        let unknown = plan_of(&[Action::Join { node: NodeId(9) }]);
        let reason = Refusal::Unknown { node: NodeId(9) }.to_string();
        assert!(refused(&unknown, true).unwrap().to_string().contains(&reason));
    }

    #[test]
    fn only_removals_can_be_committed_during_a_rebalance() {
        let mut join = plan_of(&[Action::Join { node: NodeId(4) }]);
        assert!(refused(&join, false).is_none());
        join.running = Some(3);
        assert!(refused(&join, false).unwrap().to_string().contains("rebalance 3 is in progress"));
        join.actions = vec![Action::Remove { node: NodeId(2) }];
        assert!(refused(&join, false).is_none());
    }
}
