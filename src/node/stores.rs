//! Asking stores: that of this node as any other.
//!
//! The question is the same whoever is asked ([`ToReplica`]), and so is the answer ([`ToCoordinator`]). What goes to another store travels
//! through the [pool](super::connection_pool); what goes to this one is handed to the [`Replica`] of the arbiter to which the partition is
//! pinned. The answers come back as [`StoreEvent`]s. What only this node may ask of its own store is an [`OwnQuestion`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;

use super::env::{Moment, now};
use super::replica::Replica;
use super::replica::messages::{Envelope, OwnAnswer, OwnQuestion, ReplicaBatch, ReplicaSink};
use crate::core::id::{Partition, StoreId};
use crate::core::transfer::Whom;
use crate::wire::message::{ReplicaError, ToCoordinator, ToReplica};

/// Who numbered a question. The highest byte of its number says so, and the answer goes back there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    /// An operation.
    Coordinator = 0,
    /// The delivery of a hint.
    Handoff = 1,
    /// An operator's question.
    Inspector = 2,
    /// A page of a listing.
    Lister = 3,
    /// The moving of partitions.
    Transfer = 4,
    /// The reaping of what was deleted.
    Reaper = 6,
    /// The comparison of owners.
    AntiEntropy = 5,
    /// A lookup in, or a flush of, the script caches of peers.
    Scripts = 7,
}

const ORIGIN_SHIFT: u32 = 56;

impl Origin {
    /// The number of this origin's `sequence`-th question.
    pub fn number(self, sequence: u64) -> u64 {
        ((self as u64) << ORIGIN_SHIFT) | sequence & ((1 << ORIGIN_SHIFT) - 1)
    }

    /// Who numbered this question.
    pub fn of(id: u64) -> Option<Origin> {
        const ALL: [Origin; 8] = [
            Origin::Coordinator,
            Origin::Handoff,
            Origin::Inspector,
            Origin::Lister,
            Origin::Transfer,
            Origin::AntiEntropy,
            Origin::Reaper,
            Origin::Scripts,
        ];
        ALL.into_iter().find(|origin| *origin as u64 == id >> ORIGIN_SHIFT)
    }

    /// Whether nobody waits for it: it is put off until requests need not wait for it.
    pub fn is_background(self) -> bool {
        matches!(self, Origin::Handoff | Origin::Transfer | Origin::Reaper | Origin::AntiEntropy)
    }
}

/// Send these to another store, in order. What cannot be sent comes back as [`StoreEvent::Refused`].
#[derive(Message)]
#[rtype(result = "()")]
pub struct PeerSend {
    /// To whom.
    pub to: StoreId,
    /// What.
    pub messages: Vec<ToReplica>,
}

/// What came of questions.
#[derive(Message)]
#[rtype(result = "()")]
pub enum StoreEvent {
    /// Answers that arrived together.
    Answers {
        /// Who answers.
        from: StoreId,
        /// The answers.
        answers: Vec<ToCoordinator>,
    },
    /// What only the own store is asked, and answers.
    Own(Vec<OwnAnswer>),
    /// Questions that were never sent.
    Refused {
        /// Who was to get them.
        from: StoreId,
        /// Their numbers, and why not.
        refused: Vec<(u64, ReplicaError)>,
    },
    /// Nothing was heard for a while. What was sent may still be answered, but who need not wait should not.
    Silent {
        /// Who says nothing.
        from: StoreId,
    },
    /// The link broke: nothing that was sent before will be answered.
    Lost {
        /// Who is gone.
        from: StoreId,
    },
}

/// From now on other stores can be asked through this. Told to everybody in the background, since pools start after them.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AskThrough(pub Recipient<PeerSend>);

/// All stores, as one actor asks them.
pub struct Stores {
    origin: Origin,
    own: StoreId,
    replicas: Arc<Vec<Addr<Replica>>>,
    post: Option<Post>,
    /// What was asked and has not left yet, by arbiter and by store.
    here: Vec<Vec<Envelope>>,
    there: BTreeMap<StoreId, Vec<ToReplica>>,
    last: u64,
}

struct Post {
    pool: Recipient<PeerSend>,
    sink: Arc<dyn ReplicaSink>,
}

/// Brings the answers of this node's own Replicas back.
struct OwnSink {
    own: StoreId,
    asker: Recipient<StoreEvent>,
}

impl ReplicaSink for OwnSink {
    fn answer(&self, answers: Vec<ToCoordinator>) {
        self.asker.do_send(StoreEvent::Answers { from: self.own, answers });
    }

    fn answer_own(&self, answers: Vec<OwnAnswer>) {
        self.asker.do_send(StoreEvent::Own(answers));
    }

    fn asker(&self) -> StoreId {
        self.own
    }
}

impl Stores {
    /// Of a node with this store, which these Replicas hold. Nobody can be asked yet.
    pub fn new(origin: Origin, own: StoreId, replicas: Arc<Vec<Addr<Replica>>>) -> Stores {
        let here = replicas.iter().map(|_| vec![]).collect();
        Stores { origin, own, replicas, post: None, here, there: BTreeMap::new(), last: 0 }
    }

    /// Others are asked through this pool, and `asker` hears what all answer.
    pub fn connect(&mut self, pool: Recipient<PeerSend>, asker: Recipient<StoreEvent>) {
        self.post = Some(Post { pool, sink: Arc::new(OwnSink { own: self.own, asker }) });
    }

    /// Whether anybody can be asked.
    pub fn can_ask(&self) -> bool {
        self.post.is_some()
    }

    /// Who is meant.
    pub fn of(&self, whom: Whom) -> StoreId {
        match whom {
            Whom::Own => self.own,
            Whom::Peer(store) => store,
        }
    }

    /// The inverse of [`Stores::of`].
    pub fn name(&self, store: StoreId) -> Whom {
        if store == self.own { Whom::Own } else { Whom::Peer(store) }
    }

    /// How many Replicas hold this node's store.
    pub fn arbiters(&self) -> usize {
        self.replicas.len()
    }

    /// A number that no question of this actor has had.
    pub fn number(&mut self) -> u64 {
        self.last += 1;
        self.origin.number(self.last)
    }

    /// Asks a store something about a partition.
    pub fn ask(&mut self, store: StoreId, partition: Partition, question: ToReplica) {
        if store == self.own {
            self.hand_over(Envelope::new(partition, now(), question));
        } else {
            self.there.entry(store).or_default().push(question);
        }
    }

    /// Asks this node's store what nobody else may.
    pub fn ask_own(&mut self, partition: Partition, question: OwnQuestion) {
        self.hand_over(Envelope::own(partition, question));
    }

    fn hand_over(&mut self, envelope: Envelope) {
        self.here[arbiter_of(envelope.partition, self.replicas.len())].push(envelope);
    }

    /// Whether nothing waits to be sent.
    pub fn is_empty(&self) -> bool {
        self.there.is_empty() && self.here.iter().all(Vec::is_empty)
    }

    /// Sends what was asked since the last time: one message for each store.
    pub fn send(&mut self) {
        let Some(Post { pool, sink }) = &self.post else { return };
        while let Some((to, messages)) = self.there.pop_first() {
            pool.do_send(PeerSend { to, messages });
        }
        for (replica, questions) in self.replicas.iter().zip(&mut self.here) {
            if !questions.is_empty() {
                let questions = std::mem::take(questions);
                replica.do_send(ReplicaBatch { questions, sink: sink.clone() });
            }
        }
    }
}

/// The arbiter to which a partition is pinned.
pub fn arbiter_of(partition: Partition, arbiters: usize) -> usize {
    partition.0 as usize % arbiters
}

/// What travels instead of a deadline.
pub fn millis_left(deadline: Moment) -> u32 {
    millis(deadline.saturating_duration_since(now()))
}

/// The same of a time that is left.
pub fn millis(left: Duration) -> u32 {
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX)
}
