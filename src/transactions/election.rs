//! Starts elections. A voter first asks the others whether it could win (*pre-vote*), so that one that is cut off,
//! behind or removed does not depose a healthy leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kv_node::env::now;
use tokio::time::sleep;

use crate::group::Group;
use crate::membership::is_majority;
use crate::raft::Replica;

/// The delay for each voter that comes earlier in the preference list. It makes split votes rare.
const STAGGER: Duration = Duration::from_millis(60);
/// The least time that an election gets. It doubles with each failure, for slow disks and links.
const ELECTION_TIME: Duration = Duration::from_millis(150);
const DOUBLINGS_MAX: u32 = 5;

/// Runs until the group has a leader, or this replica cannot become one.
pub async fn campaign(group: Arc<Group>, replica: Arc<Replica>) {
    let (host, first_term) = (&group.host, replica.term());
    loop {
        let targets = host.targets();
        let earlier =
            targets.iter().take_while(|store| **store != host.store()).filter(|store| host.is_reachable(**store));
        let rank = if group.is_damaged() { targets.len() } else { earlier.count() };
        let (term, began) = (replica.term(), now());
        sleep(STAGGER * rank as u32).await;
        let is_needed = || group.live_leader(&replica).is_none() && replica.elected_term().is_none();
        if !is_needed() || replica.storage.is_stalled() || !replica.membership().voter_ids().any(|id| id == replica.id)
        {
            return;
        }
        if could_win(&group, &replica).await
            && is_needed()
            && replica.term() == term
            && replica.raft.trigger().elect().await.is_err()
        {
            return;
        }
        let doublings = (replica.term() - first_term).min(DOUBLINGS_MAX.into());
        let time = began.elapsed() + ELECTION_TIME * (1 << doublings);
        sleep(time + time * (host.random() % 100) as u32 / 100).await;
    }
}

async fn could_win(group: &Group, replica: &Replica) -> bool {
    let (voters, mut willing) = (replica.voters(), BTreeSet::from([replica.id]));
    let mut statuses = group.host.statuses(voters.iter().flatten().map(|id| id.store).collect());
    while !is_majority(&voters, |id| willing.contains(id)) {
        let Some(status) = statuses.next().await else { return false };
        let voter = status.and_then(|status| status.replica).filter(|voter| {
            let can_vote = voter.generation == replica.generation && voter.is_running && !voter.is_stalled;
            can_vote
                && voter.leader.is_none_or(|leader| leader == replica.id.store)
                && voter.last_log <= replica.log.last()
        });
        willing.extend(voter.map(|voter| voter.id));
    }
    true
}
