//! Gathers the inputs of one scrape.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::id::NodeId;
use kv_core::impairment::Impairment;
use kv_diagnostics::Problem;
use kv_diagnostics::zones::has_zones;
use kv_node::NodeHandle;
use kv_node::clients::access::Caller;
use kv_node::clients::lister::keyspace::{self, Keyspace};
use kv_node::groups::SearchUsage;
use kv_node::stats::Stats;
use kv_wire::group::GroupReport;
use kv_wire::report::{ClusterReport, HintsReport, Inspect, Inspection, StatusReport, ZoneLink};

use super::backups::PlaceMetrics;
use crate::backend::Backend;
use crate::error::{HttpError, HttpResult};
use crate::health::problems::{self, Asked};

/// The node's state at the time of one scrape.
#[derive(Debug)]
pub struct Snapshot {
    pub stats: Arc<Stats>,
    /// How far each node's clock is ahead, in milliseconds.
    pub clocks: Vec<(NodeId, i64)>,
    pub in_flight: u32,
    pub connections_max: u32,
    /// `None` without TLS.
    pub certificate_left_s: Option<i64>,
    pub are_certificates_valid: bool,
    /// The partitions for which this node reaches no majority of the primaries.
    pub without_majority: usize,
    pub backup_age_s: Option<u64>,
    pub backup_places: PlaceMetrics,
    pub impairment: Impairment,
    pub status: StatusReport,
    pub cluster: ClusterReport,
    pub hints: HintsReport,
    pub keyspace: Keyspace,
    pub fill_ratios: BTreeMap<Bytes, f64>,
    pub groups: Vec<GroupReport>,
    pub zones: Vec<ZoneLink>,
    pub cross_slot: BTreeMap<String, u64>,
    pub non_atomic: BTreeMap<Bytes, u64>,
    pub search: SearchUsage,
    pub problems: Vec<Problem>,
}

impl Snapshot {
    /// Fails if the node is not ready or the caller lacks the `watch` permission.
    pub async fn gather(backend: &Backend, caller: &Caller) -> HttpResult<Snapshot> {
        let node = backend.with_node(NodeHandle::clone)?;
        let status = node.show(caller, Inspect::Status).await?;
        let hints = node.show(caller, Inspect::Hints).await?;
        let (facts, keyspace, backup) = tokio::join!(
            problems::gather(&node, caller, Asked::ThisNode),
            node.keyspace(keyspace::RECENT),
            node.gateway.backup_age()
        );
        let facts = facts?;
        let problems = kv_diagnostics::problems(&facts);
        let backup_places = PlaceMetrics::of(&facts);
        let (Inspection::Status(status), Inspection::Hints(hints), Some(cluster)) = (status, hints, facts.cluster)
        else {
            return Err(HttpError::stopping());
        };
        let view = node.ring.load();
        let is_up = |node| cluster.members.iter().any(|member| member.node == node && member.up);
        let zones = match facts.stats.into_iter().find(|stats| stats.node == Some(status.node)) {
            Some(own) if has_zones(&view.ring) => own.zones,
            _ => vec![],
        };
        Ok(Snapshot {
            // Gathering the facts has refreshed them.
            stats: node.stats.clone(),
            clocks: node.env.clocks().ahead_ms(node.config.node.id),
            in_flight: node.admission.taken(),
            connections_max: node.config.node.limits.connections_max,
            certificate_left_s: node.config.node.tls.as_ref().and_then(|tls| tls.left_s()),
            are_certificates_valid: facts.certificates.get(&status.node).is_none_or(|left_s| *left_s >= 0),
            without_majority: view.ring.partitions_without_majority(is_up),
            backup_age_s: backup.map(|backup| backup.age_s),
            backup_places,
            impairment: node.ranking().get(node.start.store).cloned().unwrap_or_default(),
            status,
            cluster,
            hints: *hints,
            keyspace,
            fill_ratios: node.fill_ratios(&facts.groups),
            groups: facts.groups,
            zones,
            cross_slot: node.redis.groups.get().map(|groups| groups.cross_slot_counts()).unwrap_or_default(),
            non_atomic: node.redis.non_atomic.counts(),
            search: node.redis.groups.get().map(|groups| groups.search_usage()).unwrap_or_default(),
            problems,
        })
    }
}
