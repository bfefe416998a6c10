//! The two requests of a round: the claim and the proposal.

use bytes::Bytes;
use kv_core::collection::merge;
use kv_core::key::Key;
use kv_core::version::fence::{Ballot, Decision};
use kv_core::version::{Object, Sibling, Timestamp};
use kv_wire::message::{ReplicaError, ToCoordinator};

use super::Header;
use crate::actors::replica::turn::{Outcome, Reply, Turn, malformed};
use crate::actors::replica::{Replica, acceptor};
use crate::stats::Counter;

impl Replica {
    /// Grants a claim and returns the newest object once that is durable, or refuses the claim.
    pub(super) fn claim(&mut self, turn: &mut Turn, header: Header, key: &Key, ballot: Timestamp) -> Outcome {
        self.admission.check_write(turn, header.expires)?;
        self.parts.stats.count(Counter::ReplicaFetches);
        let slot = self.records.load(header.partition, key)?;
        let held = self.records.decode_newest(slot)?.object;
        // No ballot from another zone could keep up with this zone's writes. They merge with the round's result.
        let merges = turn.ring.view.is_zoned(&key.bucket) && merge::find(&held).is_some();
        let written = if merges { held.context.newest_command() } else { held.context.time };
        let cache = self.records.cache();
        Ok(match self.acceptor.grant(turn, cache.key(slot), ballot, written) {
            Ok(ceiling) => {
                Reply::after(ceiling.max(cache.ticket(slot)), self.fetched(header, key, cache.newest(slot))?)
            }
            Err(ballot) => Reply::Now(ToCoordinator::ClaimRefused { id: header.id, ballot }),
        })
    }

    /// Stores a proposal if its ballot is still valid here.
    pub(super) fn propose(
        &mut self,
        turn: &mut Turn,
        header: Header,
        key: &Key,
        encoded: &Bytes,
        ballot: Ballot,
    ) -> Outcome {
        let Header { id, partition, expires } = header;
        self.admission.check_write(turn, expires)?;
        self.parts.stats.count(Counter::ReplicaStores);
        let theirs = Object::decode(encoded).map_err(malformed)?;
        let base = self.records.load_for_merge(partition, key)?;
        self.check_space(turn, partition, key, &base, &theirs)?;
        let held = &base.record.object;
        match self.acceptor.accept(self.records.key(base.slot), ballot, turn.asker, held) {
            Decision::Accept => {}
            Decision::Superseded if theirs.newest_command().is_some_and(|new| !held.context.covers(new.dot)) => {
                return Ok(Reply::after(self.records.cache().ticket(base.slot), ToCoordinator::Superseded { id }));
            }
            Decision::Superseded | Decision::Fenced => {
                if base.is_corrupt {
                    // The cached entry stands in for the unreadable record only until the merge.
                    self.records.evict(partition, key);
                }
                return Err(ReplicaError::Late);
            }
        }
        // Ballots order commands. Only a write with a causal context can be concurrent with a proposal.
        let is_causal = |sibling: &&Sibling| !sibling.is_command() && merge::value_of(sibling).is_none();
        let met = held.siblings.iter().filter(is_causal).any(|sibling| !theirs.context.covers(sibling.dot))
            || acceptor::diverges(held, &theirs);
        let ack = self.stored(header, met, true);
        Ok(Reply::after(self.merge(turn, partition, key, base, (theirs, encoded), None)?, ack))
    }
}
