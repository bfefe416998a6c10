//! Compares a node's configuration with the registry.

use kv_config::{ClusterConfig, CoordinationConfig};
use kv_core::bucket::Buckets;

use super::records::RingMember;
use super::view::View;

/// Returns one log message per difference. The registry takes precedence; the configuration only seeds the bootstrap.
pub fn differences(view: &View, config: &ClusterConfig) -> Vec<String> {
    let mut messages = vec![];
    let cluster = &view.cluster;
    compare(&mut messages, "name", &config.name, &cluster.name);
    compare(&mut messages, "partitions", config.partitions, cluster.partitions);
    compare(&mut messages, "replication", config.replication, cluster.replication);
    let written = CoordinationConfig::written;
    let (ours, theirs) = (config.coordination.auto_remove_after_ms, cluster.auto_remove_after_ms);
    compare(&mut messages, "auto_remove_after", written(ours), written(theirs));
    for entry in &config.nodes {
        let id = entry.id;
        let Some(member) = view.present(id) else {
            messages
                .push(format!("the configuration lists node {id} at {}, which is not in the cluster", entry.address));
            continue;
        };
        compare(&mut messages, &format!("address of node {id}"), &entry.address, &member.address);
        compare(&mut messages, &format!("zone of node {id}"), &entry.zone, &member.zone);
        compare(&mut messages, &format!("weight of node {id}"), entry.weight, member.weight);
    }
    let unlisted = |member: &&RingMember| member.is_present() && config.node(member.node).is_none();
    for RingMember { node, address, .. } in view.ring.members.iter().filter(unlisted) {
        messages.push(format!("the cluster has node {node} at {address}, which the configuration does not list"));
    }
    let kept = Buckets::resolve(view.buckets.clone());
    // Buckets that the configuration does not mention are not compared.
    for (name, ours) in &config.buckets {
        let theirs = kept.configured().get(name).unwrap_or(kept.settings(name.as_bytes()));
        for (property, configured, kept) in ours.differences(theirs) {
            let is_left_open = property.is_set_at_run_time && !property.is_set(ours);
            // A node stores `resp_strict` instead.
            if is_left_open || property.name == "resp_strict" || property.is_for_databases {
                continue;
            }
            compare(&mut messages, &format!("{} of bucket '{name}'", property.name), configured, kept);
        }
    }
    messages
}

fn compare<T: PartialEq + std::fmt::Display>(messages: &mut Vec<String>, what: &str, configured: T, kept: T) {
    if configured != kept {
        messages.push(format!("the configuration sets {what} to {configured}, but the cluster has {kept}"));
    }
}
