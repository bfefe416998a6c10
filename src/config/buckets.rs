//! The `[buckets.NAME]` tables. Other buckets inherit from `default` what they do not set.

use kv_core::bucket::{BadSettings, BucketMap, BucketSettings, PROPERTIES, PropertyChanges};
use kv_core::database::DatabaseZero;
use kv_core::key::DEFAULT_BUCKET;
use toml::de::DeValue;

use super::cluster::ClusterConfig;
use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::table::Table;

/// `transactional_databases` is the value of that key, if the cluster file has it.
pub(super) fn read(buckets: &mut BucketMap, transactional_databases: Option<bool>, table: &mut Table) {
    let default = default_bucket(&read_changes(DEFAULT_BUCKET, table), transactional_databases);
    for name in table.keys_left() {
        let mut changes = read_changes(&name, table);
        if default.database_zero.database_of(name.as_bytes()).is_some() {
            changes = changes.for_database();
        }
        let transactions = changes.transactions().unwrap_or(default.creates_on_demand(name.as_bytes()));
        buckets.insert(name, changes.apply(default.inherited().with_transactions(transactions), transactions));
    }
    buckets.insert(DEFAULT_BUCKET.into(), default);
}

fn read_changes(name: &str, table: &mut Table) -> PropertyChanges {
    let mut changes = PropertyChanges::default();
    table.section(name, |table| {
        for property in PROPERTIES {
            table.value(property.name, &mut (), property.expected, |value| {
                changes.add(property.name, &text_of(value)?).ok()
            });
        }
    });
    changes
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

fn text_of(value: &DeValue) -> Option<String> {
    match value {
        DeValue::Integer(digits) => Some(u64::from_str_radix(digits.as_str(), digits.radix()).ok()?.to_string()),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        word => word.as_str().map(String::from),
    }
}

pub(super) fn check(buckets: &BucketMap, cluster: &ClusterConfig, source: &Source, problems: &mut Problems) {
    if buckets.contains_key("") {
        problems.push(source.problem("buckets.", Complaint::BucketNameEmpty));
    }
    for (name, bucket) in buckets {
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
