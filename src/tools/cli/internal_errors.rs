//! The bugs that nodes have met, in `kv-cli status`.

use kv_core::id::NodeId;
use kv_diagnostics::internal_errors::{advise_on_panics, advise_on_paused_index};
use kv_wire::index::PausedIndex;
use kv_wire::report::{PANICS_COUNTER, StatsReport};
use serde::Serialize;

use crate::output::Output;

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

pub fn print(nodes: &[InternalErrors], output: &mut Output) {
    for InternalErrors { node, contained_panics, paused_indexes } in nodes {
        let of_panics = (*contained_panics > 0).then(|| advise_on_panics(*node, *contained_panics));
        let of_indexes = paused_indexes.iter().map(|index| advise_on_paused_index(*node, index));
        for advice in of_panics.into_iter().chain(of_indexes) {
            output.advice(&advice);
        }
    }
}
