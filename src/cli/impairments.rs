//! Slow nodes, cordons and bad links.

use futures_util::future::join_all;
use kv_client::Client;
use kv_common::impairments::advise;
use kv_core::id::NodeId;
use kv_core::impairment::ImpairedNodes;
use kv_wire::client::{ClientRequest, ClientResponse};

use crate::output::Output;

/// What any of these nodes knows. One that does not answer or runs an older release contributes nothing.
pub async fn ask(client: &Client, nodes: impl IntoIterator<Item = NodeId>) -> ImpairedNodes {
    let mut impaired = ImpairedNodes::new();
    for response in join_all(nodes.into_iter().map(|node| client.request(Some(node), ClientRequest::Impaired))).await {
        if let Ok(ClientResponse::Impaired(nodes)) = response {
            impaired.extend(nodes);
        }
    }
    impaired
}

/// `cluster` holds the connection options to repeat in suggested commands.
pub fn print(impaired: &ImpairedNodes, cluster: &str, output: &mut Output) {
    for advice in advise(impaired, cluster) {
        output.advice(&advice);
    }
}
