//! The bugs that nodes have met, in `kv-cli status --json`.

use kv_core::id::NodeId;
use kv_wire::index::PausedIndex;
use kv_wire::report::{PANICS_COUNTER, StatsReport};
use serde::Serialize;

#[derive(Serialize)]
pub struct InternalErrors {
    node: NodeId,
    contained_panics: u64,
    paused_indexes: Vec<PausedIndex>,
}

/// Of the nodes that have any.
pub fn find(stats: &[StatsReport]) -> Vec<InternalErrors> {
    let of_node = |report: &StatsReport| {
        let contained_panics = report.value(PANICS_COUNTER).unwrap_or(0);
        Some(InternalErrors { node: report.node?, contained_panics, paused_indexes: report.paused_indexes.clone() })
    };
    let all = stats.iter().filter_map(of_node);
    all.filter(|errors| errors.contained_panics > 0 || !errors.paused_indexes.is_empty()).collect()
}
