//! Reads and sets bucket properties in the coordination service. The registry validates them.

use std::sync::Weak;
use std::time::Duration;

use kv_coordination::api::Session;
use kv_coordination::registry::{self, View};
use kv_core::bucket::{BucketSettings, Buckets, PROPERTIES, PropertyChanges};
use kv_core::group::Phase;
use kv_core::key::DEFAULT_BUCKET;
use kv_core::recovery::Availability;
use kv_core::request::Failure;
use kv_wire::bucket::{BasicProperties, POLICIES_PATH};
use kv_wire::tree::{BucketsReport, NodeStat, TreeAnswer, TreeFailure, TreeNode};

use super::Gateway;
use crate::redis::Feature;

/// Bounds the work for one request, which may name a property twice.
const PROPERTIES_MAX: usize = 2 * PROPERTIES.len();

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
            buckets: view.buckets.into(),
        }))
    }

    /// Answers a read of [`POLICIES_PATH`].
    pub(super) async fn policies(&self, session: &dyn Session) -> Result<TreeAnswer, TreeFailure> {
        let data = self.view(session).await?.ring.buckets.policies.encode();
        Ok(TreeAnswer::Node(TreeNode { path: POLICIES_PATH.into(), data, stat: NodeStat::default(), revision: 0 }))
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
        let mut changes = PropertyChanges::default();
        for (name, value) in properties {
            changes.add(name, value).map_err(|error| TreeFailure::Invalid { reason: error.to_string() })?;
        }
        self.check_supported(changes.values()).await?;
        let before = self.view(session).await?.membership().buckets;
        if before.database_of(bucket.as_bytes()).is_some() {
            changes = changes.for_database();
        }
        let transactions = changes.transactions();
        // The change would be reverted anyway, but it pauses the bucket's requests meanwhile.
        if transactions == Some(true) && is_ordinary(&self.view(session).await?, bucket) {
            self.check_empty(bucket).await?;
            check_sessions(&self.view(session).await?, bucket)?;
        }
        if bucket == DEFAULT_BUCKET {
            Box::pin(self.add_databases(session, &before, &changes)).await?;
        }
        let update = async || {
            registry::update_bucket(session, bucket, &changes).await.map_err(|error| self.registry_failure(error))
        };
        let mut settings = update().await?;
        let mut view = match transactions.or(changes.shards().map(|_| settings.transactions)) {
            Some(true) => self.await_mode(session, bucket, settings.shards.into()).await?,
            Some(false) => self.await_mode(session, bucket, 0).await?,
            None => self.view(session).await?,
        };
        // The first update has left out the other properties if it closed groups.
        if changes.apply(settings.clone(), transactions.unwrap_or(settings.transactions)) != settings {
            settings = update().await?;
            view = self.view(session).await?;
        }
        let bucket = BasicProperties::from(&settings);
        Ok(TreeAnswer::BucketSet { epoch: view.ring.epoch, replication: view.cluster.replication, bucket })
    }

    /// Applies the changes that make more buckets transactional on demand, unless that would hide ordinary keys.
    async fn add_databases(
        &self,
        session: &dyn Session,
        buckets: &Buckets,
        changes: &PropertyChanges,
    ) -> Result<(), TreeFailure> {
        let before = buckets.databases();
        let after = changes.apply(before.clone(), before.transactions);
        let mut added =
            Vec::from_iter((0..after.databases_on_demand).map(|number| after.database_zero.bucket_of(number)));
        added.retain(|name| !before.creates_on_demand(name.as_bytes()) && !buckets.configured().contains_key(name));
        let Some(first) = added.first() else { return Ok(()) };
        check_sessions(&self.view(session).await?, first)?;
        let check_all = async || {
            for bucket in &added {
                self.check_empty(bucket).await?;
            }
            Ok(())
        };
        let set = async |settings: &BucketSettings| {
            let mut changes = PropertyChanges::default();
            for property in PROPERTIES.iter().filter(|it| matches!(it.name, "databases_on_demand" | "database_zero")) {
                changes.add(property.name, &property.get(settings)).expect("the value has been validated");
            }
            registry::update_bucket(session, DEFAULT_BUCKET, &changes)
                .await
                .map_err(|error| self.registry_failure(error))
        };
        check_all().await?;
        set(&after).await?;
        // A node accepts ordinary writes until it has seen the change, so the check must be repeated after that.
        let epoch = self.view(session).await?.ring.epoch;
        while self.view(session).await?.live.values().any(|node| node.epoch < Some(epoch)) {
            tokio::time::sleep(POLL).await;
        }
        let result = check_all().await;
        if result.is_err() {
            set(before).await?;
        }
        result
    }

    /// A node of the previous release would ignore a property that it does not know.
    async fn check_supported(&self, settings: &BucketSettings) -> Result<(), TreeFailure> {
        if let Some(new) = PROPERTIES.iter().filter(|property| property.is_set(settings)).max_by_key(|new| new.since)
            && let Some(feature) = Feature::of(new.since)
            && let Some(redis) = self.redis.get().and_then(Weak::upgrade)
            && redis.gate.await_decision(feature).await != Some(true)
        {
            let reason = format!(
                "{}={} needs release {} on every member; start, upgrade or remove the others, then set it again",
                new.name,
                new.get(settings),
                env!("CARGO_PKG_VERSION")
            );
            return Err(TreeFailure::Invalid { reason });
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

    /// Waits until the nodes have finished or reverted a change to this many shards. An ordinary bucket has none.
    async fn await_mode(&self, session: &dyn Session, bucket: &str, shards: usize) -> Result<View, TreeFailure> {
        loop {
            let view = self.view(session).await?;
            let specs = view.ring.shards(bucket);
            let has_phase = |phase| specs.iter().any(|spec| spec.group.phase == phase);
            if has_phase(Phase::Creating) || has_phase(Phase::Closing) {
                tokio::time::sleep(POLL).await;
                continue;
            }
            let cause = match specs.len() {
                count if count == shards => return Ok(view),
                0 => "a key was written or a node failed meanwhile; set pr and pw again if it had them",
                _ if has_phase(Phase::Recovering) => "it is recovering from a lost majority",
                1 => "it is not empty (an index counts too)",
                _ => "it is not empty (an index counts too), or a shard has no leader",
            };
            let reason = if specs.is_empty() || shards == 0 {
                format!("bucket '{bucket}' keeps transactions={}: {cause}", !specs.is_empty())
            } else {
                let advice = "With keys, an administrator of the whole cluster can raise the number to a multiple \
                              with `kv-cli bucket set`. For another one, `kv-cli restore --bucket --into` copies a \
                              backup into a new bucket";
                format!("bucket '{bucket}' keeps shards={}: {cause}. {advice}", specs.len())
            };
            return Err(TreeFailure::Invalid { reason });
        }
    }
}

fn is_ordinary(view: &View, bucket: &str) -> bool {
    !view.ring.groups().contains_key(bucket) && !view.membership().buckets.is_unused_database(bucket.as_bytes())
}

/// A node can answer its peers although it cannot connect to the coordination service.
fn check_sessions(view: &View, bucket: &str) -> Result<(), TreeFailure> {
    let stores = view.inventory().stores;
    let is_down = |store| stores.get(&store).is_some_and(|facts| facts.availability == Availability::Down);
    let Some(member) = view.ring.members.iter().find(|member| is_down(member.store)) else { return Ok(()) };
    let reason = format!(
        "bucket '{bucket}' cannot become transactional: node {} has no session with the coordination service; see \
         `kv-cli status`",
        member.node
    );
    Err(TreeFailure::Invalid { reason })
}
