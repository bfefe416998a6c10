//! Sends rebalance requests and attaches advice to their errors.

use kv_cli_runtime::CliError;
use kv_client::{Client, ClientError};
use kv_diagnostics::advice::remedies;
use kv_wire::change::{ChangeAnswer, ChangeFailure, ChangeReport, ChangeRequest, PlanReport, StagedReport};
use kv_wire::tree::TreeFailure;

use crate::connection::ConnectOptions;

pub struct RebalanceClient {
    pub client: Client,
    /// The connection options to repeat in suggested commands.
    pub cluster: String,
}

impl RebalanceClient {
    pub async fn connect(connection: &ConnectOptions) -> Result<RebalanceClient, CliError> {
        Ok(RebalanceClient { client: connection.connect(None).await?, cluster: connection.as_arguments(None) })
    }

    pub async fn ask(&self, request: ChangeRequest) -> Result<ChangeAnswer, CliError> {
        self.client.change(request).await.map_err(|error| advised(error, &self.cluster))
    }

    pub async fn plan(&self) -> Result<PlanReport, CliError> {
        match self.ask(ChangeRequest::Plan).await? {
            ChangeAnswer::Plan(plan) => Ok(plan),
            _ => Err(CliError::unexpected_response()),
        }
    }

    /// Returns the running rebalance, or else the most recent one.
    pub async fn progress(&self) -> Result<Option<ChangeReport>, CliError> {
        match self.ask(ChangeRequest::Progress).await? {
            ChangeAnswer::Change(change) => Ok(change.map(|change| *change)),
            _ => Err(CliError::unexpected_response()),
        }
    }

    pub async fn stage(&self, request: ChangeRequest) -> Result<StagedReport, CliError> {
        match self.ask(request).await? {
            ChangeAnswer::Staged(staged) => Ok(staged),
            _ => Err(CliError::unexpected_response()),
        }
    }
}

fn advised(error: ClientError, cluster: &str) -> CliError {
    let advice = match &error {
        ClientError::Tree(TreeFailure::Change(failure)) => match failure {
            ChangeFailure::Running { .. } => format!(
                "`kv-cli{cluster} cluster watch` shows its progress; `kv-cli{cluster} cluster turn-back` rolls it back."
            ),
            ChangeFailure::PlanChanged { .. } => format!("`kv-cli{cluster} cluster plan` shows what is staged now."),
            ChangeFailure::Refused(refusals) => {
                let remedies: Vec<_> = refusals.iter().map(|refusal| remedies::for_refusal(refusal, cluster)).collect();
                remedies.join("\n")
            }
            ChangeFailure::NoChange { .. } => {
                format!("`kv-cli{cluster} cluster watch` shows the result of the last rebalance.")
            }
        },
        error if error.outcome_unknown() => format!(
            "The request may have been applied, or may still be: check `kv-cli{cluster} cluster plan` and \
             `kv-cli{cluster} cluster watch` before retrying."
        ),
        _ => return error.into(),
    };
    CliError::Advised { error, advice }
}

#[cfg(test)]
mod tests {
    use kv_cli_runtime::Exit;
    use kv_core::id::NodeId;
    use kv_core::ring::change::{Origin, Refusal};

    use super::*;
    use crate::advice::advice;

    #[test]
    fn each_failure_suggests_a_command() {
        let failures = [
            ChangeFailure::Running { number: 3, origin: Origin::Operator, through: NodeId(2) },
            ChangeFailure::PlanChanged { expected: 1, found: 2 },
            ChangeFailure::Refused(vec![Refusal::Alive { node: NodeId(1) }]),
            ChangeFailure::NoChange { number: 3 },
        ];
        for failure in failures {
            let error = advised(ClientError::Tree(failure.into()), " --servers a:1");
            assert_eq!(error.exit(), Exit::Usage, "{error}");
            assert!(advice(&error, "").unwrap().contains("kv-cli --servers a:1 cluster "), "{error}");
        }
    }

    #[test]
    fn an_unknown_outcome_advises_checking_before_a_retry() {
        let lost = ClientError::OutcomeUnknown { address: "a:1".into(), reason: "it closed".into() };
        let error = advised(lost, "");
        assert_eq!(error.exit(), Exit::OutcomeUnknown);
        assert!(advice(&error, "").unwrap().contains("before retrying"), "{error}");
    }
}
