//! Observes the coordination service's replicas and records when each store's sessions begin and end.

use std::collections::{BTreeMap, BTreeSet};

use kv_checkers::history::What;
use kv_coordination::nookeeper::Nookeeper;
use kv_coordination::registry::{self, Live};
use kv_coordination::state::State;
use kv_coordination::tree::{Path, Revision, SessionId};
use kv_core::id::StoreId;

use crate::recorder::Recorder;

#[derive(Default)]
pub struct Sessions {
    /// For each running replica, the last revision inspected and the sessions open at it. A restarted replica shows old
    /// sessions again.
    seen: BTreeMap<String, (Revision, BTreeSet<SessionId>)>,
    /// The store of each session that owns a liveness entry.
    holders: BTreeMap<SessionId, StoreId>,
    ended: BTreeSet<SessionId>,
    /// For each replica, the latest start of each store that it has seen hold a session.
    starts: BTreeMap<String, BTreeMap<StoreId, u64>>,
}

impl Sessions {
    /// Discards the last observation of a replica whose process has stopped.
    pub fn stopped(&mut self, replica: &str) {
        self.seen.remove(replica);
    }

    /// Whether a replica has seen that start of a store, or a later one, hold a session.
    pub fn knows(&self, replica: &str, store: StoreId, start: u64) -> bool {
        let latest = self.starts.get(replica).and_then(|starts| starts.get(&store));
        latest.is_some_and(|latest| *latest >= start)
    }

    /// Inspects a replica's applied state. Ending a session deletes its liveness entry, so an unchanged tree revision
    /// means that there is nothing to record.
    pub fn look(&mut self, replica: &str, nookeeper: &Nookeeper, recorder: &Recorder) {
        nookeeper.with_state(|state| {
            let revision = state.tree().revision();
            let before = match self.seen.get_mut(replica) {
                Some((seen, _)) if *seen == revision => return,
                Some((_, open)) => std::mem::take(open),
                None => BTreeSet::new(),
            };
            self.look_at_holders(replica, state, recorder);
            let open: BTreeSet<SessionId> = state.sessions().collect();
            for session in before.difference(&open) {
                if self.ended.insert(*session)
                    && let Some(store) = self.holders.get(session)
                {
                    recorder.record(What::SessionEnded { store: *store, session: session.0 });
                }
            }
            self.seen.insert(replica.into(), (revision, open));
        });
    }

    fn look_at_holders(&mut self, replica: &str, state: &State, recorder: &Recorder) {
        let Ok(listing) = state.tree().children(&registry::LIVE.parse().expect("a path")) else { return };
        for name in listing.names {
            let path: Path = format!("{}/{name}", registry::LIVE).parse().expect("a path");
            let Ok(content) = state.tree().get(&path) else { continue };
            let Some(session) = content.stat.owner else { continue };
            let live: Live = serde_json::from_slice(&content.data).expect("a live entry");
            let latest = self.starts.entry(replica.into()).or_default().entry(live.store).or_default();
            *latest = live.start.max(*latest);
            if self.holders.contains_key(&session) || self.ended.contains(&session) {
                continue;
            }
            self.holders.insert(session, live.store);
            recorder.record(What::SessionBegan { store: live.store, session: session.0 });
        }
    }
}
