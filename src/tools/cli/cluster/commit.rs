//! `kv-cli cluster commit`: starts a rebalance from the staged changes.

use clap::Args;
use kv_cli_runtime::{CliError, Exit, count, note};
use kv_client::ClientError;
use kv_core::recovery::Losses;
use kv_core::ring::change::{Action, Refusal};
use kv_wire::change::{ChangeAnswer, ChangeFailure, ChangeRequest, PlanReport};
use kv_wire::client::ClientRequest;
use kv_wire::tree::TreeFailure;
use serde_json::json;

use super::plan;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;
use crate::rebalance::preview::preview;
use crate::rebalance::summary;
use crate::table::list;
use crate::{confirm, recovery};

const AFTER_HELP: &str = "\
Shows the plan, asks for confirmation and commits exactly that plan. If another operator has staged or committed \
changes in the meantime, the command fails and nothing is committed. The nodes then move the partitions in the \
background; this command does not wait for them.

Examples:
  kv-cli cluster commit
  kv-cli cluster commit --yes && kv-cli cluster watch
  kv-cli cluster commit --force        override the safety checks that give up no data
  kv-cli cluster commit --accept-loss  continue without the data that has no copy left";

/// Commit the staged changes and start rebalancing
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Commit {
    /// Override the safety checks that can be overridden
    #[arg(long)]
    force: bool,
    /// Give up the partitions and shards that have no usable copy left; works without staged changes too
    #[arg(long)]
    accept_loss: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Commit {
    /// A commit that overrides no check.
    pub fn checked(yes: bool) -> Commit {
        Commit { force: false, accept_loss: false, yes }
    }

    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let planned = preview(&changes).await?;
        let losses = match self.accept_loss {
            true => recovery::losses(&changes.client, ClientRequest::Losses).await?,
            false => Losses::default(),
        };
        let has_plan = !self.accept_loss || !planned.plan.actions.is_empty();
        if !has_plan && losses.is_empty() {
            return Err(CliError::Usage(
                "nothing was committed: no loss awaits acceptance, and nothing is staged".into(),
            ));
        }
        if !output.is_json() {
            if has_plan {
                plan::print(&planned, &changes.cluster, output);
            }
            if !losses.is_empty() {
                output.paragraph().line(format_args!("This gives up {losses}."));
                output.line("They continue empty, or with the part that can be copied. Restore a backup afterwards.");
                if !losses.shards.is_empty() {
                    output.line("A shard may continue from an older replica, whose values a restore does not replace.");
                    output.line("If your backups are newer, empty its bucket first (docs/operations/recovery.md).");
                }
            }
        }
        if let Some(refused) = refused(&planned.plan, self.force, self.accept_loss).filter(|_| has_plan) {
            return Err(refused);
        }
        if !confirm::confirmed("Commit this?", self.yes, output)? {
            note("nothing was committed");
            return Ok(Exit::Usage);
        }
        if !losses.is_empty() {
            recovery::losses(&changes.client, ClientRequest::AcceptLoss(losses.clone())).await?;
        }
        if !has_plan {
            let line = format!("the loss is accepted; `kv-cli{} cluster status` shows progress", changes.cluster);
            output.json_or_line(&json!({ "accepted_losses": losses }), line);
            return Ok(Exit::Done);
        }
        let version = planned.plan.version;
        let (number, replicas) = match changes.ask(ChangeRequest::Commit { version, force: self.force }).await {
            Ok(ChangeAnswer::Committed { number, replicas }) => (number, replicas),
            Ok(_) => return Err(CliError::unexpected_response()),
            Err(error) => return Err(explain_conflict(error, &changes).await),
        };
        if output.is_json() {
            output.json(&json!({
                "committed": number, "replicas": replicas, "plan": plan::as_json(&planned), "accepted_losses": losses,
            }));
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
fn refused(plan: &PlanReport, force: bool, accepts_loss: bool) -> Option<CliError> {
    if let Some(number) = plan.running
        && !plan.actions.iter().all(|action| matches!(action, Action::Remove { .. }))
    {
        return Some(CliError::Usage(format!("rebalance {number} is in progress; wait for it to finish")));
    }
    let refusals = plan.refusals.iter().filter(|refusal| !force || !refusal.can_be_forced);
    let refusals = refusals.filter(|refusal| !accepts_loss || !matches!(refusal.refusal, Refusal::NoSource { .. }));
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
        assert!(refused(&leave, false, false).unwrap().to_string().contains(&leave.refusals[0].refusal.to_string()));
        assert!(refused(&leave, true, false).is_none());
        let unknown = plan_of(&[Action::Join { node: NodeId(9) }]);
        let reason = Refusal::Unknown { node: NodeId(9) }.to_string();
        assert!(refused(&unknown, true, false).unwrap().to_string().contains(&reason));
    }

    #[test]
    fn only_removals_can_be_committed_during_a_rebalance() {
        let mut join = plan_of(&[Action::Join { node: NodeId(4) }]);
        assert!(refused(&join, false, false).is_none());
        join.running = Some(3);
        assert!(refused(&join, false, false).unwrap().to_string().contains("rebalance 3 is in progress"));
        join.actions = vec![Action::Remove { node: NodeId(2) }];
        assert!(refused(&join, false, false).is_none());
    }
}
