//! Keeps the nodes that publish informed of this node's subscriptions.
//!
//! Each such *follower* has a [copy](super::peer_filters) of this node's filter, under a lease that its pings renew. A
//! subscription is confirmed once every follower has acknowledged it or lost its lease. A node without a lease sends
//! all its messages, so a confirmed subscription misses none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::sync::lock;
use kv_core::topic_filter::{FilterUpdate, Slot, channel_slot};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::broker::SWITCH_CHANNEL;
use super::peer_filters::LEASE_MAX;
use super::publisher::peers;
use crate::NodeHandle;
use crate::runtime::env::{Moment, now};

/// Counts the slots that have been added to the filter.
pub type FilterVersion = u64;

/// From this version on, the filter is never empty. See [`OwnFilter::keep_nonempty`].
const NONEMPTY_VERSION: FilterVersion = 1;
/// How often a waiting subscription looks for leases that have lapsed.
const LAPSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct OwnFilter {
    state: Mutex<State>,
    acknowledged: Notify,
}

#[derive(Default)]
struct State {
    /// Each slot's number of topics, and the version that added it.
    slots: BTreeMap<Slot, (usize, FilterVersion)>,
    version: FilterVersion,
    followers: BTreeMap<StoreId, Follower>,
    /// The peers that have pinged this start of the node, and so have dropped the filter of an earlier one.
    connected: BTreeSet<StoreId>,
    links: u64,
}

/// An incoming link. A later one has a higher number.
#[derive(Clone, Copy)]
pub struct LinkId {
    pub from: StoreId,
    number: u64,
}

struct Follower {
    link: u64,
    lease: Duration,
    renewed: Moment,
    sent: FilterVersion,
    acknowledged: FilterVersion,
    /// The slots that have changed since the last update.
    changed: BTreeSet<Slot>,
    respond: Option<Box<dyn FnOnce(FilterUpdate) + Send>>,
}

/// Allows for clocks that run at different rates.
fn with_margin(lease: Duration) -> Duration {
    lease + lease / 16
}

impl Follower {
    fn has_lease(&self, now: Moment) -> bool {
        now < self.renewed + with_margin(self.lease)
    }

    fn send_changes(&mut self, slots: &BTreeMap<Slot, (usize, FilterVersion)>, version: FilterVersion) {
        if let Some(respond) = self.respond.take_if(|_| !self.changed.is_empty()) {
            let (added, removed) = std::mem::take(&mut self.changed).into_iter().partition(|it| slots.contains_key(it));
            self.sent = version;
            respond(FilterUpdate { is_whole: false, added, removed });
        }
    }
}

impl State {
    fn add(&mut self, slot: Slot) -> FilterVersion {
        if let Some((topics, version)) = self.slots.get_mut(&slot) {
            *topics += 1;
            return *version;
        }
        self.version += 1;
        self.slots.insert(slot, (1, self.version));
        self.on_change(slot);
        self.version
    }

    fn on_change(&mut self, slot: Slot) {
        let now = now();
        self.followers.retain(|_, follower| follower.has_lease(now));
        for follower in self.followers.values_mut() {
            follower.changed.insert(slot);
            follower.send_changes(&self.slots, self.version);
        }
    }

    /// A lease that has lapsed is never renewed.
    fn follower(&mut self, store: StoreId) -> Option<&mut Follower> {
        self.followers.get_mut(&store).filter(|follower| follower.has_lease(now()))
    }
}

impl OwnFilter {
    /// Adds a topic, and returns the version that includes it.
    pub(super) fn add(&self, slot: Slot) -> FilterVersion {
        lock(&self.state).add(slot)
    }

    /// Adds a slot for good, unless the filter has had one. It belongs to a channel that all nodes receive anyway.
    pub(super) fn keep_nonempty(&self) {
        let mut state = lock(&self.state);
        if state.version < NONEMPTY_VERSION {
            state.add(channel_slot(&SWITCH_CHANNEL));
        }
    }

    pub(super) fn remove(&self, slot: Slot) {
        let state = &mut *lock(&self.state);
        if let Some((topics @ 2.., _)) = state.slots.get_mut(&slot) {
            *topics -= 1;
        } else {
            state.slots.remove(&slot);
            state.on_change(slot);
        }
    }

    pub(crate) fn on_link(&self, from: StoreId) -> LinkId {
        let mut state = lock(&self.state);
        state.links += 1;
        LinkId { from, number: state.links }
    }

    /// Call before answering the ping.
    pub(crate) fn on_ping(&self, link: LinkId) {
        let mut state = lock(&self.state);
        state.connected.insert(link.from);
        if let Some(follower) = state.follower(link.from).filter(|follower| follower.link == link.number) {
            follower.renewed = now();
        }
    }

    /// Serves `PeerRequest::FollowFilter`.
    pub(crate) fn follow(
        &self,
        link: LinkId,
        is_first: bool,
        lease: Duration,
        respond: impl FnOnce(FilterUpdate) + Send + 'static,
    ) {
        let State { slots, version, followers, .. } = &mut *lock(&self.state);
        match followers.get_mut(&link.from).filter(|follower| follower.has_lease(now())) {
            Some(follower) if follower.link > link.number => {}
            _ if lease.is_zero() => drop(followers.remove(&link.from)),
            Some(follower) if follower.link == link.number && !is_first => {
                follower.acknowledged = follower.sent;
                follower.respond = Some(Box::new(respond));
                follower.send_changes(slots, *version);
            }
            _ => {
                let (sent, changed, renewed) = (*version, BTreeSet::new(), now());
                let follower =
                    Follower { link: link.number, lease, renewed, sent, acknowledged: sent, changed, respond: None };
                followers.insert(link.from, follower);
                respond(FilterUpdate { is_whole: true, added: slots.keys().copied().collect(), removed: vec![] });
            }
        }
        self.acknowledged.notify_waiters();
    }

    /// The newest version for whose topics this peer skips no message.
    pub(super) fn version_at(&self, peer: StoreId) -> FilterVersion {
        lock(&self.state).follower(peer).map_or(FilterVersion::MAX, |follower| follower.acknowledged)
    }
}

impl NodeHandle {
    /// The newest version for whose topics no node skips a message.
    fn confirmed_filter_version(&self) -> FilterVersion {
        let (state, now) = (lock(&self.redis.broker.filter.state), now());
        let may_have_old_leases = self.start.number > 1 && self.env.uptime() < with_margin(LEASE_MAX);
        if may_have_old_leases && !peers(self).iter().all(|peer| state.connected.contains(peer)) {
            return 0;
        }
        let followers = state.followers.values().filter(|follower| follower.has_lease(now));
        followers.map(|follower| follower.acknowledged).min().unwrap_or(FilterVersion::MAX)
    }

    /// The newest version for whose topics no node skips a message of a transactional bucket. Those go to every node
    /// with a nonempty filter, so a subscription gets them even while a failed node delays its confirmation. Clients
    /// such as Celery do not wait for that.
    pub(super) fn transactional_filter_version(&self) -> FilterVersion {
        if self.confirmed_filter_version() >= NONEMPTY_VERSION { FilterVersion::MAX } else { 0 }
    }

    /// Resolves when the subscriptions up to this version may be confirmed.
    pub async fn await_subscriptions(&self, version: FilterVersion) {
        loop {
            let acknowledged = self.redis.broker.filter.acknowledged.notified();
            if self.confirmed_filter_version() >= version || mutant!(ConfirmSubscriptionEarly) {
                return;
            }
            let _ = timeout(LAPSE_CHECK_INTERVAL, acknowledged).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_follower_holds_back_new_topics_until_it_acknowledges_them_or_its_lease_lapses() {
        let (filter, peer, (sender, updates)) = (OwnFilter::default(), StoreId(1), channel());
        let [old_link, link] = [(); 2].map(|()| filter.on_link(peer));
        let follow = |link, is_first| {
            let sender = sender.clone();
            filter.follow(link, is_first, LEASE_MAX, move |update| sender.send(update).unwrap());
            updates.try_recv().ok().map(|update| (update.is_whole, update.added, update.removed))
        };
        assert_eq!([filter.add(7), filter.add(7)], [1, 1]);
        assert_eq!(follow(link, true), Some((true, vec![7], vec![])));
        filter.remove(7);
        assert_eq!((filter.add(8), follow(old_link, true)), (2, None));
        assert_eq!((follow(link, false), filter.version_at(peer)), (Some((false, vec![8], vec![])), 1));
        filter.remove(7);
        assert_eq!((follow(link, false), filter.version_at(peer)), (Some((false, vec![], vec![7])), 2));
        for (pinged, version) in [(link, 2), (old_link, 2), (link, FilterVersion::MAX)] {
            tokio::time::advance(LEASE_MAX).await;
            filter.on_ping(pinged);
            assert_eq!(filter.version_at(peer), version);
        }
        assert_eq!(follow(link, false), Some((true, vec![8], vec![])));
    }
}
