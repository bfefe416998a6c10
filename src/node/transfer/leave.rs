//! The last word of a store that leaves: it holds nothing.
//!
//! From the ring on that names it no more it takes nothing (`replica/farewell`). When everybody who is live works by that ring, what it
//! still holds are hints, notes of what others missed, and copies that nobody placed here. All of that goes to the owners.
//! One of them may be down: then the others tell it later what it missed. If more are down the change waits, as a removal without an
//! operator would: each copy that is given up must leave enough of them.

use actix::prelude::*;

use super::Mover;
use crate::core::ring::StandIn;
use crate::node::drain;
use crate::node::replica::messages::Settle;

impl Mover {
    /// Whether this store is to hold nothing at all: what it holds is looked for everywhere at once.
    pub(super) fn is_leaving(&self) -> bool {
        self.parts.ring.load().ring.stands_in(self.parts.own) == StandIn::Never
    }

    /// Says that this store holds nothing, if that is all that the change waits for, and true for good.
    pub(super) fn report_if_empty(&self, ctx: &mut Context<Self>) {
        let epoch = self.parts.ring.load().ring.epoch;
        let presence = self.parts.presence.borrow().clone();
        let change = presence.and_then(|presence| presence.may_say_farewell(self.parts.own, epoch));
        let Some(change) = change.filter(|_| self.is_leaving() && self.holds_nothing()) else { return };
        // What was dropped a moment ago might be there again after a power loss.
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
                    log::warn!(target: "kv::node::transfer::farewell", "cannot check whether the store is empty: {error}");
                    false
                },
                |holds| !holds,
            )
    }
}
