//! Reads that this node answers without the leader's queue. Each returns `None` if the read must be sent after all.

use openraft::LogIdOptionExt;

use crate::group::Group;
use crate::message::Executed;
use crate::state::{Abort, LeaderRequest, Outcome, read_committed};

impl Group {
    /// For a linearizable read on the leader's own node.
    pub(super) fn read_under_lease(&self, request: &LeaderRequest) -> Option<Executed> {
        let executed = self.leader()?.read_now(request)?;
        self.client.note_index(&executed);
        Some(executed)
    }

    /// For a read that may be stale. It needs a replica that is at least as new as every response to this node.
    pub(super) async fn read_locally(&self, request: &LeaderRequest) -> Option<Executed> {
        let replica = self.replica()?;
        let machine = replica.machine.clone();
        let index = machine.applied().index()?;
        // A child of a resharding is empty before it is closed, and this node has seen its keys only in its parent.
        let may_lack_copy = machine.header().batch.number == 0 && self.shard().count > 1;
        if may_lack_copy || self.is_damaged() || index < self.client.seen_index() || machine.header().is_closed {
            return None;
        }
        // No entry may be applied during the read.
        let turn = machine.turn.clone().lock_owned().await;
        let request = request.clone();
        let settings = self.settings.clone();
        let now_ms = self.host.now_ms(machine.header().time_ms);
        let origin = self.host.store();
        let read = move || {
            let _held = &turn;
            read_committed(origin, &request, settings.clone(), &machine.layers, now_ms)
        };
        let replies = match self.host.node().env.workers().try_inline(&read) {
            Some(replies) => replies,
            None => self.host.blocking(read).await,
        };
        let outcome = match replies {
            Err(Abort::Incomplete(missing)) => Outcome::Incomplete(missing),
            Err(Abort::Read(error)) => {
                replica.storage.report_read_error(&error);
                return None;
            }
            // A replica that was discarded meanwhile may have lost keys.
            Ok(replies) if !replica.storage.is_closed() => Outcome::Replies(replies),
            _ => return None,
        };
        Some(Executed { outcome, index, receivers: vec![], holders: vec![] })
    }
}
