//! The round trip and the replication lag to other zones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use kv_core::hint::Backlogs;
use kv_core::id::StoreId;
use kv_core::ring::Ring;
use kv_core::sync::lock;
use kv_wire::report::ZoneLink;

#[derive(Debug, Default)]
pub struct ZoneGauges(Mutex<BTreeMap<StoreId, Peer>>);

#[derive(Debug, Default)]
struct Peer {
    round_trip: Option<Duration>,
    oldest_writes: Vec<Weak<AtomicU64>>,
}

impl ZoneGauges {
    /// `None` if the link is down.
    pub fn set_round_trip(&self, peer: StoreId, round_trip: Option<Duration>) {
        lock(&self.0).entry(peer).or_default().round_trip = round_trip;
    }

    /// A gauge for the time of the oldest write that `peer` has not acknowledged, in Unix milliseconds or zero.
    pub fn track(&self, peer: StoreId) -> Arc<AtomicU64> {
        let (gauge, mut peers) = (Arc::default(), lock(&self.0));
        let gauges = &mut peers.entry(peer).or_default().oldest_writes;
        gauges.retain(|gauge| gauge.strong_count() > 0);
        gauges.push(Arc::downgrade(&gauge));
        gauge
    }

    /// For each other zone: its nearest node's round trip, and the lag of the node that is furthest behind.
    pub fn links(&self, ring: &Ring, own: StoreId, hints: &Backlogs, now_ms: u64) -> Vec<ZoneLink> {
        let (mut peers, mut links) = (lock(&self.0), BTreeMap::new());
        peers.retain(|store, _| ring.member(*store).is_some());
        let hinted = BTreeMap::from_iter(hints.targets().map(|(target, backlog)| (target, backlog.since_ms())));
        for member in ring.members().iter().filter(|m| ring.member(own).is_some_and(|own| own.zone != m.zone)) {
            let new = || ZoneLink { zone: member.zone.clone(), ..ZoneLink::default() };
            let (link, peer) = (links.entry(&member.zone).or_insert_with(new), peers.entry(member.store).or_default());
            let round_trip_us = peer.round_trip.map(|round_trip| round_trip.as_micros() as u64);
            link.round_trip_us = link.round_trip_us.into_iter().chain(round_trip_us).min();
            let sent = peer.oldest_writes.iter().filter_map(Weak::upgrade).map(|at| at.load(Ordering::Relaxed));
            let oldest_ms = sent.chain(hinted.get(&member.store).copied()).filter(|at| *at > 0).min();
            link.lag_ms = link.lag_ms.max(oldest_ms.map_or(0, |at| now_ms.saturating_sub(at).max(1)));
        }
        links.into_values().collect()
    }
}
