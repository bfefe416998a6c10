//! The search indexes in `kv-cli status`.

use kv_cli_runtime::Name;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::index::IndexReport;

use crate::output::Output;
use crate::table::{Table, bytes};

/// `None` if the node does not answer or runs an older release.
pub async fn reports(client: &Client, node: Option<NodeId>) -> Option<Vec<IndexReport>> {
    match client.admin().request(node, ClientRequest::IndexReports).await {
        Ok(ClientResponse::IndexReports(reports)) => Some(reports),
        _ => None,
    }
}

pub fn print(reports: &[IndexReport], output: &mut Output) {
    if reports.is_empty() {
        return;
    }
    let mut table = Table::new(["INDEX", "BUCKET", "STATE", "DOCUMENTS", "INVALID"]).optional([("DATA", 1)]);
    for IndexReport { bucket, name, usage } in reports {
        let mut cells = Vec::from([name, bucket].map(|name| Name::new(name.as_str()).to_string()));
        cells.push(match usage.map(|usage| usage.unbuilt) {
            None => "unknown: a shard has not reported it".into(),
            Some(0.0) => "ready".into(),
            Some(unbuilt) => format!("building, {}%", (100.0 - 100.0 * unbuilt).floor()),
        });
        if let Some(usage) = usage {
            cells.extend([usage.documents.to_string(), usage.failures.to_string(), bytes(usage.bytes)]);
        }
        table.row_with_alert(usage.is_none(), cells);
    }
    output.paragraph().table(&table);
}
