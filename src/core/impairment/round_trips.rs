//! Compares each link of a node with its own past, so that distance is not slowness, and with the node's other links,
//! so that neither is a delay in the node itself or in the whole network.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::StoreId;
use crate::sort::ColdSort;

const EXCESS_MIN: Duration = Duration::from_millis(15);
/// A baseline rises by one part in this many of the excess in each round, so a longer route is accepted within days.
const BASELINE_ROUNDS: u32 = 86_400;

/// The lowest round trip to each peer.
#[derive(Default)]
pub(super) struct Baselines(BTreeMap<StoreId, Duration>);

impl Baselines {
    /// Takes the round trips of one round, and returns the peers that are late or unreachable.
    pub fn find_late(
        &mut self,
        round_trips: &BTreeMap<StoreId, Option<Duration>>,
    ) -> BTreeMap<StoreId, Option<Duration>> {
        self.0.retain(|store, _| round_trips.contains_key(store));
        let mut late = BTreeMap::new();
        let mut excesses = vec![];
        for (&store, &round_trip) in round_trips {
            let Some(round_trip) = round_trip else {
                late.insert(store, None);
                continue;
            };
            let baseline = self.0.entry(store).or_insert(round_trip);
            let excess = round_trip.saturating_sub(*baseline);
            *baseline = round_trip.min(*baseline + excess / BASELINE_ROUNDS);
            excesses.push((excess, store));
        }
        excesses.cold_sort();
        let Some(&(median, _)) = excesses.get(excesses.len().saturating_sub(1) / 2) else { return late };
        for (excess, store) in excesses {
            let added = excess.saturating_sub(median);
            if added > EXCESS_MIN.max(median).max(self.0[&store] / 2) {
                late.insert(store, Some(added));
            }
        }
        late
    }
}
