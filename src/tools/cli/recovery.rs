//! The recovery steps in status, and the losses in a plan.

use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_core::recovery::{BrokenLinks, Losses, PendingStep};
use kv_wire::client::{ClientRequest, ClientResponse};

/// `None` if the node does not answer. `links` may have some that the node does not know.
pub async fn steps(client: &Client, node: Option<NodeId>, links: &BrokenLinks) -> Option<Vec<PendingStep>> {
    let Ok(ClientResponse::Problems(mut steps)) = client.admin().request(node, ClientRequest::Problems).await else {
        return None;
    };
    links.correct(&mut steps);
    Some(steps)
}

/// Sends `Losses` or `AcceptLoss`.
pub async fn losses(client: &Client, request: ClientRequest) -> Result<Losses, CliError> {
    match client.admin().request(None, request).await? {
        ClientResponse::Losses(losses) => Ok(losses),
        _ => Err(CliError::unexpected_response()),
    }
}
