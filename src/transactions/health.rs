//! Checks whether every replica of a group could replace another in a majority.
//!
//! The replicas are asked directly, because a leader of release 0.1.3 also counts a voter that is far behind.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kv_node::groups::GroupFault;
use openraft::LogIdOptionExt;
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::message::{Leading, ReplicaStatus};

/// The time to find the leader, and then the time for the replicas to apply what it had applied.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(100);

pub async fn faults(group: &Group) -> Vec<GroupFault> {
    let leading = timeout(TIMEOUT, group.find_leader(group.client.tracker.known().route)).await.ok().flatten();
    let Some(leading) = leading.filter(|leading| leading.is_serving) else { return vec![GroupFault::NoLeader] };
    let mut behind = BTreeSet::from_iter(group.host.targets());
    let catch_up = async {
        loop {
            let mut statuses = stream::iter([Some(group.status())]).chain(group.host.statuses(behind.clone()));
            while let Some(status) = statuses.next().await {
                if let Some(replica) = status.and_then(|status| status.replica)
                    && is_current_voter(&replica, &leading)
                {
                    behind.remove(&replica.id.store);
                }
            }
            if behind.is_empty() {
                return;
            }
            sleep(POLL).await;
        }
    };
    _ = timeout(TIMEOUT, catch_up).await;
    behind.into_iter().map(|store| GroupFault::Behind(group.host.node_of(store))).collect()
}

fn is_current_voter(replica: &ReplicaStatus, leading: &Leading) -> bool {
    replica.is_healthy()
        && replica.generation == leading.route.generation
        && replica.applied.index() >= leading.applied.index()
        && matches!(&replica.voters[..], [voters] if voters.contains(&replica.id))
}
