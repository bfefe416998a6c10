//! Alarms about refused copies of stores.
//!
//! A copy gets no coordination session, so it cannot report itself. The member that refuses its handshake raises the
//! alarm in its own session instead.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kv_coordination::registry::{Alarm, AlarmKind, Rest};
use kv_core::id::{NodeId, StoreId};
use kv_core::sync::lock;
use kv_wire::handshake::{Keeper, Refusal};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A clone is reported only after being refused for this long. Until then it may be a node that restarted before its
/// old links timed out.
const CLONE_ALARM_AFTER: Duration = Duration::from_secs(5);
/// Refusals further apart than this are treated as unrelated.
const REFUSAL_GAP_MAX: Duration = Duration::from_secs(5);
/// Further stores are ignored until an entry expires.
const SUSPECTS_MAX: usize = 64;

/// The queue of alarms to raise.
#[derive(Default)]
pub struct Suspects {
    refused: Mutex<BTreeMap<StoreId, Suspect>>,
    news: Notify,
}

struct Suspect {
    alarm: Alarm,
    first: Instant,
    last: Instant,
    raised: bool,
}

impl Suspects {
    /// Records a refusal if it indicates a copy. `registered` is the store's latest known start number, and `now_ms` is
    /// Unix time.
    pub fn note(&self, caller: &Keeper, refusal: &Refusal, registered: Option<u64>, now_ms: u64) {
        let registered = if let Refusal::RolledBack { seen, .. } = refusal { Some(*seen) } else { registered };
        let kind = match refusal {
            Refusal::RolledBack { .. } => AlarmKind::RolledBack,
            Refusal::Cloned { .. } => AlarmKind::Cloned,
            Refusal::Replaced { .. } => AlarmKind::Replaced,
            _ => return,
        };
        let alarm = Alarm {
            kind,
            node: caller.node.unwrap_or(NodeId::NONE),
            address: caller.address.clone(),
            start: caller.start.number,
            nonce: caller.start.nonce,
            registered: registered.unwrap_or(caller.start.number),
            since_ms: now_ms,
            rest: Rest::new(),
        };
        let mut refused = lock(&self.refused);
        let (store, now) = (caller.start.store, Instant::now());
        refused.retain(|_, suspect| now - suspect.last < REFUSAL_GAP_MAX);
        if refused.len() >= SUSPECTS_MAX && !refused.contains_key(&store) {
            return;
        }
        let same = |suspect: &Suspect| (Alarm { since_ms: suspect.alarm.since_ms, ..alarm.clone() }) == suspect.alarm;
        match refused.get_mut(&store) {
            Some(suspect) if same(suspect) => suspect.last = now,
            _ => _ = refused.insert(store, Suspect { alarm, first: now, last: now, raised: false }),
        }
        drop(refused);
        self.news.notify_one();
    }

    /// Waits for the next alarm to raise.
    pub async fn next(&self) -> (StoreId, Alarm) {
        loop {
            if let Some(next) = self.take() {
                return next;
            }
            self.news.notified().await;
        }
    }

    /// Requeues an alarm that could not be raised.
    pub fn put_back(&self, store: StoreId) {
        if let Some(suspect) = lock(&self.refused).get_mut(&store) {
            suspect.raised = false;
        }
    }

    fn take(&self) -> Option<(StoreId, Alarm)> {
        let mut refused = lock(&self.refused);
        let is_sure = |suspect: &Suspect| {
            suspect.alarm.kind != AlarmKind::Cloned || suspect.last - suspect.first >= CLONE_ALARM_AFTER
        };
        let (store, suspect) = refused.iter_mut().find(|(_, suspect)| !suspect.raised && is_sure(suspect))?;
        suspect.raised = true;
        Some((*store, suspect.alarm.clone()))
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::{ClusterId, Start};
    use tokio::time::{advance, timeout};

    use super::*;

    fn caller(number: u64) -> Keeper {
        Keeper {
            cluster: Some(ClusterId(1)),
            generation: 0,
            node: Some(NodeId(3)),
            start: Start { store: StoreId(3), number, nonce: 7 },
            address: "copy:1".into(),
        }
    }

    async fn raised(suspects: &Suspects) -> Option<AlarmKind> {
        let (store, alarm) = timeout(Duration::from_millis(1), suspects.next()).await.ok()?;
        assert_eq!((store, alarm.node, alarm.address.as_str()), (StoreId(3), NodeId(3), "copy:1"));
        Some(alarm.kind)
    }

    #[tokio::test(start_paused = true)]
    async fn a_rollback_is_reported_once() {
        let suspects = Suspects::default();
        let refusal = Refusal::RolledBack { store: StoreId(3), seen: 9 };
        suspects.note(&caller(4), &refusal, Some(9), 1);
        assert_eq!(raised(&suspects).await, Some(AlarmKind::RolledBack));
        suspects.note(&caller(4), &refusal, Some(9), 2);
        assert_eq!(raised(&suspects).await, None);
        suspects.put_back(StoreId(3));
        assert_eq!(raised(&suspects).await, Some(AlarmKind::RolledBack), "the service did not take it");
        suspects.note(&caller(5), &refusal, Some(9), 3);
        assert_eq!(raised(&suspects).await, Some(AlarmKind::RolledBack), "another start is another matter");
    }

    #[tokio::test(start_paused = true)]
    async fn a_clone_is_reported_after_repeated_refusals() {
        let suspects = Suspects::default();
        let refusal = Refusal::Cloned { store: StoreId(3), address: "n3:1".into() };
        for _ in 0..5 {
            suspects.note(&caller(4), &refusal, Some(3), 1);
            assert_eq!(raised(&suspects).await, None);
            advance(Duration::from_secs(1)).await;
        }
        suspects.note(&caller(4), &refusal, Some(3), 1);
        assert_eq!(raised(&suspects).await, Some(AlarmKind::Cloned));
        advance(REFUSAL_GAP_MAX).await;
        suspects.note(&caller(4), &refusal, Some(3), 1);
        assert_eq!(raised(&suspects).await, None, "it may be a quick restart this time");
    }

    #[tokio::test(start_paused = true)]
    async fn other_refusals_raise_no_alarm() {
        let suspects = Suspects::default();
        suspects.note(&caller(4), &Refusal::Recovered { generation: 1 }, None, 1);
        assert_eq!(raised(&suspects).await, None);
    }
}
