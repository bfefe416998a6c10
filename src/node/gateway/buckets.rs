//! Reads and sets bucket properties in the coordination service. The registry validates them.

use kv_coordination::api::Session;
use kv_coordination::registry::{self, BucketChanges};
use kv_wire::tree::{BucketsReport, TreeAnswer, TreeFailure};

use super::Gateway;

/// More than the number of properties that a bucket has.
const PROPERTIES_MAX: usize = 16;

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
        let mut changes = BucketChanges::default();
        for (property, value) in properties {
            changes.add(property, value).map_err(|error| self.registry_failure(error))?;
        }
        let set =
            registry::set_bucket(session, bucket, &changes).await.map_err(|error| self.registry_failure(error))?;
        let view = registry::read(session).await.map_err(|error| self.registry_failure(error))?;
        Ok(TreeAnswer::BucketSet { epoch: view.ring.epoch, replication: view.cluster.replication, bucket: set })
    }
}
