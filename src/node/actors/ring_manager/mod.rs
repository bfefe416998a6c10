//! Builds the ring from the cluster membership and publishes it.
//!
//! The ring is an immutable snapshot ([`crate::cluster::view::RingView`]) that actors read without a message. Followers
//! are notified of each change: pools connect to new members, coordinators move their operations to the new ring, and
//! replicas serve the requests that were waiting for it. An epoch older than the published one is rejected, even if the
//! coordination service has lost data.
//!
//! Before the node acknowledges a ring, it must [`Adopt`] it: no write started under an older ring may still be on its
//! way to a local or remote disk.

use std::sync::Arc;

use actix::prelude::*;
use arc_swap::ArcSwap;
use kv_coordination::Membership;
use kv_core::id::Epoch;
use kv_core::ring::RingError;
use tokio::sync::oneshot;

use crate::actors::replica::messages::Settle;
use crate::cluster::view::{RingView, SharedRing};

/// Publishes the ring for a membership. When the reply arrives, all readers see a ring of that epoch.
#[derive(Message)]
#[rtype(result = "Result<(), NotPublished>")]
pub struct NewMembership(pub Membership);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotPublished {
    #[error("ring {epoch} is older than this node's current ring {published}")]
    Older { epoch: Epoch, published: Epoch },
    /// The membership does not form a valid ring. The published ring is unchanged.
    #[error("ring {epoch} is invalid: {error}")]
    Impossible { epoch: Epoch, error: RingError },
}

/// Notifies a follower of a new ring. The reply means that the follower has applied it.
#[derive(Message, Clone, Copy)]
#[rtype(result = "()")]
pub struct RingChanged;

/// Registers a follower and immediately notifies it of the current ring.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Follow(pub Follower);

/// An actor that reacts to ring changes.
pub enum Follower {
    Pool(Recipient<RingChanged>),
    Coordinator(Recipient<RingChanged>),
    Replica(Recipient<RingChanged>, Recipient<Settle>),
}

impl Follower {
    fn tell(&self) {
        let (Follower::Pool(follower) | Follower::Coordinator(follower) | Follower::Replica(follower, _)) = self;
        follower.do_send(RingChanged);
    }
}

/// Replies when no operation on this node can still succeed under an older ring, and every write that its replicas
/// accepted under one is durable or has failed. Only then may the published epoch be acknowledged.
#[derive(Message, Clone, Copy)]
#[rtype(result = "()")]
pub struct Adopt;

enum RingSlot {
    /// No ring yet. The sender receives the shared pointer with the first ring.
    Empty(Option<oneshot::Sender<SharedRing>>),
    Filled(SharedRing),
}

/// The actor that owns the ring.
pub struct RingManager {
    published: RingSlot,
    followers: Vec<Follower>,
    /// Called with each ring before it is published.
    tell: Box<dyn Fn(&RingView)>,
}

impl RingManager {
    /// Sends the shared ring to `first` once there is one, and calls `tell` with every ring.
    pub fn new(first: oneshot::Sender<SharedRing>, tell: impl Fn(&RingView) + 'static) -> RingManager {
        RingManager { published: RingSlot::Empty(Some(first)), followers: vec![], tell: Box::new(tell) }
    }

    pub fn view(membership: Membership) -> Result<RingView, RingError> {
        Ok(RingView::new(membership.ring()?, membership.buckets))
    }

    fn publish(&mut self, membership: Membership) -> Result<(), NotPublished> {
        let epoch = membership.epoch;
        let buckets = membership.buckets.clone();
        let tell = &self.tell;
        let make = || match RingManager::view(membership) {
            Ok(view) => {
                tell(&view);
                Ok(view)
            }
            Err(error) => Err(NotPublished::Impossible { epoch, error }),
        };
        match &mut self.published {
            RingSlot::Empty(first) => {
                let ring: SharedRing = Arc::new(ArcSwap::from_pointee(make()?));
                // The receiver is gone if the node is stopping.
                first.take().map(|first| first.send(ring.clone()));
                self.published = RingSlot::Filled(ring);
            }
            RingSlot::Filled(ring) => {
                let published = ring.load().ring.epoch;
                if epoch < published {
                    return Err(NotPublished::Older { epoch, published });
                }
                // A ring that release 0.1.4 has cached lacks the shards, and one from a discarded history may have
                // other buckets.
                if epoch == published && ring.load().buckets == buckets {
                    return Ok(());
                }
                let view = make()?;
                debug_assert!(view.ring.epoch >= published, "readers rely on epochs that never fall");
                ring.store(view.into());
                self.followers.iter().for_each(Follower::tell);
            }
        }
        log::info!("the ring is at epoch {epoch}");
        Ok(())
    }
}

impl Actor for RingManager {
    type Context = Context<Self>;
}

impl Handler<NewMembership> for RingManager {
    type Result = Result<(), NotPublished>;

    fn handle(&mut self, new: NewMembership, _: &mut Context<Self>) -> Result<(), NotPublished> {
        self.publish(new.0)
    }
}

impl Handler<Follow> for RingManager {
    type Result = ();

    fn handle(&mut self, follow: Follow, _: &mut Context<Self>) {
        // A ring may have been published between the follower's last read and its registration.
        follow.0.tell();
        self.followers.push(follow.0);
    }
}

impl Handler<Adopt> for RingManager {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Adopt, _: &mut Context<Self>) -> ResponseFuture<()> {
        debug_assert!(matches!(self.published, RingSlot::Filled(_)), "a ring is published before it is adopted");
        let (mut coordinators, mut replicas) = (vec![], vec![]);
        for follower in &self.followers {
            match follower {
                Follower::Pool(_) => {}
                Follower::Coordinator(coordinator) => coordinators.push(coordinator.clone()),
                Follower::Replica(_, replica) => replicas.push(replica.clone()),
            }
        }
        debug_assert!(
            coordinators.len() <= replicas.len(),
            "the replicas follow the ring before the coordinators, whose writes would otherwise not be waited for"
        );
        Box::pin(async move {
            // An actor that does not reply has stopped, along with its operations. Send to all before awaiting any.
            let rebased: Vec<_> = coordinators.iter().map(|coordinator| coordinator.send(RingChanged)).collect();
            for rebased in rebased {
                let _ = rebased.await;
            }
            // Coordinators go first, so that their requests under the old ring are ahead of `Settle` in the replicas'
            // mailboxes.
            let settled: Vec<_> = replicas.iter().map(|replica| replica.send(Settle)).collect();
            for settled in settled {
                let _ = settled.await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use kv_core::bucket::Buckets;
    use kv_core::id::NodeId;
    use kv_core::ring::Member;

    use super::*;
    use crate::fixture::member;

    fn membership(generation: u32, counter: u64, weights: &[u32]) -> Membership {
        let member = |(i, &weight): (usize, &u32)| Member { node: NodeId(i as u32 + 1), weight, ..member(i as u128) };
        let members = weights.iter().enumerate().map(member).collect();
        let epoch = Epoch { generation, counter };
        Membership { epoch, partitions: 8, replication: 2, members, slices: vec![], buckets: Buckets::default() }
    }

    #[test]
    fn rings_never_go_back() {
        let (first, mut published) = oneshot::channel();
        let mut manager = RingManager::new(first, |_| {});
        assert!(matches!(manager.publish(membership(0, 4, &[0])), Err(NotPublished::Impossible { .. })));
        assert_eq!(manager.publish(membership(0, 5, &[1, 1])), Ok(()));
        let ring = published.try_recv().unwrap();
        let epoch = Epoch { generation: 0, counter: 5 };
        let older = NotPublished::Older { epoch: Epoch { counter: 4, ..epoch }, published: epoch };
        assert_eq!(manager.publish(membership(0, 4, &[1])), Err(older));
        assert_eq!(manager.publish(membership(0, 5, &[1, 1])), Ok(()));
        assert!(matches!(manager.publish(membership(0, 6, &[0])), Err(NotPublished::Impossible { .. })));
        assert_eq!(ring.load().ring.epoch, epoch);
        // A forced recovery may reset the counter, but raises the generation.
        assert_eq!(manager.publish(membership(1, 3, &[1, 1, 0])), Ok(()));
        assert_eq!(ring.load().ring.epoch, Epoch { generation: 1, counter: 3 });
        assert_eq!(ring.load().ring.members().len(), 3, "who owns nothing is a member");
    }
}
