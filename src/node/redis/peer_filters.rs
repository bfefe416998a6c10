//! This node's copies of its [peers' filters](super::own_filter), which it follows once it has published a message.
//!
//! A copy is valid for the time of a lease from the sending of the last answered ping. The peer counts from that ping's
//! arrival, so the lease lapses here first. After a lapse or a new link, the copy is dropped and fetched again.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::topic_filter::{FilterUpdate, TopicFilter};
use kv_wire::peer::{PeerMessage, PeerRequest, PeerResponse};
use tokio::sync::watch;
use tokio::time::timeout;

use super::publisher::is_peer;
use crate::NodeHandle;
use crate::actors::connection_pool::idle_period;
use crate::peers::stores::millis;
use crate::runtime::env::BootTime;

pub(super) const LEASE_MAX: Duration = Duration::from_secs(3);
/// The part of a lease that allows for a ping's round trip.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(750);
/// A filter that has not changed for this long is fetched again.
const POLL_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct PeerFilters(RwLock<Copies>);

#[derive(Default)]
pub(super) struct Copies {
    peers: BTreeMap<StoreId, Peer>,
    is_stopped: bool,
}

#[derive(Default)]
struct Peer {
    filter: Option<TopicFilter>,
    /// When the last answered ping was sent.
    pinged: Option<BootTime>,
    lease: Duration,
    /// The task that follows the filter holds the receiver.
    dropped: watch::Sender<()>,
}

impl Peer {
    fn has_lease(&self, now: BootTime) -> bool {
        self.pinged.is_some_and(|pinged| now < pinged + self.lease || mutant!(UseLapsedFilter))
    }

    fn drop_filter(&mut self) {
        self.filter = None;
        self.dropped.send_replace(());
    }
}

impl Copies {
    /// `None` if the peer needs every message.
    pub fn of(&self, store: StoreId, now: BootTime) -> Option<&TopicFilter> {
        self.peers.get(&store).filter(|peer| peer.has_lease(now))?.filter.as_ref()
    }
}

impl PeerFilters {
    /// Call before the first ping of any new link, because the peer may have restarted.
    pub(crate) fn drop_filter(&self, store: StoreId) {
        self.write().peers.get_mut(&store).into_iter().for_each(Peer::drop_filter);
    }

    /// The first arbiter's link has received the answer to a ping.
    pub(crate) fn on_pong(&self, store: StoreId, round_trip: Duration, now: BootTime) {
        let mut copies = self.write();
        let peer = copies.peers.entry(store).or_default();
        if !peer.has_lease(now) {
            peer.drop_filter();
        }
        peer.pinged = Some(BootTime::after_boot(Duration::from_nanos(now.nanos()).saturating_sub(round_trip)));
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Copies> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Copies> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if the copy has been dropped since the request.
    fn apply(&self, store: StoreId, update: &FilterUpdate, dropped: &watch::Receiver<()>) -> Option<()> {
        let mut copies = self.write();
        let peer = copies.peers.get_mut(&store).filter(|_| matches!(dropped.has_changed(), Ok(false)))?;
        peer.filter.get_or_insert_default().apply(update);
        Some(())
    }
}

impl NodeHandle {
    /// Follows the filters of these peers, and no longer those of former members.
    pub(super) fn follow_filters(&self, stores: &[StoreId]) {
        let Copies { peers, is_stopped } = &mut *self.redis.peer_filters.write();
        peers.retain(|store, _| is_peer(self, *store));
        for &store in stores.iter().filter(|_| !*is_stopped) {
            let dropped = &peers.entry(store).or_default().dropped;
            if dropped.is_closed() {
                let (node, dropped) = (self.clone(), dropped.subscribe());
                self.env.spawn(0, move || node.follow_filter(store, dropped));
            }
        }
    }

    /// Ends the leases, so that no subscription waits for them to lapse.
    pub(crate) fn release_filters(&self) {
        let stopped = Copies { is_stopped: true, ..Copies::default() };
        let Copies { peers, .. } = std::mem::replace(&mut *self.redis.peer_filters.write(), stopped);
        for (store, _) in peers.into_iter().filter(|(_, peer)| !peer.dropped.is_closed()) {
            let request = PeerRequest::FollowFilter { is_first: true, lease_ms: 0 };
            self.peer_caller(0).tell(store, PeerMessage { id: 0, request });
        }
    }

    async fn follow_filter(self, store: StoreId, mut dropped: watch::Receiver<()>) {
        while dropped.has_changed().is_ok() {
            self.apply_updates(store, &mut dropped).await;
            self.redis.peer_filters.drop_filter(store);
            let _ = timeout(RETRY_DELAY, dropped.wait_for(|()| false)).await;
        }
    }

    /// Returns when the copy has been dropped or a request has failed.
    async fn apply_updates(&self, store: StoreId, dropped: &mut watch::Receiver<()>) -> Option<()> {
        let period = idle_period(&self.config.node.timing, self.ring.load().ring.members().len(), 0);
        let (lease, mut is_first) = (LEASE_MAX.min(period + ROUND_TRIP_MAX), true);
        self.redis.peer_filters.write().peers.get_mut(&store)?.lease = lease;
        dropped.mark_unchanged();
        loop {
            let request =
                PeerRequest::FollowFilter { is_first: std::mem::take(&mut is_first), lease_ms: millis(lease) };
            let response = tokio::select! {
                biased;
                _ = dropped.changed() => return None,
                mut responses = self.request_peers(0, Some(vec![store]), request, POLL_TIMEOUT) => responses.pop()?,
            };
            let PeerResponse::Filter(update) = response else { return None };
            self.redis.peer_filters.apply(store, &update, dropped)?;
        }
    }
}
