//! The round trip and replication lag between zones, for `kv-cli status`, the metrics and the web console.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::ring::Ring;
use kv_wire::report::{StatsReport, ZoneLink};
use serde::Serialize;

/// The zone of a node whose configuration names none.
const UNNAMED: &str = "default";

/// What the nodes of one zone report about another zone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ZonePair {
    pub from: String,
    pub to: String,
    /// The longest among the nodes that reach the zone; `None` if none does.
    pub round_trip_us: Option<u64>,
    /// The age of the oldest write that the zone has not acknowledged.
    pub lag_ms: u64,
}

/// Whether the ring has several named zones. Otherwise nothing about zones is shown.
pub fn has_zones(ring: &Ring) -> bool {
    BTreeSet::from_iter(ring.members().iter().map(|member| &*member.zone).filter(|zone| *zone != UNNAMED)).len() > 1
}

/// Ordered by `from` and `to`. A zone without a report occurs only as `to`.
pub fn pairs(ring: &Ring, reports: &[StatsReport]) -> Vec<ZonePair> {
    combine(reports.iter().filter_map(|report| {
        let member = ring.members().iter().find(|member| Some(member.node) == report.node)?;
        Some((&*member.zone, report.zones.clone()))
    }))
}

fn combine<'a>(nodes: impl IntoIterator<Item = (&'a str, Vec<ZoneLink>)>) -> Vec<ZonePair> {
    let mut worst = BTreeMap::new();
    for (from, links) in nodes {
        for link in links {
            let (round_trip_us, lag_ms) = worst.entry((from.to_string(), link.zone)).or_insert((None, 0));
            (*round_trip_us, *lag_ms) = (link.round_trip_us.max(*round_trip_us), link.lag_ms.max(*lag_ms));
        }
    }
    worst
        .into_iter()
        .map(|((from, to), (round_trip_us, lag_ms))| ZonePair { from, to, round_trip_us, lag_ms })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_has_the_worst_figures_of_its_nodes() {
        let links = |zone: &str, round_trip_us, lag_ms| vec![ZoneLink { zone: zone.into(), round_trip_us, lag_ms }];
        let pairs = combine([
            ("us", links("eu", None, 7000)),
            ("eu", links("us", Some(82_000), 40)),
            ("eu", links("us", None, 900)),
            ("eu", links("us", Some(80_000), 0)),
        ]);
        let shown = Vec::from_iter(pairs.iter().map(|pair| (&*pair.from, &*pair.to, pair.round_trip_us, pair.lag_ms)));
        assert_eq!(shown, [("eu", "us", Some(82_000), 900), ("us", "eu", None, 7000)]);
    }
}
