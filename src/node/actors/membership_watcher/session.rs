//! The session loop: opens a session, follows the registry, renews the lease and reconnects.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kv_coordination::Membership;
use kv_coordination::api::{self, Session, SessionState, Watch};
use kv_coordination::registry::{self, Admitted, Cordons, Error, RateLimits, View};
use kv_coordination::watch::Watched;
use kv_core::backoff::Backoff;
use kv_core::id::{Epoch, Start};
use kv_core::mutant;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout, timeout_at};

use super::WatcherParts;
use crate::actors::ring_manager::{Adopt, NewMembership};
use crate::cluster::divergence;
use crate::runtime::env::{Purpose, now};

/// The delay after a first failure. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Renewals per session timeout.
const RENEWALS: u32 = 4;
/// The same, after a failed renewal.
const RENEWALS_IN_TROUBLE: u32 = 16;
/// The share of the session timeout that a renewal may take. Between distant nodes it takes several round trips.
const RENEWAL_SHARE: f64 = 0.4;
/// A new ring is read immediately. Other changes, mostly progress reports, are batched for this long, because a full
/// read costs every node a millisecond or two at the same moment.
const GATHER: Duration = Duration::from_millis(200);
/// How long new users wait for the blocked commands that they cancel. That takes one round trip to a bucket's leader.
const CANCELLATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Selects a random stream that no peer link uses.
const PLACE: u64 = u64::MAX;

#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error(transparent)]
    Registry(#[from] Error),
    #[error("no answer in {} s", .0.as_secs_f32())]
    NoAnswer(Duration),
    /// Writes accepted under an older ring are not durable yet. Giving up the lease lets the cluster proceed without
    /// this node.
    #[error(
        "writes accepted under an older ring were not persisted within {} s; the cluster continues without this node",
        .0.as_secs_f32()
    )]
    Behind(Duration),
    #[error("{0}")]
    Ring(#[from] crate::actors::ring_manager::NotPublished),
    #[error("the ring contradicts the last known one")]
    Diverged,
    #[error("the node is stopping")]
    Stopping(#[from] actix::MailboxError),
}

impl From<api::Error> for SessionEnd {
    fn from(error: api::Error) -> SessionEnd {
        SessionEnd::Registry(error.into())
    }
}

/// Opens one session after another until the registry rejects this store or the node stops.
pub(super) async fn hold_sessions(parts: WatcherParts) {
    let mut watcher = Watcher {
        backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        rng: parts.env.rng(PLACE, Purpose::Reconnect),
        known: parts.last_known.recall(),
        published: None,
        adopted: None,
        are_users_kept: true,
        compared: false,
        reader: registry::Reader::default(),
        parts,
    };
    loop {
        let Err(ended) = watcher.hold_session().await;
        // Everything that could extend the lease was dropped with the session's future.
        watcher.parts.lease.end();
        let session = watcher.parts.session.swap(None);
        match ended {
            SessionEnd::Registry(Error::Verdict(verdict)) => {
                log::info!("this node cannot continue with its store: {verdict}");
                return watcher.parts.listener.refused(&verdict);
            }
            SessionEnd::Diverged => return watcher.parts.listener.diverged(),
            SessionEnd::Stopping(_) => return,
            SessionEnd::Registry(Error::NotFounded) => log::info!("waiting for the cluster to be created"),
            ref ended => log::warn!("this node has no session with the coordination service: {ended}"),
        }
        let is_behind = matches!(ended, SessionEnd::Behind(_));
        if let Some(session) = session.filter(|session| *session.state().borrow() != SessionState::Expired) {
            // If the close request is lost, the session expires.
            drop(timeout(PAUSE_MAX, session.close()).await);
        }
        if is_behind && watcher.parts.ring_manager.send(Adopt).await.is_err() {
            return;
        }
        watcher.back_off().await;
    }
}

struct Watcher {
    parts: WatcherParts,
    backoff: Backoff,
    rng: StdRng,
    /// The last ring of this store, which may be from an earlier start.
    known: Option<Membership>,
    /// The newest epoch passed to the `RingManager`.
    published: Option<Epoch>,
    /// The newest epoch for which no work under an older ring remains.
    adopted: Option<Epoch>,
    /// Whether the published users are saved on disk.
    are_users_kept: bool,
    /// Whether the configuration has been compared with the cluster metadata.
    compared: bool,
    reader: registry::Reader,
}

impl Watcher {
    /// The jitter keeps nodes that failed together from retrying together.
    async fn back_off(&mut self) {
        sleep(self.backoff.next_delay().mul_f64(self.rng.random_range(0.5..=1.0))).await;
    }

    /// Opens a session and uses it until it ends. It is published immediately, so that `Leave` can close it.
    async fn hold_session(&mut self) -> Result<Infallible, SessionEnd> {
        let patience = self.parts.timeout;
        let opened = timeout(patience, self.parts.service.open(patience)).await;
        let session = Arc::new(opened.map_err(|_| SessionEnd::NoAnswer(patience))??);
        let mut state = session.state();
        self.parts.session.store(Some(session.clone()));
        tokio::select! {
            biased;
            _ = state.wait_for(|state| *state == SessionState::Expired) => Err(api::Error::SessionExpired.into()),
            ended = self.take_part(&**session) => ended,
        }
    }

    async fn take_part(&mut self, session: &dyn Session) -> Result<Infallible, SessionEnd> {
        let patience = self.parts.timeout;
        let (admitted, watch) =
            timeout(patience, self.arrive(session)).await.map_err(|_| SessionEnd::NoAnswer(patience))??;
        log::info!("node {} opened session {} with the coordination service", admitted.node, session.id());
        self.backoff.reset();
        let (parts, granted) = (self.parts.clone(), session.timeout());
        tokio::select! {
            biased;
            ended = renew(&parts, session, granted) => ended,
            ended = self.follow(session, &admitted, watch) => ended,
        }
    }

    /// Syncs, registers this start, loads and acknowledges the ring, and only then extends the lease.
    async fn arrive(&mut self, session: &dyn Session) -> Result<(Admitted, Box<dyn Watch>), SessionEnd> {
        session.sync().await?;
        let admitted = registry::register(session, &self.parts.joiner, self.parts.env.wall_ms()).await?;
        let root = registry::ROOT.parse().map_err(|error| Error::Invalid { reason: format!("{error}") })?;
        let watch = session.watch(&root, Watched::Subtree).await?;
        self.refresh(session, &admitted).await?;
        self.parts.lease.renew(&self.parts.env, session.timeout(), session.renew()).await?;
        Ok((admitted, watch))
    }

    /// Reads the registry after each change.
    async fn follow(
        &mut self,
        session: &dyn Session,
        admitted: &Admitted,
        mut watch: Box<dyn Watch>,
    ) -> Result<Infallible, SessionEnd> {
        loop {
            match self.are_users_kept {
                true => watch.changed().await?,
                // Retry the save periodically, because a full disk may have space again.
                false => timeout(session.timeout(), watch.changed()).await.unwrap_or(Ok(()))?,
            }
            self.gather(session, &mut *watch).await?;
            while let Err(ended) = self.refresh(session, admitted).await {
                match ended {
                    SessionEnd::Registry(error @ Error::Malformed { .. }) => {
                        log::error!("{error}; this node keeps its last ring until the record is corrected")
                    }
                    SessionEnd::Registry(error) if error.retryable() => {
                        log::info!("cannot read the cluster metadata, retrying: {error}")
                    }
                    ended => return Err(ended),
                }
                self.back_off().await;
            }
            self.backoff.reset();
        }
    }

    /// Waits after a change until the ring is new or the batching delay has passed.
    async fn gather(&self, session: &dyn Session, watch: &mut dyn Watch) -> Result<(), SessionEnd> {
        let until = now() + GATHER;
        // On an error, let the full read report it.
        while !self.reader.is_ring_new(session).await.unwrap_or(true) {
            match timeout_at(until, watch.changed()).await {
                Ok(changed) => changed?,
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Reads the registry, checks that this store is still valid, and publishes changes. Acknowledges the ring once no
    /// work under an older one remains.
    async fn refresh(&mut self, session: &dyn Session, admitted: &Admitted) -> Result<(), SessionEnd> {
        let start = Start { store: admitted.store, ..self.parts.joiner.start };
        loop {
            let view = Arc::new(self.reader.read(session).await?);
            let verdict = registry::judge(view.stores.get(&start.store), start);
            if let Err(registry::Verdict::Left { .. }) = verdict {
                self.parts.listener.left(&view);
            }
            verdict.map_err(Error::from)?;
            let limits = RateLimits::read(session).await?;
            let cordons = Cordons::read(session).await?;
            // Publish the users first, because a node starts serving with its first ring.
            self.publish_users(session).await?;
            let (parts, epoch) = (&self.parts, view.ring.epoch);
            if self.published != Some(epoch) {
                // This comes first, because the last ring is the only evidence of those shards, and is about to go.
                if !mutant!(ForgetNewerShards)
                    && let Some(known) = &self.known
                    && registry::hold_forgotten_shards(session, &view, known, start.store, parts.env.wall_ms()).await?
                {
                    continue;
                }
                let membership = view.membership();
                if !parts.listener.accept_ring(&membership) {
                    divergence::publish_loss(session, admitted.node, parts.env.wall_ms()).await?;
                    return Err(SessionEnd::Diverged);
                }
                parts.ring_manager.send(NewMembership(membership.clone())).await??;
                drop(parts.last_known.save(membership.clone(), parts.users.load_full()));
                self.known = Some(membership);
                self.published = Some(epoch);
            }
            if !self.compared && !parts.config.node.joins() {
                let cluster = &parts.config.cluster;
                let differences = registry::differences(&view, cluster);
                differences.iter().for_each(|told| log::warn!("{told}"));
                match registry::store_ordinary_choices(session, &view, cluster.buckets.clone()).await {
                    Err(Error::Invalid { reason }) => {
                        log::error!("resp_strict=false holds only on this node: {reason}")
                    }
                    result => result?,
                }
                self.compared = true;
            }
            parts.listener.seen(&view, limits, cordons);
            if self.adopted != Some(epoch) && !mutant!(AcknowledgeWithWritesInFlight) {
                let patience = session.timeout();
                let adopted = timeout(patience, parts.ring_manager.send(Adopt)).await;
                adopted.map_err(|_| SessionEnd::Behind(patience))??;
                self.adopted = Some(epoch);
            }
            let is_member = view.ring.members.iter().any(|member| member.store == start.store);
            if is_member && registry::acknowledge(session, admitted.node, epoch).await? {
                return self.confirm_users(session, admitted, &view).await;
            }
            // The live entry was deleted, or this node was removed from the ring while it was presumed down.
            registry::register(session, &parts.joiner, parts.env.wall_ms()).await?;
        }
    }

    async fn publish_users(&mut self, session: &dyn Session) -> Result<(), SessionEnd> {
        match self.reader.users(session).await {
            Ok(users) => {
                if self.parts.users.swap(users.clone()) != users {
                    self.are_users_kept = false;
                    _ = timeout(CANCELLATION_TIMEOUT, self.parts.listener.users_changed()).await;
                }
            }
            Err(error @ Error::Malformed { .. }) => {
                log::error!("cannot decode the users; enforcing the last known users and permissions: {error}")
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Acknowledges the users' version once it is saved, so that a restart cannot revert it.
    async fn confirm_users(
        &mut self,
        session: &dyn Session,
        admitted: &Admitted,
        view: &View,
    ) -> Result<(), SessionEnd> {
        let users = self.parts.users.load_full();
        if !self.are_users_kept {
            let save = || timeout(session.timeout() / 2, self.parts.last_known.save(view.membership(), users.clone()));
            self.are_users_kept = mutant!(ConfirmUsersUnsaved) || matches!(save().await, Ok(Ok(())));
        }
        let said = view.live.get(&admitted.node).and_then(|live| live.users).unwrap_or(0);
        if self.are_users_kept && said != users.version {
            registry::users::acknowledge(session, admitted.node, users.version).await?;
        }
        Ok(())
    }
}

/// Renews the session and the lease, which is measured from when each renewal is sent. A renewal that times out is
/// abandoned and retried.
async fn renew(parts: &WatcherParts, session: &dyn Session, granted: Duration) -> Result<Infallible, SessionEnd> {
    let (usual, in_trouble) = (granted / RENEWALS, granted / RENEWALS_IN_TROUBLE);
    let (mut pause, patience) = (usual, granted.mul_f64(RENEWAL_SHARE));
    loop {
        sleep(pause).await;
        let (sent, period) = (now(), time_to_next_renewal(usual, parts.env.wall_ms()));
        let renewal = parts.lease.renew(&parts.env, granted, session.renew());
        pause = match timeout(patience, renewal).await {
            Ok(Ok(())) => period.saturating_sub(sent.elapsed()),
            Ok(Err(api::Error::SessionExpired)) => return Err(api::Error::SessionExpired.into()),
            Ok(Err(error)) => {
                log::info!("cannot renew the coordination session, retrying: {error}");
                in_trouble
            }
            Err(_) => {
                log::info!("cannot renew the coordination session, retrying: no answer in {} ms", patience.as_millis());
                in_trouble
            }
        };
    }
}

/// At most `period`. All nodes renew at its multiples on the wall clock, so that their log entries share appends.
fn time_to_next_renewal(period: Duration, wall_ms: u64) -> Duration {
    let late = Duration::from_millis(wall_ms % (period.as_millis() as u64).max(1));
    if late > period * 31 / 32 { period } else { period - late }
}
