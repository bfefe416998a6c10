//! The `[buckets.NAME]` tables. Other buckets inherit from `default` what they do not set.

use std::collections::BTreeMap;

use kv_core::bucket::{BadSettings, BucketMap, BucketSettings, Property, PropertyChanges};
use kv_core::database::DatabaseZero;
use kv_core::key::DEFAULT_BUCKET;
use toml::{Table, Value};

use super::cluster::ClusterConfig;
use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;

/// The properties of each bucket, as they are written.
pub(super) type BucketTables = BTreeMap<String, Table>;

/// `transactional_databases` is the value of that key, if the cluster file has it.
pub(super) fn resolve(
    tables: &BucketTables,
    transactional_databases: Option<bool>,
    source: &Source,
    problems: &mut Problems,
) -> BucketMap {
    let mut changes_of = |name: &str| {
        let mut changes = PropertyChanges::default();
        for (key, value) in tables.get(name).into_iter().flatten() {
            if let Err(complaint) = add(&mut changes, key, value) {
                problems.push(source.problem(format!("buckets.{name}.{key}"), complaint));
            }
        }
        changes
    };
    let default = default_bucket(&changes_of(DEFAULT_BUCKET), transactional_databases);
    let mut buckets = BucketMap::new();
    for name in tables.keys().filter(|name| *name != DEFAULT_BUCKET) {
        let mut changes = changes_of(name);
        if default.database_zero.database_of(name.as_bytes()).is_some() {
            changes = changes.for_database();
        }
        let transactions = changes.transactions().unwrap_or(default.creates_on_demand(name.as_bytes()));
        buckets.insert(name.clone(), changes.apply(default.inherited().with_transactions(transactions), transactions));
    }
    buckets.insert(DEFAULT_BUCKET.into(), default);
    buckets
}

fn add(changes: &mut PropertyChanges, key: &str, value: &Value) -> Result<(), Complaint> {
    let property = Property::named(key).map_err(|unknown| Complaint::Invalid(unknown.to_string()))?;
    let invalid = || Complaint::unexpected(value, property.expected);
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Integer(0..) | Value::Boolean(_) => value.to_string(),
        _ => return Err(invalid()),
    };
    changes.add(key, &text).map_err(|_| invalid())
}

/// The bucket `default`, which also has the properties of all Redis databases.
fn default_bucket(changes: &PropertyChanges, transactional_databases: Option<bool>) -> BucketSettings {
    let changes = changes.for_database();
    let mut initial = BucketSettings::of_new_cluster();
    // A configuration that gives `default` a kind was written for the clients of database 0 too.
    if changes.transactions().or(transactional_databases).is_some() {
        initial.database_zero = DatabaseZero::Default;
    }
    if !transactional_databases.unwrap_or(!changes.values().excludes_transactions()) {
        initial.databases_on_demand = 0;
    }
    initial.resp_strict = transactional_databases != Some(false);
    changes.apply(initial, changes.transactions().or(transactional_databases).unwrap_or(false))
}

pub(super) fn check(cluster: &ClusterConfig, source: &Source, problems: &mut Problems) {
    if cluster.buckets.contains_key("") {
        problems.push(source.problem("buckets.", Complaint::BucketNameEmpty));
    }
    for (name, bucket) in &cluster.buckets {
        let is_unknown = |zone: &&String| bucket.transactions && cluster.nodes.iter().all(|node| node.zone != **zone);
        let unknown_zone = bucket.leader_zone.iter().filter(is_unknown).map(|zone| {
            ("leader_zone", Complaint::unexpected(format!("{zone:?}"), "the zone of one of the nodes, or \"none\""))
        });
        let others = bucket.problems(cluster.replication).into_iter().map(|problem| explain(problem, bucket));
        for (key, complaint) in others.chain(unknown_zone) {
            problems.push(source.problem(format!("buckets.{name}.{key}"), complaint));
        }
    }
}

/// The key to change, and why.
fn explain(problem: BadSettings, bucket: &BucketSettings) -> (&'static str, Complaint) {
    match problem {
        BadSettings::TooManyReplicas { n, replication } => {
            ("n", Complaint::ReplicasAboveReplication { n, replication })
        }
        BadSettings::Quorum { name, size, n } => (name, Complaint::QuorumOutOfRange { size: size.to_string(), n }),
        BadSettings::Primaries { name, size, of, answers } => {
            (name, Complaint::PrimariesAboveQuorum { size: size.to_string(), of, answers })
        }
        BadSettings::NeedsTransactions { property, .. } | BadSettings::ExcludesTransactions { property } => {
            let expected = format!("{:?}, unless transactions is {}", property.default_value(), !bucket.transactions);
            (property.name, Complaint::unexpected(format!("{:?}", property.get(bucket)), &expected))
        }
    }
}
