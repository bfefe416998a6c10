//! Slow nodes, cordons and bad links.

use futures_util::future::join_all;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_core::impairment::{ImpairedNodes, LinkFault};
use kv_core::recovery::BrokenLinks;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::report::StatusReport;

/// What any of these nodes knows. One that does not answer contributes nothing.
pub async fn ask(client: &Client, nodes: impl IntoIterator<Item = NodeId>) -> ImpairedNodes {
    let mut impaired = ImpairedNodes::new();
    for response in
        join_all(nodes.into_iter().map(|node| client.admin().request(Some(node), ClientRequest::Impaired))).await
    {
        if let Ok(ClientResponse::Impaired(nodes)) = response {
            impaired.extend(nodes);
        }
    }
    impaired
}

/// Only this client may know that both ends of a cut link are running, because it has the `statuses` of both.
pub async fn broken_links(client: &Client, statuses: &[&StatusReport]) -> BrokenLinks {
    // A node that has just started is still connecting.
    const STARTUP_S: u64 = 3;
    let mut links = BrokenLinks::default();
    let settled = || statuses.iter().filter(|status| status.uptime_s >= STARTUP_S);
    for status in settled() {
        for peer in status.peers.iter().filter(|peer| !peer.up && settled().any(|other| other.node == peer.node)) {
            links.add(status.node, peer.node, LinkFault::Outgoing);
        }
    }
    let requests = statuses.iter().map(|status| client.admin().request(Some(status.node), ClientRequest::BrokenLinks));
    for response in join_all(requests).await {
        if let Ok(ClientResponse::BrokenLinks(reported)) = response {
            links.merge(reported);
        }
    }
    links
}
