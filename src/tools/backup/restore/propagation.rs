//! Waits for the nodes to apply bucket properties. A node merges objects by the properties that it knows.

use std::time::{Duration, Instant};

use kv_admin::members::cluster_report;
use kv_cli_runtime::{CliError, Interrupt};
use kv_client::{Client, ClientError};
use kv_core::id::{Epoch, NodeId};
use kv_wire::report::Liveness;
use tokio::time::sleep;

/// Long enough for the session of a node that has just failed to expire.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fails if a member has no session, because it would not learn of a change.
pub async fn require_all_nodes(client: &Client) -> Result<(), CliError> {
    let Some(node) = find_member(client, |liveness| liveness == Liveness::Gone).await? else { return Ok(()) };
    Err(CliError::Usage(format!(
        "nothing was restored: node {node} is down and would still apply conflict=lww to buckets that need \
         conflict=siblings. Start or remove it, then restore again."
    )))
}

/// Waits until the nodes with a session, or with `all` every node, have acknowledged `epoch`.
pub async fn wait_for(client: &Client, epoch: Epoch, all: bool, interrupt: &mut Interrupt) -> Result<(), CliError> {
    let is_behind = |liveness: Liveness| match liveness {
        Liveness::Live { epoch: acknowledged, .. } => acknowledged < Some(epoch),
        Liveness::Gone => all,
        Liveness::Unknown => true,
    };
    let began = Instant::now();
    while let Some(node) = find_member(client, is_behind).await? {
        if began.elapsed() > WAIT_MAX {
            return Err(CliError::Advised {
                error: ClientError::Timeout { address: format!("node {node}"), after: WAIT_MAX },
                advice: "It has not applied the bucket properties, so no keys were restored. Restore again once \
                         `kv-cli cluster status` shows no problem with it."
                    .into(),
            });
        }
        sleep(POLL_INTERVAL).await;
        interrupt.check().await?;
    }
    Ok(())
}

async fn find_member(client: &Client, matches: impl Fn(Liveness) -> bool) -> Result<Option<NodeId>, CliError> {
    let report = cluster_report(client, None).await?;
    Ok(report.members.iter().find(|member| member.node != NodeId::NONE && matches(member.liveness)).map(|it| it.node))
}
