//! The last step of leaving the cluster: reporting that the store is empty.
//!
//! A leaving store accepts no writes once the ring excludes it. When all live nodes have acknowledged that ring, it has
//! only hints, missed-write notices and stray copies left, and it sends them all to the primaries. If one primary is
//! down, the others notify it later. If more are down, the rebalance waits, like an automatic removal: dropping a copy
//! must leave enough others.

use actix::prelude::*;
use kv_core::ring::StandIn;

use super::Mover;
use crate::actors::replica::messages::Settle;
use crate::repair::drain;

impl Mover {
    /// Whether this store must become empty. The sweep then checks all partitions at once.
    pub(super) fn is_leaving(&self) -> bool {
        self.parts.ring.load().ring.stands_in(self.parts.own) == StandIn::Never
    }

    /// Reports the store as empty if the rebalance is waiting only for that, once the deletions are durable.
    pub(super) fn report_if_empty(&self, ctx: &mut Context<Self>) {
        let epoch = self.parts.ring.load().ring.epoch;
        let presence = self.parts.presence.borrow().clone();
        let change = presence.and_then(|presence| presence.may_say_farewell(self.parts.own, epoch));
        let Some(change) = change.filter(|_| self.is_leaving() && self.holds_nothing()) else { return };
        // Recently dropped keys could reappear after a power loss, so wait until the drops are persisted.
        let settled: Vec<_> = self.parts.replicas.iter().map(|replica| replica.send(Settle)).collect();
        let (reports, gate) = (self.parts.reports.clone(), self.parts.gate.clone());
        ctx.spawn(actix::fut::wrap_future(async move {
            for settled in settled {
                if settled.await.is_err() {
                    return;
                }
            }
            if !gate.has_failed() {
                reports.emptied(change);
            }
        }));
    }

    fn holds_nothing(&self) -> bool {
        let waits_for_somebody = !self.parts.hints.targets().is_empty() || !self.parts.missed.targets().is_empty();
        !waits_for_somebody
            && drain::holds_any(&*self.parts.engine).map_or_else(
                |error| {
                    log::warn!(
                        target: "kv::node::transfer::farewell",
                        "cannot check whether the store is empty: {error}"
                    );
                    false
                },
                |holds| !holds,
            )
    }
}
