//! An operator who overrides every refusal that can be overridden.

use std::time::Duration;

use kv::client::ClientError;
use kv_core::ring::change::Action;
use kv_wire::change::{ChangeAnswer, ChangeRequest, NodePlanReport};
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::{AGAIN, Deed, Operator, plan};

/// Longer than a session lasts.
const DOWNTIME: Duration = Duration::from_secs(3);
const VOTERS: u32 = 3;
const VICTIMS_MAX: usize = 4;

impl Operator {
    pub(super) async fn remove_by_mistake(&mut self, deed: Deed) {
        let Ok(mut victims) = plan(&self.client).await.map(|report| report.nodes) else { return };
        victims.shuffle(&mut self.rng);
        // Without a majority of the voters, nothing can be committed.
        if deed != Deed::RemoveLive && self.rng.random_ratio(3, 4) {
            let voter = self.rng.random_range(1..=VOTERS);
            victims.retain(|victim| victim.node.0 == voter || victim.node.0 > VOTERS);
        }
        victims.truncate(self.rng.random_range(1..=VICTIMS_MAX));
        let stopped = Vec::from_iter(victims.iter().map(|victim| victim.node).filter(|_| deed != Deed::RemoveLive));
        if !stopped.is_empty() {
            self.desk.doomed.borrow_mut().extend(&stopped);
            sleep(DOWNTIME).await;
        }
        let result = self.force_removal(&victims).await;
        let nodes = Vec::from_iter(victims.iter().map(|victim| victim.node.0));
        self.tell(format!("removes nodes {nodes:?} by force: {result:?}"));
        sleep(AGAIN * self.rng.random_range(0..5)).await;
        for victim in victims.iter().filter(|_| deed == Deed::ForgetStopped) {
            let result = self.client.change(ChangeRequest::Forget { store: victim.store }).await;
            self.tell(format!("forgets node {}: {result:?}", victim.node));
            if result.err().is_none_or(|error| error.outcome_unknown()) {
                self.census.give_up(victim.store);
            }
        }
        self.desk.revived.borrow_mut().extend(stopped);
    }

    async fn force_removal(&self, victims: &[NodePlanReport]) -> Result<ChangeAnswer, ClientError> {
        self.client.change(ChangeRequest::Clear).await?;
        for victim in victims {
            self.client.change(ChangeRequest::Stage(Action::Remove { node: victim.node })).await?;
        }
        let version = plan(&self.client).await?.version;
        self.client.change(ChangeRequest::Commit { version, force: true }).await
    }
}
