//! The `[buckets.NAME]` tables. Other buckets inherit the properties of `default` that they do not set, except
//! for `transactions`, `leader_zone`, `max_bytes` and `eviction`.

use std::collections::BTreeMap;

use kv_core::bucket::{BlindWrite, Bucket, CollectionMode, Conflict, OnSiblings, QuorumSize};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::policy::{BucketPolicy, Locality, Policies};
use toml::de::DeValue;

use super::cluster::NodeEntry;
use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::table::Table;

/// Returns the policy of each bucket.
pub(super) fn read(buckets: &mut BTreeMap<String, Bucket>, nodes: &[NodeEntry], table: &mut Table) -> Policies {
    let (mut inherited, mut policies) = ((Bucket::default(), Locality::default()), Policies::new());
    let others = table.keys_left().into_iter().filter(|name| name != DEFAULT_BUCKET);
    for name in [DEFAULT_BUCKET.to_owned()].into_iter().chain(others) {
        let (mut bucket, mut policy) = (inherited.0.clone(), BucketPolicy::of(inherited.1).clone());
        table.section(&name, |table| {
            read_bucket(&mut bucket, table);
            read_policy(&mut policy, bucket.is_transactional(), nodes, table);
        });
        if name == DEFAULT_BUCKET {
            inherited = (bucket.with_transactions(false), policy.locality);
        }
        policies.insert(name.clone(), policy);
        buckets.insert(name, bucket);
    }
    policies
}

fn read_policy(policy: &mut BucketPolicy, is_transactional: bool, nodes: &[NodeEntry], table: &mut Table) {
    *policy = policy.fitted(is_transactional);
    for &key in BucketPolicy::PROPERTIES {
        let expected = match (key, is_transactional) {
            ("locality", true) => "\"cluster\", unless transactions is false",
            ("leader_zone" | "eviction", false) => "\"none\", unless transactions is true",
            ("leader_zone", true) => "the zone of one of the nodes, or \"none\"",
            _ => BucketPolicy::expected(key),
        };
        let mut new = policy.clone();
        table.value(key, policy, expected, |value| {
            let text = match value {
                DeValue::Integer(digits) => u64::from_str_radix(digits.as_str(), digits.radix()).ok()?.to_string(),
                word => word.as_str()?.into(),
            };
            new.set(key, &text).ok()?;
            let has_zone = new.leader_zone.iter().all(|zone| nodes.iter().any(|node| node.zone == *zone));
            (has_zone && new == new.fitted(is_transactional)).then_some(new)
        });
    }
}

fn read_bucket(bucket: &mut Bucket, table: &mut Table) {
    let mut n = bucket.n.unwrap_or_default();
    table.number("n", &mut n, 1..=255, "a number of replicas");
    bucket.n = (n > 0).then_some(n);
    read_size(table, "r", &mut bucket.r);
    read_size(table, "w", &mut bucket.w);
    read_size(table, "pr", &mut bucket.pr);
    read_size(table, "pw", &mut bucket.pw);
    table.flag("sloppy", &mut bucket.sloppy);
    table.flag("notfound_ok", &mut bucket.notfound_ok);
    table.flag("basic_quorum", &mut bucket.basic_quorum);
    table.word("conflict", &mut bucket.conflict, &[("siblings", Conflict::Siblings), ("lww", Conflict::Lww)]);
    let blind = &[("supersede", BlindWrite::Supersede), ("sibling", BlindWrite::Sibling)];
    table.word("blind_write", &mut bucket.blind_write, blind);
    let on_siblings = &[("error", OnSiblings::Error), ("newest", OnSiblings::Newest)];
    table.word("resp_siblings", &mut bucket.resp_siblings, on_siblings);
    let modes = &[("atomic", CollectionMode::Atomic), ("merge", CollectionMode::Merge)];
    table.word("collections", &mut bucket.collections, modes);
    let (mut is_transactional, merges) = (false, bucket.collections == CollectionMode::Merge);
    let expected = if merges { "false, unless collections is \"atomic\"" } else { "true or false" };
    table.value("transactions", &mut is_transactional, expected, |value| value.as_bool().filter(|on| !(*on && merges)));
    if is_transactional {
        *bucket = bucket.with_transactions(true);
    }
}

fn read_size(table: &mut Table, key: &str, into: &mut QuorumSize) {
    table.value(key, into, "a number from 0 to 255, or \"one\", \"quorum\" or \"all\"", |value| match value {
        DeValue::Integer(digits) => u8::from_str_radix(digits.as_str(), digits.radix()).ok().map(QuorumSize::Count),
        word => word.as_str()?.parse().ok(),
    });
}

/// Checks that each bucket's quorums can be met.
pub(super) fn check(buckets: &BTreeMap<String, Bucket>, replication: u8, source: &Source, problems: &mut Problems) {
    if buckets.contains_key("") {
        problems.push(source.problem("buckets.", Complaint::BucketNameEmpty));
    }
    for (name, bucket) in buckets {
        let mut refuse =
            |key: &str, complaint| problems.push(source.problem(format!("buckets.{name}.{key}"), complaint));
        let bucket = bucket.with_transactions(false);
        let n = bucket.n.unwrap_or(replication);
        if n > replication {
            refuse("n", Complaint::ReplicasAboveReplication { n, replication });
            continue;
        }
        for (key, size, owners_key, owners) in [("r", bucket.r, "pr", bucket.pr), ("w", bucket.w, "pw", bucket.pw)] {
            let answers = size.of(n);
            if !(1..=n).contains(&answers) {
                refuse(key, Complaint::QuorumOutOfRange { size: size.to_string(), n });
            } else if owners.of(n) > answers {
                let of = key;
                refuse(owners_key, Complaint::PrimariesAboveQuorum { size: owners.to_string(), of, answers });
            }
        }
    }
}
