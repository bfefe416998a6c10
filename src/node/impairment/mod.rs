//! Runs the node's [detector](kv_core::impairment) of slow nodes and bad links, and publishes its ranking.

mod monitor;
mod pauses;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use kv_core::id::StoreId;
use kv_core::impairment::{HealthReport, ImpairedNodes, Ranking};

pub(crate) use self::monitor::Monitor;
pub(crate) use self::pauses::measure_pauses;
use crate::NodeHandle;

#[derive(Default)]
pub(crate) struct SharedImpairments {
    /// Each peer's latest report, until the monitor takes it.
    pub inbox: Mutex<BTreeMap<StoreId, HealthReport>>,
    ranking: ArcSwap<Ranking>,
}

impl SharedImpairments {
    pub fn is_avoided(&self, store: StoreId) -> bool {
        self.ranking.load().fitness(store).is_avoided()
    }
}

impl NodeHandle {
    /// It includes this node's impairment even before the node has announced that.
    #[doc(hidden)]
    pub fn ranking(&self) -> Arc<Ranking> {
        self.inner.impairments.ranking.load_full()
    }

    #[doc(hidden)]
    pub fn impaired_nodes(&self) -> ImpairedNodes {
        let ranking = self.ranking();
        let view = self.ring.load();
        view.ring
            .members()
            .iter()
            .filter_map(|member| Some((member.node, ranking.get(member.store)?.clone())))
            .collect()
    }
}
