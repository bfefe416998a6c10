//! What a node reports about the other zones. Like the reports in [`group`](crate::group), this travels as counters.

use std::collections::BTreeMap;

const COUNTER_PREFIX: &str = "zones.";

/// One node's view of another zone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ZoneLink {
    pub zone: String,
    /// `None` while no node of the zone is reachable.
    pub round_trip_us: Option<u64>,
    /// The age of the node's oldest write that the zone has not acknowledged.
    pub lag_ms: u64,
}

impl ZoneLink {
    /// As the node's `StatsReport` carries it: `zones.ZONE.NAME`.
    pub fn into_counters(self) -> impl Iterator<Item = (String, u64)> {
        let ZoneLink { zone, round_trip_us, lag_ms } = self;
        [("round_trip_us", round_trip_us), ("lag_ms", Some(lag_ms))]
            .into_iter()
            .filter_map(move |(name, value)| Some((format!("{COUNTER_PREFIX}{zone}.{name}"), value?)))
    }

    /// The links in a node's counters, ordered by zone.
    pub fn from_counters(counters: &[(String, u64)]) -> Vec<ZoneLink> {
        let mut links = BTreeMap::new();
        for (name, value) in counters {
            let Some((zone, name)) = name.strip_prefix(COUNTER_PREFIX).and_then(|rest| rest.rsplit_once('.')) else {
                continue;
            };
            let link = links.entry(zone).or_insert_with(|| ZoneLink { zone: zone.into(), ..ZoneLink::default() });
            match name {
                "round_trip_us" => link.round_trip_us = Some(*value),
                "lag_ms" => link.lag_ms = *value,
                _ => {}
            }
        }
        links.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_survive_as_counters() {
        let links = [
            ZoneLink { zone: "eu.west".into(), round_trip_us: Some(80_000), lag_ms: 0 },
            ZoneLink { zone: "us".into(), round_trip_us: None, lag_ms: 9000 },
        ];
        let counters = links.clone().into_iter().flat_map(ZoneLink::into_counters).chain([("reads".into(), 1)]);
        assert_eq!(ZoneLink::from_counters(&Vec::from_iter(counters)), links);
    }
}
