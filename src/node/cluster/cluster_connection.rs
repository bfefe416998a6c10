//! Connects a running node to its cluster: the coordination session, the lease and the ring.
//!
//! An existing member starts from the last known ring in its data directory. Only a new member waits for the
//! coordination service. The `MembershipWatcher` delivers all later changes.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::BoxFuture;
use kv_config::Config;
use kv_coordination::api::Service;
use kv_coordination::nookeeper::Nookeeper;
use kv_coordination::registry::{self, Cordons, Joiner, RateLimits, Verdict, View};
use kv_coordination::status::SharedStatus;
use kv_coordination::{Membership, SharedSession};
use kv_core::access::Users;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::actors::membership_watcher::{LastKnown, Leave, Listener, MembershipWatcher, WatcherParts};
use crate::actors::ring_manager::{NewMembership, RingManager};
use crate::clients::access::Guard;
use crate::cluster::bootstrap::{ClusterMember, Ending, Reception, SharedHome, Thread, lock, refused_for_good};
use crate::cluster::driver::Driver;
use crate::cluster::lease::Lease;
use crate::cluster::view::{RingView, SharedRing};
use crate::cluster::{divergence, full_disk};
use crate::repair::transfer::{Presence, Watched};
use crate::runtime::env::Env;
use crate::runtime::tasks;
use crate::start::{StartError, Stop};

const ALARM_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a starting node waits for the current users before it enforces the last known ones.
const USERS_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a voter that has left the ring reads who should succeed it. It is also the timeout of that read.
const ROSTER_INTERVAL: Duration = Duration::from_secs(5);
const DEMOTION_POLL: Duration = Duration::from_millis(50);

pub struct ClusterConnection {
    pub ring: SharedRing,
    pub ring_manager: Addr<RingManager>,
    pub lease: Lease,
    pub session: SharedSession,
    pub status: SharedStatus,
    /// Node liveness according to the coordination service.
    pub presence: Watched,
    /// This node's Raft replica, if the cluster uses the embedded service.
    pub nookeeper: Option<Nookeeper>,
    watcher: Addr<MembershipWatcher>,
    ended: watch::Receiver<Option<Ending>>,
    thread: Thread,
}

impl ClusterConnection {
    /// Starts following the cluster. Returns once the first ring is available.
    pub async fn begin(
        member: &ClusterMember,
        home: SharedHome,
        reception: Arc<Reception>,
        guard: &Arc<Guard>,
        env: &Env,
    ) -> Result<ClusterConnection, StartError> {
        let config = &member.config;
        let (lease, session) = (Lease::none(), member.session.clone());
        let (publish, first) = oneshot::channel();
        let (store, observing) = (reception.me().start.store, env.clone());
        let database_zero = guard.database_zero.clone();
        let tell = move |view: &RingView| {
            database_zero.send_replace(Some(view.buckets.database_zero()));
            if let Some(observer) = observing.observer() {
                observer.published(store, &view.ring);
            }
        };
        let ring_manager = env.start(0, move |_| RingManager::new(publish, tell));
        let free_space = lock(&home).free_space();
        let last_known = Arc::new(LocalRingCache { home, thread: member.thread.clone() });
        let saved = last_known.load();
        let known_ring = Mutex::new(saved.as_ref().map(|(known, _)| known.clone()));
        if let Some((known, known_users)) = saved {
            guard.users.store(known_users.into());
            log::info!("starting with the last known ring, epoch {}", known.epoch);
            ring_manager.do_send(NewMembership(known));
        }
        let nookeeper = reception.nookeeper.get().cloned();
        let (end, ended) = watch::channel(None);
        let driver = Driver::start(store, session.clone(), &config.cluster.coordination, env.clone());
        let (tell_presence, presence) = watch::channel(None);
        let listener = ViewListeners {
            reception: reception.clone(),
            guard: guard.clone(),
            nookeeper: nookeeper.clone(),
            known_ring,
            driver,
            presence: tell_presence,
            end: end.clone(),
        };
        let parts = WatcherParts {
            service: member.service.clone(),
            joiner: joiner(config, &reception),
            timeout: Duration::from_millis(config.cluster.coordination.session_timeout_ms),
            config: config.clone(),
            lease: lease.clone(),
            session: session.clone(),
            users: guard.users.clone(),
            last_known,
            ring_manager: ring_manager.clone(),
            listener: Arc::new(listener),
            env: env.clone(),
        };
        let watcher = env.start(0, move |_| MembershipWatcher::new(parts));
        if let Some(nookeeper) = &nookeeper {
            let refused = nookeeper.refused();
            let diverged = nookeeper.diverged();
            let reserve_bytes = config.node.storage.disk_free_bytes_min;
            let has_room_again = full_disk::can_be_reopened(nookeeper.failed(), free_space, reserve_bytes);
            tasks::spawn(async move {
                tokio::select! {
                    biased;
                    ending = refused_for_good(refused) => end_with(&end, ending),
                    () = diverged => end_with(&end, Ending::Diverged),
                    () = has_room_again => end_with(&end, Ending::RoomAgain),
                }
            });
            let node = config.node.id;
            member.thread.spawn(divergence::report_discarded_history(
                nookeeper.clone(),
                session.clone(),
                node,
                env.clone(),
            ));
        }
        tasks::spawn(raise_copy_alarms(reception.clone(), session.clone()));
        reception.wait_for("waiting for the ring from the coordination service".into());
        let ring = tokio::select! {
            biased;
            ring = first => ring.map_err(|_| StartError::NoRing)?,
            ending = ending(ended.clone()) => return Err(ending.into()),
        };
        // While this node was down, a user may have been removed, or a cluster that other machines can reach without
        // TLS may have got its first password.
        if (config.node.insecure || !guard.users.load().by_name.is_empty())
            && timeout(USERS_TIMEOUT, presence.clone().wait_for(Option::is_some)).await.is_err()
        {
            log::warn!(
                "the coordination service has not responded yet; enforcing the last known users and permissions"
            );
        }
        let thread = member.thread.clone();
        Ok(ClusterConnection {
            ring,
            ring_manager,
            lease,
            session,
            status: member.status.clone(),
            presence,
            nookeeper,
            watcher,
            ended,
            thread,
        })
    }

    /// Resolves when the node must stop or restart.
    pub fn ended(&self) -> impl Future<Output = Ending> + use<> {
        ending(self.ended.clone())
    }

    /// Closes the session, so that peers notice immediately, and stops the Raft replica.
    pub async fn end(self) {
        // An error means that the watcher has already stopped.
        let _ = self.watcher.send(Leave).await;
        self.watcher.do_send(Stop);
        self.ring_manager.do_send(Stop);
        if let Some(nookeeper) = self.nookeeper {
            self.thread.run(async move { nookeeper.stop().await }).await;
        }
    }
}

fn joiner(config: &Config, reception: &Reception) -> Joiner {
    let me = reception.me();
    Joiner {
        cluster: me.cluster,
        node: me.node,
        start: me.start,
        address: config.node.advertise.clone(),
        zone: None,
        weight: None,
    }
}

async fn ending(mut ended: watch::Receiver<Option<Ending>>) -> Ending {
    match ended.wait_for(Option::is_some).await.map(|ending| ending.clone()) {
        Ok(Some(ending)) => ending,
        _ => std::future::pending().await,
    }
}

fn end_with(end: &watch::Sender<Option<Ending>>, ending: Ending) {
    // The first reason wins.
    end.send_if_modified(|end| end.is_none() && end.replace(ending).is_none());
}

/// Raises alarms about the store copies that this node refused. Runs until the node stops.
async fn raise_copy_alarms(reception: Arc<Reception>, session: SharedSession) {
    loop {
        let (store, alarm) = reception.suspects.next().await;
        let raised = match session.load_full() {
            Some(session) => registry::raise(&**session, store, alarm).await.map_err(|error| error.to_string()),
            None => Err("this node has no session with the coordination service".into()),
        };
        if let Err(reason) = raised {
            log::warn!("refused a copy of store {store} but cannot record the alarm yet, retrying: {reason}");
            reception.suspects.put_back(store);
            sleep(ALARM_RETRY_DELAY).await;
        }
    }
}

/// Saves the last known ring and users in the data directory, using the coordination thread for the blocking I/O.
struct LocalRingCache {
    home: SharedHome,
    thread: Thread,
}

impl LocalRingCache {
    fn load(&self) -> Option<(Membership, Users)> {
        let content = lock(&self.home).load_ring().filter(|content| !content.is_empty())?;
        // A discarded ring is not a damaged one.
        if content == registry::discard_membership(&content) {
            return None;
        }
        registry::decode_membership(&content).map_err(|error| log::warn!("{error}")).ok()
    }
}

impl LastKnown for LocalRingCache {
    fn save(&self, membership: Membership, users: Arc<Users>) -> oneshot::Receiver<()> {
        let (home, (tell, told)) = (self.home.clone(), oneshot::channel());
        self.thread.spawn(async move {
            let saved = registry::encode_membership(&membership, &users).map(|content| lock(&home).save_ring(&content));
            match saved {
                Ok(Ok(())) => _ = tell.send(()),
                Ok(Err(error)) => log::error!("cannot save the ring and users for the next start: {error}"),
                Err(error) => log::error!("cannot save the ring and users for the next start: {error}"),
            }
        });
        told
    }

    fn recall(&self) -> Option<Membership> {
        registry::recall_membership(&lock(&self.home).load_ring()?)
    }
}

/// Passes each registry update to the handshake checks, the Raft replica, the rebalance driver and the background
/// actors.
struct ViewListeners {
    reception: Arc<Reception>,
    guard: Arc<Guard>,
    nookeeper: Option<Nookeeper>,
    known_ring: Mutex<Option<Membership>>,
    driver: Driver,
    presence: watch::Sender<Option<Arc<Presence>>>,
    end: watch::Sender<Option<Ending>>,
}

impl Listener for ViewListeners {
    fn seen(&self, view: &Arc<View>, limits: RateLimits, cordons: Cordons) {
        self.reception.learn(view.stores.clone());
        if let Some(nookeeper) = &self.nookeeper {
            nookeeper.set_roster(view.roster());
        }
        self.driver.seen(view);
        // Notify even if liveness is unchanged, because the ring may have changed.
        self.presence.send_replace(Some(Arc::new(Presence::of(view).with_overrides(limits, cordons))));
    }

    fn users_changed(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.guard.reauthorize_blocked())
    }

    fn accept_ring(&self, ring: &Membership) -> bool {
        // A ring of an earlier generation is about to be replaced, and an external service has its own recovery.
        if ring.epoch.generation < self.reception.me().generation || self.nookeeper.is_none() {
            return true;
        }
        let mut known = kv_core::sync::lock(&self.known_ring);
        if known.as_ref().is_some_and(|known| divergence::contradicts(known, ring)) {
            return false;
        }
        *known = Some(ring.clone());
        true
    }

    fn diverged(&self) {
        end_with(&self.end, Ending::Diverged);
    }

    fn left(&self, view: &View) {
        self.nookeeper.iter().for_each(|nookeeper| nookeeper.set_roster(view.roster()));
    }

    fn refused(&self, verdict: &Verdict) {
        let (end, ending) = (self.end.clone(), Ending::from(verdict.clone()));
        let Some(nookeeper) = self.nookeeper.clone().filter(|_| matches!(verdict, Verdict::Left { .. })) else {
            return end_with(&end, ending);
        };
        tasks::spawn(async move {
            tokio::select! {
                biased;
                () = end.closed() => {}
                () = hand_over_vote(&nookeeper) => end_with(&end, ending),
            }
        });
    }
}

/// Returns once this node, which has left the ring, no longer votes. There is no time limit: the other voters may be
/// too few to promote a successor without it.
async fn hand_over_vote(nookeeper: &Nookeeper) {
    let demoted = async || {
        while let status = nookeeper.status()
            && (status.changing || status.voters.contains_key(&status.own))
        {
            sleep(DEMOTION_POLL).await;
        }
    };
    let mut has_warned = false;
    while timeout(ROSTER_INTERVAL, demoted()).await.is_err() {
        if !has_warned {
            log::warn!("this node has left but is still a voter; keep it running until its successor votes");
            has_warned = true;
        }
        // The watcher has stopped. As the leader, this node must still learn of a successor's new store or address.
        if let Ok(Err(error)) = timeout(ROSTER_INTERVAL, refresh_roster(nookeeper)).await {
            log::debug!("cannot read the voters, will retry: {error}");
        }
    }
}

async fn refresh_roster(nookeeper: &Nookeeper) -> Result<(), registry::Error> {
    let session = nookeeper.open(ROSTER_INTERVAL).await?;
    session.sync().await?;
    nookeeper.set_roster(registry::read(&*session).await?.roster());
    Ok(session.close().await?)
}
