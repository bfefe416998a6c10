//! The state of one target's hint delivery, and the rules that choose a hint's recipients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::{Epoch, StoreId};
use kv_core::key::Key;
use kv_core::version::Clock;

use crate::cluster::view::RingView;
use crate::repair::transfer::Presence;
use crate::runtime::env::Moment;

/// New hints for an unreachable target cause a rescan of all its hints no sooner than this.
const RESCAN_DELAY_MIN: Duration = Duration::from_secs(10);
/// The rescan delay is also at least this multiple of the last scan's duration.
const RESCAN_DELAY_FACTOR: u32 = 20;

/// The hints in flight to another zone, beyond which no further page is read.
const WINDOW_HINTS: usize = 2048;
const WINDOW_BYTES: u64 = 1 << 20;

/// One pass over a target's hints, a page at a time.
pub(super) struct Delivery {
    /// The ring epoch at the start of the pass.
    epoch: Epoch,
    /// The index of the replica being scanned.
    pub arbiter: usize,
    /// The scan position within that replica.
    pub after: Option<Bytes>,
    /// Hints that some recipient has not acknowledged yet, by request ID.
    pub waiting: BTreeMap<u64, SentHint>,
    /// When the pass is abandoned unless it makes progress.
    pub deadline: Moment,
    pub begun: Moment,
    /// Bytes acknowledged during this pass.
    pub bytes: u64,
    /// Whether a hint needs another pass because a recipient was unreachable or rejected it.
    pub leaves_some: bool,
    /// Hints that are only waiting for their unreachable target.
    pub kept: u64,
    /// Whether the next page is being read, or waits for the rate limit.
    pub is_scanning: bool,
}

/// A full pass over a target's hints that left none to redirect.
pub(super) struct CompletedScan {
    /// The oldest ring epoch that the pass used.
    epoch: Epoch,
    /// Hints that were only waiting for their target.
    kept: u64,
    again: Moment,
}

pub(super) struct SentHint {
    pub key: Key,
    /// The version that was sent.
    pub clock: Clock,
    pub bytes: u64,
    /// The recipients that have not acknowledged it.
    pub to: BTreeSet<StoreId>,
    /// Whether the recipients are primaries other than the original target.
    pub is_redirected: bool,
    /// Primaries that are down and must be notified later that they missed this write.
    pub missing: Vec<StoreId>,
}

impl Delivery {
    pub fn new(epoch: Epoch, begun: Moment, deadline: Moment) -> Delivery {
        let (waiting, leaves_some) = (BTreeMap::new(), false);
        Delivery {
            epoch,
            arbiter: 0,
            after: None,
            waiting,
            deadline,
            begun,
            bytes: 0,
            leaves_some,
            kept: 0,
            is_scanning: true,
        }
    }

    /// Finishes the pass. Returns `None` if some hints need another one.
    pub fn ended(&self, now: Moment) -> Option<CompletedScan> {
        let again = now + RESCAN_DELAY_MIN.max(now.duration_since(self.begun).saturating_mul(RESCAN_DELAY_FACTOR));
        (!self.leaves_some).then_some(CompletedScan { epoch: self.epoch, kept: self.kept, again })
    }

    pub fn has_room(&self) -> bool {
        self.waiting.len() < WINDOW_HINTS && self.waiting.values().map(|hint| hint.bytes).sum::<u64>() < WINDOW_BYTES
    }

    pub fn waits_for(&self, store: StoreId) -> bool {
        self.waiting.values().any(|waiting| waiting.to.contains(&store))
    }

    /// Records an acknowledgement. Returns the hint once all recipients have acknowledged it.
    pub fn acknowledged(&mut self, id: u64, by: StoreId) -> Option<SentHint> {
        let waiting = self.waiting.get_mut(&id)?;
        waiting.to.remove(&by);
        self.bytes += waiting.bytes;
        if waiting.to.is_empty() { self.waiting.remove(&id) } else { None }
    }
}

impl CompletedScan {
    /// Whether to rescan, given that the target now has `count` hints: the ring changed, or there are hints that the
    /// pass did not see. Those may have been unflushed, sent by a node with an older ring, or newer than the delivered
    /// version.
    pub fn is_due_again(&self, epoch: Epoch, count: u64, now: Moment) -> bool {
        self.epoch < epoch || count > self.kept && now >= self.again
    }
}

/// A hint's recipients, and whether it is redirected. It goes to its target if that is still a primary of the key.
/// Otherwise it goes to all current primaries except this store, both old and new during a rebalance.
pub(super) fn recipients(view: &RingView, own: StoreId, target: StoreId, key: &Key) -> (BTreeSet<StoreId>, bool) {
    let mut places = places(view, key);
    if places.contains(&target) {
        return (BTreeSet::from([target]), false);
    }
    places.remove(&own);
    (places, true)
}

/// The recipients that a leaving store uses when a primary is down, and the primary to notify later. Returns `None` if
/// no primary would have the hint, or if more than one is down, which would leave too few copies.
pub(super) fn around(
    view: &RingView,
    own: StoreId,
    key: &Key,
    is_down: impl Fn(StoreId) -> bool,
) -> Option<(BTreeSet<StoreId>, Vec<StoreId>)> {
    let mut places = places(view, key);
    let is_held_here = places.remove(&own);
    let (down, up): (Vec<StoreId>, Vec<StoreId>) = places.into_iter().partition(|&store| is_down(store));
    (down.len() <= 1 && (is_held_here || !up.is_empty())).then(|| (up.into_iter().collect(), down))
}

/// Whether a store is both unreachable and without a coordination session.
pub(super) fn is_down(store: StoreId, reachable: &[StoreId], presence: Option<&Presence>) -> bool {
    reachable.binary_search(&store).is_err() && presence.is_some_and(|presence| !presence.is_live(store))
}

/// A key's primaries, both old and new during a rebalance.
fn places(view: &RingView, key: &Key) -> BTreeSet<StoreId> {
    let ring = &view.ring;
    let partition = ring.partition_of(key);
    let n = view.buckets.settings(&key.bucket).n.unwrap_or(u8::MAX) as usize;
    ring.owners(partition).take(n).chain(ring.others(partition).take(n)).map(|member| member.store).collect()
}

#[cfg(test)]
mod tests {
    use kv_core::bucket::Buckets;
    use kv_core::id::{Epoch, NodeId};
    use kv_core::ring::{Member, Motion, Ring, Slice};

    use super::*;
    use crate::fixture::member;

    fn view(slice: Slice<u16>) -> RingView {
        let member = |i: u128| Member { node: NodeId(i as u32 + 1), ..member(i) };
        let ring = Ring::of(Epoch::default(), 2, (0..5).map(member).collect(), &[slice]).expect("a ring");
        RingView::new(ring, Buckets::default())
    }

    fn to(view: &RingView, target: u128) -> (Vec<u128>, bool) {
        let (to, is_redirected) = recipients(view, StoreId(4), StoreId(target), &Key::bare("key"));
        (to.into_iter().map(|store| store.0).collect(), is_redirected)
    }

    #[test]
    fn unseen_hints_trigger_a_rescan() {
        let (begun, epoch) = (crate::runtime::env::now(), Epoch { generation: 0, counter: 5 });
        let mut delivery = Delivery::new(epoch, begun, begun);
        delivery.kept = 3;
        let ended = begun + Duration::from_secs(2);
        let look = delivery.ended(ended).expect("none is left");
        let much_later = ended + Duration::from_secs(40);
        assert!(!look.is_due_again(epoch, 3, much_later), "these wait for their target");
        assert!(look.is_due_again(epoch, 4, much_later));
        assert!(!look.is_due_again(epoch, 4, ended + Duration::from_secs(39)), "looking costs a twentieth of the time");
        assert!(look.is_due_again(Epoch { counter: 6, ..epoch }, 3, ended));
        delivery.leaves_some = true;
        assert!(delivery.ended(ended).is_none());
    }

    #[test]
    fn a_hint_goes_to_its_target_or_the_current_primaries() {
        let at_rest = view(Slice::at_rest(vec![0, 1]));
        assert_eq!(to(&at_rest, 1), (vec![1], false));
        assert_eq!(to(&at_rest, 3), (vec![0, 1], true));
        assert_eq!(to(&at_rest, 77), (vec![0, 1], true), "it is no member at all");
        let moving = view(Slice { motion: Some(Motion::Pending(vec![0, 2])), ..Slice::at_rest(vec![0, 1]) });
        assert_eq!(to(&moving, 2), (vec![2], false), "it arrives");
        assert_eq!(to(&moving, 3), (vec![0, 1, 2], true));
        assert_eq!(to(&view(Slice::at_rest(vec![0, 4])), 3), (vec![0], true), "the copy is here already");
    }

    #[test]
    fn a_leaving_store_sends_hints_to_the_live_primaries() {
        let around = |slice, down: &[u128]| {
            let is_down = |store: StoreId| down.contains(&store.0);
            let (to, missing) = around(&view(slice), StoreId(4), &Key::bare("key"), is_down)?;
            let numbers = |stores: &mut dyn Iterator<Item = StoreId>| stores.map(|store| store.0).collect::<Vec<_>>();
            Some((numbers(&mut to.into_iter()), numbers(&mut missing.into_iter())))
        };
        assert_eq!(around(Slice::at_rest(vec![0, 1]), &[1]), Some((vec![0], vec![1])));
        assert_eq!(around(Slice::at_rest(vec![0, 1]), &[0, 1]), None, "nobody would have it");
        assert_eq!(around(Slice::at_rest(vec![1, 4]), &[]), Some((vec![1], vec![])));
        assert_eq!(around(Slice::at_rest(vec![1, 4]), &[1]), Some((vec![], vec![1])), "it has a place of it still");
    }
}
