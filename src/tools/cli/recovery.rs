//! The recovery steps in status, and the losses in a plan.

use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_core::recovery::{Losses, Problem};
use kv_diagnostics::advice::steps::{advise, advise_only_node};
use kv_wire::client::{ClientRequest, ClientResponse};

use crate::output::Output;

/// `None` if the node does not answer or runs an older release.
pub async fn problems(client: &Client, node: Option<NodeId>) -> Option<Vec<Problem>> {
    match client.request(node, ClientRequest::Problems).await {
        Ok(ClientResponse::Problems(problems)) => Some(problems),
        _ => None,
    }
}

/// `cluster` holds the connection options to repeat in suggested commands.
pub fn print(client: &Client, problems: Option<&[Problem]>, cluster: &str, output: &mut Output) {
    let Some(problems) = problems.filter(|problems| !problems.is_empty()) else { return };
    output.paragraph().line("Recovery steps, in order:");
    let advise = if client.ring().ring.members().len() == 1 { advise_only_node } else { advise };
    for problem in problems {
        output.advice(&advise(problem, cluster));
    }
}

/// Sends `Losses` or `AcceptLoss`.
pub async fn losses(client: &Client, request: ClientRequest) -> Result<Losses, CliError> {
    match client.request(None, request).await? {
        ClientResponse::Losses(losses) => Ok(losses),
        _ => Err(CliError::unexpected_response()),
    }
}
