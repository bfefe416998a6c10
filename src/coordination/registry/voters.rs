//! Chooses Nookeeper's voters as the cluster grows.

use kv_core::id::NodeId;
use kv_core::ring::change::Standing;

use super::access::{self, WriteOutcome};
use super::error::Error;
use super::paths;
use super::reading::read_with_versions;
use super::records::ClusterRecord;
use super::view::View;
use crate::api::Session;
use crate::tree::Change;

/// The fewest voters that tolerate a failure.
pub const VOTERS_MIN: usize = 3;

/// The live primary that should join `voters`, preferably from the zone that has the fewest of them.
pub(super) fn next_voter(view: &View, voters: &[NodeId]) -> Option<NodeId> {
    let owners = view.ring.members.iter().filter(|member| member.standing == Standing::Owner && view.is_live(member));
    let voting = voters.iter().filter_map(|node| view.present(*node));
    let voters_in = |zone: &str| voting.clone().filter(|voter| voter.zone == zone).count();
    let others = owners.filter(|member| !voters.contains(&member.node));
    others.min_by_key(|member| (voters_in(&member.zone), member.node)).map(|member| member.node)
}

/// The new voters, if there are fewer than [`VOTERS_MIN`] and enough nodes to reach that number.
///
/// A running rebalance ends first, because a rollback must remain possible after the loss of the joining nodes.
pub fn promoted_voters(view: &View) -> Option<Vec<NodeId>> {
    let mut voters = Vec::from_iter(view.cluster.voters.iter().copied().filter(|node| view.present(*node).is_some()));
    if voters.len() >= VOTERS_MIN || view.running().is_some() {
        return None;
    }
    while voters.len() < VOTERS_MIN {
        voters.push(next_voter(view, &voters)?);
    }
    voters.sort_unstable();
    Some(voters)
}

/// Stores [`promoted_voters`], unless the voters or the members change meanwhile.
pub async fn promote_voters(session: &dyn Session) -> Result<(), Error> {
    session.sync().await?;
    let (view, versions) = read_with_versions(session).await?;
    let Some(voters) = promoted_voters(&view) else { return Ok(()) };
    let names = Vec::from_iter(voters.iter().map(NodeId::to_string)).join(", ");
    let changes = vec![
        access::set(paths::path(paths::CLUSTER)?, &ClusterRecord { voters, ..view.cluster }, &versions.cluster)?,
        Change::Check { path: paths::path(paths::RING)?, expected: Some(versions.ring.version) },
    ];
    if access::write(session, changes).await? == WriteOutcome::Applied {
        log::info!("the cluster has grown, so the voters become nodes {names}");
    }
    Ok(())
}
