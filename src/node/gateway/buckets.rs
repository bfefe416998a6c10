//! Reads and sets bucket properties in the coordination service. The registry validates them.

use std::sync::Weak;
use std::time::Duration;

use kv_coordination::api::Session;
use kv_coordination::registry::{self, BucketChanges, View};
use kv_core::group::Phase;
use kv_core::policy::BucketPolicy;
use kv_core::request::Failure;
use kv_wire::tree::{BucketsReport, NodeStat, POLICIES, TreeAnswer, TreeFailure, TreeNode};

use super::Gateway;
use crate::redis::Feature;

/// More than the number of properties that a bucket has.
const PROPERTIES_MAX: usize = 32;

/// How often a request checks whether its change of mode has ended.
const POLL: Duration = Duration::from_millis(20);

impl Gateway {
    /// Lists the buckets that have their own properties.
    pub(super) async fn buckets(&self, session: &dyn Session) -> Result<TreeAnswer, TreeFailure> {
        // Sync first, to see changes just made through another node.
        session.sync().await.map_err(|error| self.service_failure(error))?;
        let view = registry::read(session).await.map_err(|error| self.registry_failure(error))?;
        Ok(TreeAnswer::Buckets(BucketsReport {
            epoch: view.ring.epoch,
            replication: view.cluster.replication,
            buckets: view.buckets.into_iter().collect(),
        }))
    }

    /// Answers a read of [`POLICIES`].
    pub(super) async fn policies(&self, session: &dyn Session) -> Result<TreeAnswer, TreeFailure> {
        let data = registry::encode_policies(&self.view(session).await?.ring.policies());
        Ok(TreeAnswer::Node(TreeNode { path: POLICIES.into(), data, stat: NodeStat::default(), revision: 0 }))
    }

    pub(super) async fn set_bucket(
        &self,
        session: &dyn Session,
        bucket: &str,
        properties: &[(String, String)],
    ) -> Result<TreeAnswer, TreeFailure> {
        if properties.is_empty() || properties.len() > PROPERTIES_MAX {
            let reason = format!("specify between 1 and {PROPERTIES_MAX} properties to set");
            return Err(TreeFailure::Invalid { reason });
        }
        let (mut changes, mut transactions) = (BucketChanges::default(), None);
        let mut policy_changes = vec![];
        for (property, value) in properties {
            if property == "transactions" {
                let reason = format!("invalid value '{value}' for transactions: expected true or false");
                transactions = Some(value.parse().map_err(|_| TreeFailure::Invalid { reason })?);
            } else if BucketPolicy::PROPERTIES.contains(&property.as_str()) {
                self.check_supported(property, value).await?;
                policy_changes.push((property.as_str(), value.as_str()));
            } else {
                changes.add(property, value).map_err(|error| self.registry_failure(error))?;
            }
        }
        // The change would be reverted anyway, but it pauses the bucket's requests meanwhile.
        if transactions == Some(true) && !self.view(session).await?.ring.groups().contains_key(bucket) {
            self.check_empty(bucket).await?;
        }
        let set = registry::update_bucket(session, bucket, &changes, &policy_changes, transactions).await;
        let set = set.map_err(|error| self.registry_failure(error))?;
        let (view, bucket) = match transactions {
            Some(is_enabled) => {
                (self.await_mode(session, bucket, is_enabled).await?, set.with_transactions(is_enabled))
            }
            None => (self.view(session).await?, set),
        };
        Ok(TreeAnswer::BucketSet { epoch: view.ring.epoch, replication: view.cluster.replication, bucket })
    }

    /// A node of an older release would ignore a policy.
    async fn check_supported(&self, property: &str, value: &str) -> Result<(), TreeFailure> {
        let mut policy = BucketPolicy::default();
        policy.set(property, value).map_err(|error| TreeFailure::Invalid { reason: error.to_string() })?;
        if policy != BucketPolicy::default()
            && let Some(redis) = self.redis.get().and_then(Weak::upgrade)
        {
            redis.gate.settled().await;
            if !redis.gate.allows(Feature::Streams) {
                let reason = format!(
                    "{property}={value} needs release 0.1.3 on every member; start, upgrade or remove the others, \
                     then set it again"
                );
                return Err(TreeFailure::Invalid { reason });
            }
        }
        Ok(())
    }

    async fn view(&self, session: &dyn Session) -> Result<View, TreeFailure> {
        registry::read(session).await.map_err(|error| self.registry_failure(error))
    }

    async fn check_empty(&self, bucket: &str) -> Result<(), TreeFailure> {
        let groups = self.groups.get().and_then(|groups| groups.get().ok()).ok_or(TreeFailure::ShuttingDown)?;
        groups.check_empty(bucket.to_owned().into()).await.map_err(|failure| {
            let reason = match failure {
                Failure::Unavailable { node, reason } => format!("node {node} {reason}"),
                other => other.to_string(),
            };
            TreeFailure::Invalid { reason: format!("bucket '{bucket}' cannot become transactional: {reason}") }
        })
    }

    /// Waits until the nodes have finished or reverted a change of mode.
    async fn await_mode(&self, session: &dyn Session, bucket: &str, is_enabled: bool) -> Result<View, TreeFailure> {
        let cause = loop {
            let view = self.view(session).await?;
            match view.ring.groups().get(bucket).map(|group| group.phase) {
                Some(Phase::Creating | Phase::Closing) => tokio::time::sleep(POLL).await,
                phase if phase.is_some() == is_enabled => return Ok(view),
                Some(Phase::Active) => break "it is not empty",
                Some(Phase::Recovering) => break "it is recovering from a lost majority",
                None => break "a key was written or a node failed meanwhile; set pr and pw again if it had them",
            }
        };
        Err(TreeFailure::Invalid { reason: format!("bucket '{bucket}' keeps transactions={}: {cause}", !is_enabled) })
    }
}
