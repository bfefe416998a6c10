//! The last step of leaving the cluster: reporting that the store is empty.
//!
//! A leaving store accepts no writes once the ring excludes it. When all live nodes have acknowledged that ring, it has
//! only hints, missed-write notices and stray copies left, and it sends them all to the primaries. If one primary is
//! down, the others notify it later. If more are down, the rebalance waits, like an automatic removal: dropping a copy
//! must leave enough others.

use actix::prelude::*;
use kv_core::ring::StandIn;

use super::{Mover, MoverParts};
use crate::actors::replica::messages::Settle;
use crate::repair::drain;
use crate::store::readable;

impl Mover {
    /// Whether this store must become empty. The sweep then checks all partitions at once.
    pub(super) fn is_leaving(&self) -> bool {
        self.parts.ring.load().ring.stands_in(self.parts.own) == StandIn::Never
    }

    /// Reports the store as empty if the rebalance is waiting only for that, once the deletions are durable.
    pub(super) fn report_if_empty(&mut self, ctx: &mut Context<Self>) {
        let epoch = self.parts.ring.load().ring.epoch;
        let presence = self.parts.presence.borrow().clone();
        let change = presence.and_then(|presence| presence.may_say_farewell(self.parts.own, epoch));
        let Some(change) = change.filter(|_| self.is_leaving() && !self.is_checking_emptiness) else { return };
        let MoverParts { engine, hints, missed, .. } = &self.parts;
        let has_hints = !hints.targets().is_empty() && !readable::are_all_hints_lost(&**engine);
        if has_hints || !missed.targets().is_empty() {
            return;
        }
        self.is_checking_emptiness = true;
        let engine = engine.clone();
        let replicated = self.replicated.clone();
        let check = async move { drain::holds_any(&*engine, &replicated).await };
        ctx.spawn(check.into_actor(self).map(move |holds_any, this, ctx| {
            this.is_checking_emptiness = false;
            match holds_any {
                // Under another ring, the store may have taken writes behind the scan.
                Ok(false) if this.parts.ring.load().ring.epoch == epoch => this.report_empty(change, ctx),
                Ok(_) => {}
                Err(error) => log::warn!(
                    "cannot check whether the store is empty: {error}. To give up what is unreadable, stop this node \
                     and run `kv-cli cluster forget`"
                ),
            }
        }));
    }

    fn report_empty(&self, change: u64, ctx: &mut Context<Self>) {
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
}
