//! Chooses Nookeeper's voters as the cluster grows and shrinks.

use kv_core::id::NodeId;
use kv_core::ring::change::Standing;
use kv_core::sort::ColdSort;
use kv_wire::boxed;

use super::access::{self, WriteOutcome};
use super::error::Error;
use super::paths;
use super::reading::read_with_versions;
use super::records::{ClusterRecord, RingMember};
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

/// The new voters, if their number should change. It should be odd, because one more voter tolerates no more failures,
/// and at least [`VOTERS_MIN`] if there are enough nodes, unless the operator `wants_one`.
///
/// A running rebalance ends first, because a rollback must remain possible after the loss of the joining nodes.
pub fn adjusted_voters(view: &View, wants_one: bool) -> Option<Vec<NodeId>> {
    let mut voters = Vec::from_iter(view.cluster.voters.iter().copied().filter(|node| view.present(*node).is_some()));
    let is_even = voters.len().is_multiple_of(2);
    if view.running().is_some() || !is_even && (wants_one || voters.len() >= VOTERS_MIN) {
        return None;
    }
    // A candidate that is down counts, so that a restart does not lower the number for good.
    let is_candidate = |member: &RingMember| member.standing == Standing::Owner && !voters.contains(&member.node);
    if is_even && !view.ring.members.iter().any(is_candidate) {
        let surplus = surplus_voter(view, &voters)?;
        voters.retain(|node| *node != surplus);
    } else {
        while voters.len() < VOTERS_MIN || voters.len().is_multiple_of(2) {
            voters.push(next_voter(view, &voters)?);
        }
    }
    voters.cold_sort();
    Some(voters)
}

/// The voter to demote: one that is down, or else one from the zone that has the most of them.
fn surplus_voter(view: &View, voters: &[NodeId]) -> Option<NodeId> {
    let voting = voters.iter().filter_map(|node| view.present(*node));
    let voters_in = |zone: &str| voting.clone().filter(|voter| voter.zone == zone).count();
    let surplus = voting.clone().max_by_key(|member| (!view.is_live(member), voters_in(&member.zone), member.node));
    surplus.map(|member| member.node)
}

/// Stores [`adjusted_voters`], unless the voters or the members change meanwhile.
#[boxed]
pub async fn adjust_voters(session: &dyn Session, wants_one: bool) -> Result<(), Error> {
    session.sync().await?;
    let (view, versions) = read_with_versions(session).await?;
    let Some(voters) = adjusted_voters(&view, wants_one) else { return Ok(()) };
    let names = Vec::from_iter(voters.iter().map(NodeId::to_string)).join(", ");
    let changes = vec![
        access::set(paths::path(paths::CLUSTER)?, &ClusterRecord { voters, ..view.cluster }, &versions.cluster)?,
        Change::Check { path: paths::path(paths::RING)?, expected: Some(versions.ring.version) },
    ];
    if access::write(session, changes).await? == WriteOutcome::Applied {
        log::info!("the size of the cluster has changed, so the voters become nodes {names}");
    }
    Ok(())
}
