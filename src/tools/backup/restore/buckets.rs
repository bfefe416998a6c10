//! Restores bucket properties.
//!
//! The backup's properties replace those that a new cluster got from its configuration file, but not those set later.
//! They are adjusted where the cluster cannot provide them, or where they would lose data that it already has.
//! A transactional bucket that is in use never becomes ordinary, and keeps its shards if it has several or is not
//! empty. The bucket that was Redis database 0 becomes that again, because its clients would not find their keys.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use kv_admin::Tree;
use kv_admin::buckets::{self, is_empty};
use kv_admin::tree::{BATCH, child};
use kv_cli_runtime::{CliError, CliFuture, Interrupt, note};
use kv_client::{Backup, Client};
use kv_coordination::registry::{BUCKETS, BucketRecord, CLUSTER, ClusterRecord};
use kv_core::bucket::{BucketMap, BucketSettings, Buckets, Conflict, EventClasses, PROPERTIES, Property, QuorumSize};
use kv_core::database::DatabaseZero;
use kv_core::id::Epoch;
use kv_core::key::DEFAULT_BUCKET;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use percent_encoding::percent_decode_str;

use super::scan::{bucket_name, find, has_siblings};
use super::{Policy, Report, propagation, refusal};
use crate::manifest::Manifest;
use crate::stored::StoredBackup;

/// The epoch of the properties that come from the configuration file.
const BOOTSTRAP: Epoch = Epoch { generation: 0, counter: 1 };

/// The target cluster's buckets.
pub struct CurrentBuckets {
    replication: u8,
    settings: BucketMap,
    /// When each bucket last changed.
    epochs: BTreeMap<String, Epoch>,
    zones: Vec<String>,
}

/// What a bucket of the target cluster already contains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Contents {
    #[default]
    Nothing,
    Keys,
    Siblings,
}

#[derive(Default)]
pub struct Plan {
    changes: Vec<(String, BucketSettings)>,
    kept: Vec<String>,
    /// Describes each property that will differ from the backup's.
    adjustments: Vec<String>,
    /// The `notify-keyspace-events` that an interrupted restore may have stored, but not given to every database.
    repeated_events: Option<EventClasses>,
}

impl CurrentBuckets {
    pub async fn read(tree: Tree<'_>, replication: u8) -> Result<CurrentBuckets, CliError> {
        let settings = buckets::read(tree.client).await?.1.configured().clone();
        let mut epochs = BTreeMap::new();
        for names in tree.children(BUCKETS).await?.0.chunks(BATCH) {
            let read = names.iter().map(|name| async move { tree.read::<BucketRecord>(&child(BUCKETS, name)).await });
            for (name, record) in names.iter().zip(try_join_all(read).await?) {
                let Some(record) = record else { continue };
                let name = percent_decode_str(name).decode_utf8_lossy();
                epochs.insert(name.into(), record.value.epoch);
            }
        }
        let zones = tree.client.ring().ring.members().iter().map(|member| member.zone.clone()).collect();
        Ok(CurrentBuckets { replication, settings, epochs, zones })
    }

    pub async fn plan(
        &self,
        client: &Client,
        backup: &StoredBackup,
        policy: Policy,
        interrupt: &mut Interrupt,
    ) -> Result<Plan, CliError> {
        let mut plan = self.plan_properties(client, &backup.manifest, policy, interrupt).await?;
        // In the backup's own cluster, an operator has switched database 0 since.
        if policy != Policy::Keep {
            self.plan_database_zero(&mut plan, client, backup, interrupt).await?;
        }
        Ok(plan)
    }

    /// Adds the changes without which Redis clients would not find the backup's database 0 as it was.
    pub async fn plan_database_zero(
        &self,
        plan: &mut Plan,
        client: &Client,
        backup: &StoredBackup,
        interrupt: &mut Interrupt,
    ) -> Result<(), CliError> {
        let zero = self.database_zero_for(client, backup, interrupt).await?;
        if zero == self.get(DEFAULT_BUCKET).database_zero {
            return Ok(());
        }
        let name = zero.bucket();
        let was_transactional = backup.manifest.buckets.get(name).is_some_and(|bucket| bucket.transactions);
        let mut bucket = self.take_planned(plan, name);
        if was_transactional && !bucket.transactions {
            if !is_empty(client, name.as_bytes()).await? {
                let own = self.get(DEFAULT_BUCKET).database_zero.bucket();
                return Err(refusal(format!(
                    "Redis database 0 is the transactional bucket {name} in the backup. In this cluster that bucket is \
                     ordinary and has keys.\nRestore each database by itself, starting with --bucket {name} --into \
                     {own}."
                )));
            }
            bucket = bucket.with_transactions(true);
        }
        plan.changes.push((name.into(), bucket));
        // `default` must still change last.
        let default = self.take_planned(plan, DEFAULT_BUCKET);
        plan.changes.push((DEFAULT_BUCKET.into(), BucketSettings { database_zero: zero, ..default }));
        plan.adjustments.push(format!("Redis database 0 becomes the bucket {name}, as in the backup"));
        Ok(())
    }

    /// The properties that a bucket has after the plan, from which its change is removed.
    fn take_planned(&self, plan: &mut Plan, name: &str) -> BucketSettings {
        let planned = plan.changes.extract_if(.., |(other, _)| other == name).next();
        planned.map_or_else(|| self.get(name), |(_, settings)| settings)
    }

    /// The bucket that database 0 must be after the restore. Fails if that would hide keys from Redis clients.
    async fn database_zero_for(
        &self,
        client: &Client,
        backup: &StoredBackup,
        interrupt: &mut Interrupt,
    ) -> Result<DatabaseZero, CliError> {
        let own = self.get(DEFAULT_BUCKET).database_zero;
        let wanted = backup.manifest.database_zero();
        if own == wanted {
            return Ok(own);
        }
        let source = Buckets::resolve(backup.manifest.buckets.clone());
        let is_zero = |name: &[u8]| name == wanted.bucket().as_bytes();
        if find(backup, &source, &is_zero, bucket_name, interrupt).await?.is_none() {
            return Ok(own);
        }
        if is_empty(client, own.bucket().as_bytes()).await? {
            return Ok(wanted);
        }
        let own = own.bucket();
        let wanted = wanted.bucket();
        Err(refusal(format!(
            "Redis database 0 is the bucket {wanted} in the backup. In this cluster it is the bucket {own}, which has \
             keys.\nTo add the backup's keys to it, use --bucket {wanted} --into {own} --skip-existing. To \
             replace it for Redis clients, run `kv-cli bucket set default database_zero={wanted}` and restore again."
        )))
    }

    /// Reads the cluster's keys only if a change could lose some of them.
    pub async fn plan_properties(
        &self,
        client: &Client,
        manifest: &Manifest,
        policy: Policy,
        interrupt: &mut Interrupt,
    ) -> Result<Plan, CliError> {
        let backup = &self.with_possible_modes(client, manifest).await?;
        let plan = self.plan_for(backup, policy, &|_| Contents::Nothing);
        if plan.changes == self.plan_for(backup, policy, &|_| Contents::Siblings).changes {
            return Ok(plan);
        }
        let mut snapshot = client.admin().backup_despite_loss(&[], &[]).await?;
        let contents = self.contents(&mut snapshot, backup, interrupt).await;
        snapshot.release().await;
        let contents = contents?;
        // The keys that could not be read may have siblings.
        if !snapshot.is_complete() {
            return Ok(self.plan_for(backup, policy, &|_| Contents::Siblings));
        }
        Ok(self.plan_for(backup, policy, &|name| contents.get(name).copied().unwrap_or_default()))
    }

    /// Gives an empty bucket the properties of another, unless it has its own.
    pub fn plan_copy(&self, name: &str, original: &BucketSettings) -> Plan {
        let original = &original.without_database_properties();
        // An unused database is created now, so that the client knows that it is transactional.
        let is_equal = self.get(name) == *original && !original.transactions;
        if self.settings.contains_key(name) || name == DEFAULT_BUCKET || is_equal {
            return Plan::default();
        }
        self.plan_for(&[(name.into(), original.clone())].into(), Policy::Fill, &|_| Contents::Nothing)
    }

    /// The backup's buckets, which are transactional or sharded only where no existing key prevents it.
    async fn with_possible_modes(&self, client: &Client, manifest: &Manifest) -> Result<BucketMap, CliError> {
        let mut buckets = manifest.buckets.clone();
        for (name, bucket) in buckets.iter_mut().filter(|(_, bucket)| bucket.transactions) {
            let current = self.get(name);
            let would_change = !current.transactions || current.shards == 1 && bucket.shards > 1;
            if would_change && !is_empty(client, name.as_bytes()).await? {
                bucket.transactions = current.transactions;
                bucket.shards = current.shards;
            }
        }
        Ok(buckets)
    }

    /// The properties of all buckets once `plan` is applied.
    pub fn after(&self, plan: &Plan) -> BucketMap {
        self.settings.clone().into_iter().chain(plan.changes.iter().cloned()).collect()
    }

    pub fn get(&self, name: &str) -> BucketSettings {
        let inherited = || {
            let default = self.settings.get(DEFAULT_BUCKET)?;
            Some(if default.creates_on_demand(name.as_bytes()) {
                default.of_new_database()
            } else {
                default.inherited()
            })
        };
        self.settings.get(name).cloned().or_else(inherited).unwrap_or_default()
    }

    fn is_unused_database(&self, name: &str) -> bool {
        !self.settings.contains_key(name) && self.get(name).transactions
    }

    fn plan_for(&self, backup: &BucketMap, policy: Policy, contents: &dyn Fn(&str) -> Contents) -> Plan {
        let mut plan = Plan::default();
        for (name, wanted) in backup {
            let is_later = match policy {
                // The keys of a bucket that has been dropped need its properties again.
                Policy::Keep => self.settings.contains_key(name),
                Policy::Fill => self.epochs.get(name).is_some_and(|epoch| *epoch != BOOTSTRAP),
                Policy::Overwrite => false,
            };
            let mut current = self.get(name);
            // An unused database can still take the kind that an operator has chosen for it.
            if self.is_unused_database(name) && (wanted.excludes_transactions() || !wanted.resp_strict) {
                current.transactions = false;
            }
            let mut fitted = fit(wanted, &current, self.replication, contents(name));
            fitted.leader_zone.take_if(|zone| !self.zones.contains(zone));
            fitted.importer.clone_from(&current.importer);
            fitted.databases_on_demand = current.databases_on_demand;
            fitted.database_zero = current.database_zero;
            fitted.resp_strict &= current.resp_strict;
            // The databases that the restore creates must publish the events that the cluster's subscribers expect.
            if policy != Policy::Overwrite || fitted.initial_keyspace_events.is_none() {
                let own = current.initial_keyspace_events.clone();
                fitted.initial_keyspace_events = own.or(fitted.initial_keyspace_events);
            }
            if policy != Policy::Keep && name == DEFAULT_BUCKET {
                let is_stored = |events: &EventClasses| current.initial_keyspace_events.as_ref() == Some(events);
                plan.repeated_events = wanted.initial_keyspace_events.clone().filter(is_stored);
            }
            let is_current = self.settings.get(name) == Some(&fitted);
            if is_later {
                let filled =
                    if policy == Policy::Fill { with_redis_settings(&current, wanted) } else { current.clone() };
                if !is_current && (filled == current || filled != fitted) {
                    plan.kept.push(name.clone());
                }
                if filled != current {
                    plan.changes.push((name.clone(), filled));
                }
                continue;
            }
            for (property, wanted, value) in wanted.differences(&fitted) {
                let reason = match property.name {
                    "transactions" | "databases_on_demand" | "database_zero" | "resp_strict" => continue,
                    "initial_keyspace_events" => continue,
                    _ if !property.applies_to(&fitted) && fitted.transactions => "it is transactional",
                    _ if !property.applies_to(&fitted) => "it is not transactional",
                    "shards" => "the cluster has set that number",
                    "conflict" => "it already has siblings",
                    "n" => "n cannot exceed the replication factor, be raised, or be lowered on existing keys",
                    "importer" => "a restore does not continue an import",
                    "leader_zone" => "no node is in that zone",
                    _ => "it must fit n",
                };
                plan.adjustments.push(format!("bucket {name} gets {}={value}, not {wanted}: {reason}", property.name));
            }
            if !is_current {
                plan.changes.push((name.clone(), fitted));
            }
        }
        // A new bucket starts with the `n` of `default` and cannot raise it, so `default` changes last.
        let default = plan.changes.extract_if(.., |(name, _)| name == DEFAULT_BUCKET).next();
        plan.changes.extend(default);
        plan
    }

    /// Buckets without properties of their own count as `default`.
    fn contents<'a>(
        &'a self,
        snapshot: &'a mut Backup,
        backup: &'a BucketMap,
        interrupt: &'a mut Interrupt,
    ) -> CliFuture<'a, BTreeMap<String, Contents>> {
        Box::pin(async move {
            let mut contents = BTreeMap::<String, Contents>::new();
            while let Some(page) = snapshot.next_page().await? {
                interrupt.check().await?;
                for (key, object) in page.objects {
                    let has_properties = |name: &&str| backup.contains_key(*name) || self.settings.contains_key(*name);
                    let name = str::from_utf8(&key.bucket).ok().filter(has_properties).unwrap_or(DEFAULT_BUCKET);
                    let found = if has_siblings(&object) { Contents::Siblings } else { Contents::Keys };
                    let known = contents.entry(name.into()).or_default();
                    *known = found.max(*known);
                }
            }
            Ok(contents)
        })
    }
}

impl Plan {
    /// Returns once the nodes use the new properties, and any that an earlier attempt or the operator has just set.
    pub async fn apply(
        self,
        client: &Client,
        current: &CurrentBuckets,
        report: &mut Report,
        interrupt: &mut Interrupt,
    ) -> Result<(), CliError> {
        let leaves_lww = |(name, bucket): &(String, BucketSettings)| {
            current.get(name).conflict == Conflict::Lww && bucket.conflict != Conflict::Lww
        };
        let needs_all_nodes = self.changes.iter().any(leaves_lww);
        if needs_all_nodes {
            propagation::require_all_nodes(client).await?;
        }
        self.adjustments.iter().for_each(|adjustment| note(format_args!("note: {adjustment}")));
        report.kept.buckets = self.kept;
        let mut latest = current.epochs.values().copied().max().unwrap_or(BOOTSTRAP);
        // Nodes of older releases reject the later properties, so those are sent only if some bucket uses them.
        let all = || self.changes.iter().map(|(_, bucket)| bucket).chain(current.settings.values());
        let is_needed = |property: &&Property| property.since == 1 || all().any(|bucket| property.is_set(bucket));
        for (name, bucket) in &self.changes {
            interrupt.check().await?;
            let sends_kind = bucket.transactions || current.is_unused_database(name);
            let is_sent =
                |property: &&Property| if property.name == "transactions" { sends_kind } else { is_needed(property) };
            let sent = PROPERTIES.iter().filter(is_sent);
            let properties = sent.map(|property| (property.name.into(), property.get(bucket))).collect();
            let set = TreeRequest::SetBucket { bucket: name.clone(), properties };
            let TreeAnswer::BucketSet { epoch, .. } = client.tree(set).await? else {
                return Err(CliError::unexpected_response());
            };
            latest = epoch;
            report.restored.buckets.push(name.clone());
        }
        if let Some(EventClasses(letters)) = self.repeated_events {
            client.set_bucket(DEFAULT_BUCKET, [("initial_keyspace_events", letters)]).await?;
        }
        if latest == BOOTSTRAP {
            Ok(())
        } else {
            propagation::wait_for(client, latest, needs_all_nodes, interrupt).await
        }
    }
}

/// Adds the Redis settings that a new cluster has not set. They share the bucket `default` with unrelated properties,
/// whose change must not keep them from being restored.
fn with_redis_settings(current: &BucketSettings, wanted: &BucketSettings) -> BucketSettings {
    let mut filled = current.clone();
    if current.initial_keyspace_events.is_none() {
        filled.initial_keyspace_events.clone_from(&wanted.initial_keyspace_events);
    }
    // One cluster's policy with the other's limit could evict keys that neither would.
    if current.maxmemory.is_none() && current.maxmemory_policy == Default::default() {
        filled.maxmemory = wanted.maxmemory;
        filled.maxmemory_policy = wanted.maxmemory_policy;
    }
    filled
}

/// The properties closest to `wanted` that are valid and safe for a bucket that now has `current`.
fn fit(wanted: &BucketSettings, current: &BucketSettings, replication: u8, contents: Contents) -> BucketSettings {
    let is_transactional = wanted.transactions || current.transactions;
    let mut n = wanted.n.filter(|n| *n <= replication);
    let from = current.n.unwrap_or(replication);
    let to = n.unwrap_or(replication);
    if to > from || (to < from && contents > Contents::Nothing) {
        n = current.n;
    }
    let replicas = n.unwrap_or(replication);
    let quorums = |total: QuorumSize, primaries: QuorumSize| {
        let cap = |size: QuorumSize| if size.of(replicas) > replicas { QuorumSize::Count(replicas) } else { size };
        let total = cap(total);
        let primaries = cap(primaries);
        (if primaries.of(replicas) > total.of(replicas) { primaries } else { total }, primaries)
    };
    let (r, pr) = quorums(wanted.r, wanted.pr);
    let (w, pw) = quorums(wanted.w, wanted.pw);
    let keeps_siblings = contents == Contents::Siblings && current.conflict == Conflict::Siblings;
    let conflict = if keeps_siblings { Conflict::Siblings } else { wanted.conflict };
    let shards = if current.shards > 1 { current.shards } else { wanted.shards };
    BucketSettings { n, r, pr, w, pw, conflict, shards, ..wanted.clone() }.with_transactions(is_transactional)
}

pub async fn read_target(tree: Tree<'_>) -> Result<(ClusterRecord, CurrentBuckets), CliError> {
    let cluster = tree.read::<ClusterRecord>(CLUSTER).await?.ok_or_else(CliError::unexpected_response)?.value;
    let buckets = CurrentBuckets::read(tree, cluster.replication).await?;
    Ok((cluster, buckets))
}

#[cfg(test)]
mod tests {
    use kv_core::bucket::CollectionMode;

    use super::*;

    fn lww(n: Option<u8>) -> BucketSettings {
        BucketSettings { n, conflict: Conflict::Lww, ..BucketSettings::default() }
    }

    #[test]
    fn properties_are_fitted_to_the_cluster_and_its_data() {
        let plain = BucketSettings::default();
        let large = BucketSettings { n: Some(5), w: 5.into(), pw: 4.into(), r: QuorumSize::All, ..plain.clone() };
        let small = BucketSettings { n: None, w: 2.into(), pw: 2.into(), ..large.clone() };
        assert_eq!(fit(&large, &plain, 2, Contents::Nothing), small);
        let strict = BucketSettings { r: 1.into(), pr: QuorumSize::Quorum, ..plain.clone() };
        assert_eq!(fit(&strict, &plain, 3, Contents::Nothing).r, QuorumSize::Quorum, "pr is not weakened");
        assert_eq!(fit(&plain, &lww(Some(1)), 3, Contents::Nothing).n, Some(1), "n cannot be raised");

        assert_eq!(fit(&lww(Some(1)), &plain, 3, Contents::Nothing), lww(Some(1)));
        assert_eq!(fit(&lww(Some(1)), &plain, 3, Contents::Keys), lww(None));
        assert_eq!(fit(&lww(Some(1)), &plain, 3, Contents::Siblings), plain);

        let transactional = plain.with_transactions(true);
        let merging = BucketSettings { collections: CollectionMode::Merge, ..plain.clone() };
        assert_eq!(fit(&transactional, &merging, 3, Contents::Nothing), transactional);
        assert_eq!(fit(&merging, &transactional, 3, Contents::Nothing), transactional);
    }

    #[test]
    fn the_backup_replaces_configured_properties_but_not_later_ones() {
        let epochs =
            [("default", 1), ("later", 2)].map(|(name, counter)| (name.to_string(), Epoch { generation: 0, counter }));
        let settings = epochs.iter().map(|(name, _)| (name.clone(), BucketSettings::default())).collect();
        let current = CurrentBuckets { replication: 3, settings, epochs: epochs.into(), zones: vec![] };
        let backup: BucketMap = ["default", "later", "new"].map(|name| (name.to_string(), lww(None))).into();
        let planned = |policy| {
            let plan = current.plan_for(&backup, policy, &|_| Contents::Nothing);
            (Vec::from_iter(plan.changes.into_iter().map(|(name, _)| name)).join(" "), plan.kept.join(" "))
        };
        assert_eq!(planned(Policy::Fill), ("new default".into(), "later".into()));
        assert_eq!(planned(Policy::Keep), ("new".into(), "default later".into()));
        assert_eq!(planned(Policy::Overwrite), ("later new default".into(), "".into()));
    }

    #[test]
    fn a_new_cluster_gets_the_redis_settings_that_it_has_not_set() {
        let events = |letters: &str| Some(EventClasses(letters.into()));
        let stored = BucketSettings { initial_keyspace_events: events("xE"), maxmemory: Some(9), ..lww(None) };
        let planned = |own: &BucketSettings, policy| {
            let epochs = [(DEFAULT_BUCKET.into(), Epoch { generation: 0, counter: 2 })].into();
            let settings = [(DEFAULT_BUCKET.into(), own.clone())].into();
            let current = CurrentBuckets { replication: 3, settings, epochs, zones: vec![] };
            let plan =
                current.plan_for(&[(DEFAULT_BUCKET.into(), stored.clone())].into(), policy, &|_| Contents::Nothing);
            (current.after(&plan).remove(DEFAULT_BUCKET).unwrap(), plan.repeated_events)
        };
        let own = BucketSettings { maxmemory: Some(5), ..BucketSettings::default() };
        assert_eq!(planned(&own, Policy::Fill).0, BucketSettings { initial_keyspace_events: events("xE"), ..own });
        let own = BucketSettings { initial_keyspace_events: events("K"), ..BucketSettings::default() };
        assert_eq!(planned(&own, Policy::Keep).0, own);
        assert_eq!(planned(&own, Policy::Overwrite).0, stored);
        assert_eq!(planned(&own, Policy::Fill).0, BucketSettings { maxmemory: Some(9), ..own });
        assert_eq!(planned(&stored, Policy::Fill).1, events("xE"));
    }
}
