//! Drives rebalances by writing their next step to the coordination service.
//!
//! Every node runs a driver. It follows the registry as read by the `MembershipWatcher` and makes any write that is due
//! ([`change::next`]). Each write is conditional on the versions of all its inputs, so concurrent drivers are
//! safe and no node is essential. To avoid conflicts they are staggered ([`turn`]): the live node with the lowest ID
//! acts immediately, and the others only if there is no progress.
//!
//! A delay before each write batches the acknowledgements and reports of many nodes into one new ring. The delay is
//! short if transfers are waiting for that ring, and longer while nodes have other partitions to copy.
//!
//! Between rebalances, the driver of a voter adjusts the number of voters. Other nodes leave that to it, because a
//! node that has joined lacks the cluster file, in which an operator may have chosen a single voter.

#[cfg(test)]
mod tests;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use kv_config::{CoordinationConfig, CoordinationKind};
use kv_coordination::SharedSession;
use kv_coordination::api::Session;
use kv_coordination::registry::change::{self, Driven, Settings};
use kv_coordination::registry::{View, adjust_voters, adjusted_voters};
use kv_core::id::StoreId;
use kv_core::ring::change::WINDOW_DEFAULT;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use turn::{Turn, delay};

use crate::runtime::env::{Env, now};
use crate::runtime::tasks;

/// The batching delay. Each new ring costs every node a few milliseconds.
const GATHER: Duration = Duration::from_millis(250);
/// The longest batching delay, used while transfers can continue without the new ring.
const GATHER_MAX: Duration = Duration::from_secs(10);
/// The polling interval while a write is due.
const BUSY: Duration = Duration::from_millis(200);
/// The polling interval otherwise. An automatic removal can become due without any registry change.
const IDLE: Duration = Duration::from_secs(1);

/// A handle to the driver task, which stops when this is dropped.
pub struct Driver(watch::Sender<Option<Arc<View>>>);

impl Driver {
    /// Starts the driver, which uses whichever session is current.
    pub fn start(store: StoreId, session: SharedSession, config: &CoordinationConfig, env: Env) -> Driver {
        let (views, seen) = watch::channel(None);
        tasks::spawn(drive(store, session, config.clone(), env, seen));
        Driver(views)
    }

    /// Passes on the latest registry contents. Does not block.
    pub fn seen(&self, view: &Arc<View>) {
        self.0.send_replace(Some(view.clone()));
    }
}

async fn drive(
    store: StoreId,
    session: SharedSession,
    config: CoordinationConfig,
    env: Env,
    mut views: watch::Receiver<Option<Arc<View>>>,
) {
    let wants_one_voter = config.voters.len() == 1;
    let mut turn = Turn::default();
    let mut pause = IDLE;
    loop {
        if let Ok(Err(_)) = timeout(pause, views.changed()).await {
            return;
        }
        let view = views.borrow_and_update().clone();
        let (Some(mut view), Some(session)) = (view, session.load_full()) else { continue };
        let Some(node) = view.stores.get(&store).map(|record| record.node) else { continue };
        if config.kind == CoordinationKind::Embedded
            && view.cluster.voters.contains(&node)
            && adjusted_voters(&view, wants_one_voter).is_some()
            && let Ok(Err(error)) = timeout(session.timeout(), adjust_voters(&**session, wants_one_voter)).await
        {
            log::info!("cannot change the voters yet: {error}");
        }
        if !delay(&view, node).is_zero() {
            // Another node acts first. Check later whether anything is left to do.
            sleep(IDLE).await;
            view = views.borrow_and_update().clone().unwrap_or(view);
        }
        let settings = Settings { node, window: WINDOW_DEFAULT };
        if change::next(&view, &settings, env.wall_ms()).is_none() {
            turn.nothing_is_due();
            pause = IDLE;
            continue;
        }
        pause = BUSY;
        if turn.has_come(&view, delay(&view, node), now()) {
            if !gather(&views, &settings, &env).await {
                continue;
            }
            if advance(&**session, &settings, &env).await == Driven::Wrote {
                turn.nothing_is_due();
            }
        }
    }
}

/// Waits out the batching delay. Returns `false` if another node wrote a new ring meanwhile.
async fn gather(views: &watch::Receiver<Option<Arc<View>>>, settings: &Settings, env: &Env) -> bool {
    let (began, mut ring) = (now(), None);
    loop {
        sleep(GATHER).await;
        let Some(view) = views.borrow().clone() else { return true };
        if *ring.get_or_insert(view.ring.epoch) != view.ring.epoch {
            return false;
        }
        let may_wait = change::next(&view, settings, env.wall_ms()).is_some_and(|next| next.may_wait(&view, settings));
        if !may_wait || now().duration_since(began) >= GATHER_MAX {
            return true;
        }
    }
}

/// Reads the registry again and makes the write that is due.
async fn advance(session: &dyn Session, settings: &Settings, env: &Env) -> Driven {
    let advanced = change::advance_once(session, settings, env.wall_ms());
    match timeout(session.timeout(), advanced).await {
        Ok(Ok(driven)) => driven,
        Ok(Err(error)) => {
            log::info!("the rebalance is waiting for the coordination service: {error}");
            Driven::ReadAgain
        }
        Err(_) => {
            log::info!("the rebalance is waiting for the coordination service: request timed out");
            Driven::ReadAgain
        }
    }
}
