//! Serves a request to drop a bucket. [`registry::begin_drop`] describes the steps.

use kv_coordination::registry::losses::LossRecord;
use kv_coordination::registry::{self, View};
use kv_core::group::Phase;
use kv_core::mutant;
use kv_core::request::Failure;
use kv_node::redis::Feature;
use tokio::time::{sleep, timeout};

use super::{POLL, check_empty, members};
use crate::service::Transactions;

/// In request timeouts. A shard without a leader takes one to fail.
const DROP_TIMEOUTS: u32 = 3;

impl Transactions {
    /// Returns once this node's ring lacks the bucket. An ordinary one must have no keys.
    pub(crate) async fn run_drop(&self, name: &str, only_checks: bool) -> Result<(), Failure> {
        let refusal = |reason: &str| format!("bucket '{name}' was not dropped: {reason}");
        if self.node().redis.gate.await_decision(Feature::Version10).await != Some(true) {
            let reason = "that needs release 0.1.8 on every member; start, upgrade or remove the others";
            return Err(Failure::Invalid(refusal(reason)));
        }
        let view = self.current_view().await?;
        view.check_drop(name).map_err(|error| Failure::Invalid(error.to_string()))?;
        if !view.membership().buckets.is_transactional(name.as_bytes()) {
            // A replica that has missed the deletes may be outside the `n` that the bucket is about to inherit.
            if let Some(store) = members(&self.services).into_iter().find(|it| !self.services.is_reachable(0, *it)) {
                let node = self.node().ring.load().ring.node_of(store);
                return Err(self.unavailable(refusal(&format!("node {node} is down; start or remove it"))));
            }
            if !only_checks {
                check_empty(self.services.clone(), name.to_owned().into()).await?;
            }
        }
        if only_checks {
            return Ok(());
        }

        let group = view.ring.groups().get(name).map(|specs| specs[0].group.id);
        let unknown = |cause: &str| Failure::OutcomeUnknown(format!("bucket '{name}' may still be dropped: {cause}"));
        match timeout(DROP_TIMEOUTS * self.patience(), self.remove(name, group)).await {
            Ok(Ok(true)) => Ok(()),
            Ok(Ok(false)) => Err(self.unavailable(refusal("a shard has no leader; see `kv-cli status`"))),
            Ok(Err(registry::Error::Invalid { reason })) => Err(Failure::Invalid(reason)),
            Ok(Err(error)) => Err(unknown(&error.to_string())),
            Err(_) => Err(unknown("its groups have not closed in time")),
        }
    }

    /// `group` is the bucket's first. Returns `false` if it has reopened.
    async fn remove(&self, name: &str, group: Option<u64>) -> Result<bool, registry::Error> {
        let session = self.session().await;
        registry::begin_drop(&**session, name).await?;
        if mutant!(ConfirmDropEarly) {
            return Ok(true);
        }
        self.await_epoch(registry::latest_epoch(&**session).await?).await;
        loop {
            // A write may have created the database again, with another group.
            let first = self.node().ring.load().buckets.shards(name.as_bytes()).first().cloned();
            match first.filter(|spec| Some(spec.group.id) == group) {
                Some(spec) if spec.group.phase == Phase::Closing => sleep(POLL).await,
                remaining => return Ok(remaining.is_none()),
            }
        }
    }

    /// The IDs of the latest groups that were removed on purpose, except those whose removal is recorded as a loss.
    pub async fn closed_groups(&self) -> Result<Vec<u64>, Failure> {
        let mut closed = self.current_view().await?.ring.closed_groups();
        let losses = LossRecord::descriptions(&**self.session().await).await;
        let losses = losses.map_err(|error| self.unavailable(error.to_string()))?;
        closed.retain(|id| !losses.contains_key(&format!("{}held-{id}", LossRecord::PATH_PREFIX)));
        Ok(closed)
    }

    async fn current_view(&self) -> Result<View, Failure> {
        let read = async {
            let session = self.session().await;
            session.sync().await?;
            registry::read(&**session).await
        };
        match timeout(self.patience(), read).await {
            Ok(result) => result.map_err(|error| self.unavailable(error.to_string())),
            Err(_) => Err(self.unavailable(crate::databases::NO_ANSWER.into())),
        }
    }
}
