//! The reports that travel as the counters of a `StatsReport`.

use std::collections::BTreeMap;

use kv_core::id::NodeId;

use crate::group::GroupReport;
use crate::zones::ZoneLink;

const ZONE_PREFIX: &str = "zones.";
const GROUP_PREFIX: &str = "transactions.";

impl ZoneLink {
    /// As the node's `StatsReport` carries it: `zones.ZONE.NAME`.
    pub fn into_counters(self) -> impl Iterator<Item = (String, u64)> {
        let ZoneLink { zone, round_trip_us, lag_ms } = self;
        [("round_trip_us", round_trip_us), ("lag_ms", Some(lag_ms))]
            .into_iter()
            .filter_map(move |(name, value)| Some((format!("{ZONE_PREFIX}{zone}.{name}"), value?)))
    }

    /// The links in a node's counters, ordered by zone.
    pub fn from_counters(counters: &[(String, u64)]) -> Vec<ZoneLink> {
        let mut links = BTreeMap::new();
        for (name, value) in counters {
            let Some((zone, name)) = name.strip_prefix(ZONE_PREFIX).and_then(|rest| rest.rsplit_once('.')) else {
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

impl GroupReport {
    fn numbers(&mut self) -> [(&'static str, &mut u64); 9] {
        [
            ("term", &mut self.term),
            ("voters", &mut self.voters),
            ("replicas", &mut self.replicas),
            ("lag", &mut self.lag),
            ("keys", &mut self.keys),
            ("expiring", &mut self.expiring),
            ("bytes", &mut self.bytes),
            ("log_bytes", &mut self.log_bytes),
            ("evicted", &mut self.evicted),
        ]
    }

    /// As the leader's `StatsReport` carries it: `transactions.BUCKET.NAME`.
    pub fn into_counters(mut self) -> impl Iterator<Item = (String, u64)> {
        let bucket = std::mem::take(&mut self.bucket);
        self.numbers().map(|(name, number)| (format!("{GROUP_PREFIX}{bucket}.{name}"), *number)).into_iter()
    }

    /// The groups that `node` leads, according to its counters.
    pub fn from_counters(node: NodeId, counters: &[(String, u64)]) -> Vec<GroupReport> {
        let mut reports = BTreeMap::new();
        for (name, value) in counters {
            let Some((bucket, name)) = name.strip_prefix(GROUP_PREFIX).and_then(|rest| rest.rsplit_once('.')) else {
                continue;
            };
            let new = || GroupReport { bucket: bucket.into(), leader: Some(node), ..GroupReport::default() };
            let numbers = reports.entry(bucket).or_insert_with(new).numbers();
            numbers.into_iter().filter(|(known, _)| *known == name).for_each(|(_, number)| *number = *value);
        }
        reports.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn reports_round_trip(name in "[a-c.é]{1,6}", numbers: [u64; 9], round_trip_us: Option<u64>, lag_ms: u64) {
            let mut group = GroupReport { bucket: name.clone(), leader: Some(NodeId(2)), ..GroupReport::default() };
            group.numbers().into_iter().zip(numbers).for_each(|((_, field), number)| *field = number);
            let links = [name, "üs".into()].map(|zone| ZoneLink { zone, round_trip_us, lag_ms });
            let mut counters = vec![("reads".into(), 1)];
            counters.extend(links.clone().into_iter().flat_map(ZoneLink::into_counters));
            counters.extend(group.clone().into_counters());
            prop_assert_eq!(GroupReport::from_counters(NodeId(2), &counters), [group]);
            prop_assert_eq!(ZoneLink::from_counters(&counters), links);
        }
    }
}
