//! One session after the other.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout, timeout_at};

use super::WatcherParts;
use crate::coordination::api::{self, Session, SessionState, Watch};
use crate::coordination::registry::{self, Admitted, Error, View};
use crate::coordination::watch::Watched;
use crate::core::id::{Epoch, Start};
use crate::mutant;
use crate::node::env::{Purpose, now};
use crate::node::ring_manager::{Adopt, NewMembership};

/// The first pause after a failure; each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A session is renewed so often within its timeout.
const RENEWALS: u32 = 4;
/// After a renewal that failed the next one comes so much sooner.
const RENEWALS_IN_TROUBLE: u32 = 16;
/// A new ring is read at once. Other news, mostly how far nodes are with one, may wait for more of its kind: to read all costs a
/// millisecond or two, on all nodes in the same moment.
const GATHER: Duration = Duration::from_millis(200);
/// The random stream of the backoff, apart from those of the links.
const PLACE: u64 = u64::MAX;

/// Why a session is given up.
#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error(transparent)]
    Registry(#[from] Error),
    #[error("no answer in {} s", .0.as_secs_f32())]
    NoAnswer(Duration),
    /// What it accepted by an older ring is not durable yet. The others must not wait for it for ever, and may go on without it
    /// once it has no lease.
    #[error("writes accepted under an older ring were not persisted within {} s; the cluster continues without this node", .0.as_secs_f32())]
    Behind(Duration),
    #[error("{0}")]
    Ring(#[from] crate::node::ring_manager::NotPublished),
    #[error("the node is stopping")]
    Stopping(#[from] actix::MailboxError),
}

impl From<api::Error> for SessionEnd {
    fn from(error: api::Error) -> SessionEnd {
        SessionEnd::Registry(error.into())
    }
}

/// Holds sessions until the registry says that this store is not the node's any more, or the node stops.
pub(super) async fn hold_sessions(parts: WatcherParts) {
    let rng = parts.env.rng(PLACE, Purpose::Reconnect);
    let mut watcher = Watcher {
        backoff: Backoff { rng, next: PAUSE_MIN },
        published: None,
        adopted: None,
        are_users_kept: true,
        compared: false,
        reader: registry::Reader::default(),
        parts,
    };
    loop {
        let Err(ended) = watcher.hold_session().await;
        // All that could extend it is gone with the session.
        watcher.parts.lease.end();
        let session = watcher.parts.session.swap(None);
        match ended {
            SessionEnd::Registry(Error::Verdict(verdict)) => {
                log::info!("this node cannot continue with its store: {verdict}");
                return watcher.parts.listener.refused(&verdict);
            }
            SessionEnd::Stopping(_) => return,
            SessionEnd::Registry(Error::NotFounded) => log::info!("waiting for the cluster to be created"),
            ref ended => log::warn!("this node has no session with the coordination service: {ended}"),
        }
        let is_behind = matches!(ended, SessionEnd::Behind(_));
        if let Some(session) = session.filter(|session| *session.state().borrow() != SessionState::Expired) {
            // Whatever is left of it is of no use any more; the service ends it by its timeout if this does not reach it.
            drop(timeout(PAUSE_MAX, session.close()).await);
        }
        if is_behind && watcher.parts.ring_manager.send(Adopt).await.is_err() {
            return;
        }
        watcher.backoff.pause().await;
    }
}

struct Watcher {
    parts: WatcherParts,
    backoff: Backoff,
    /// The newest ring that was passed on and kept.
    published: Option<Epoch>,
    /// The newest ring by which alone this node works.
    adopted: Option<Epoch>,
    /// Whether the published users are those on the disk.
    are_users_kept: bool,
    /// Whether the configuration was compared with what the service keeps.
    compared: bool,
    /// What was read last.
    reader: registry::Reader,
}

impl Watcher {
    /// Opens a session and takes part until it ends. It is published from the beginning, so that it can be closed.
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

    /// What comes before the first strict request: the service is caught up with, the start registered, the ring loaded and
    /// acknowledged, and only then the lease extended.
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
                // A disk that was full may have room again.
                false => timeout(session.timeout(), watch.changed()).await.unwrap_or(Ok(()))?,
            }
            self.gather(session, &mut *watch).await?;
            while let Err(ended) = self.refresh(session, admitted).await {
                match ended {
                    SessionEnd::Registry(error) if error.retryable() => {
                        log::info!("cannot read the cluster metadata, retrying: {error}")
                    }
                    ended => return Err(ended),
                }
                self.backoff.pause().await;
            }
            self.backoff.reset();
        }
    }

    /// Something has changed: returns when it should be read.
    async fn gather(&self, session: &dyn Session, watch: &mut dyn Watch) -> Result<(), SessionEnd> {
        let until = now() + GATHER;
        // Whoever reads all tells what is wrong.
        while !self.reader.is_ring_new(session).await.unwrap_or(true) {
            match timeout_at(until, watch.changed()).await {
                Ok(changed) => changed?,
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Reads the registry, judges oneself, and passes on what is new. The ring is acknowledged once this node works by it alone.
    async fn refresh(&mut self, session: &dyn Session, admitted: &Admitted) -> Result<(), SessionEnd> {
        let start = Start { store: admitted.store, ..self.parts.joiner.start };
        loop {
            let view = Arc::new(self.reader.read(session).await?);
            registry::judge(view.stores.get(&start.store), start).map_err(Error::from)?;
            // Before the ring: with its first one a node begins to serve.
            self.publish_users(session).await?;
            let (parts, epoch) = (&self.parts, view.ring.epoch);
            if self.published != Some(epoch) {
                let membership = view.membership();
                parts.ring_manager.send(NewMembership(membership.clone())).await??;
                drop(parts.last_known.save(membership, parts.users.load_full()));
                self.published = Some(epoch);
            }
            if !std::mem::replace(&mut self.compared, true) {
                registry::differences(&view, &parts.config.cluster).iter().for_each(|told| log::warn!("{told}"));
            }
            parts.listener.seen(&view);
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
            // Somebody deleted the live entry, or took this node for gone and out of the ring.
            registry::register(session, &parts.joiner, parts.env.wall_ms()).await?;
        }
    }

    async fn publish_users(&mut self, session: &dyn Session) -> Result<(), SessionEnd> {
        match self.reader.users(session).await {
            Ok(users) => self.are_users_kept &= self.parts.users.swap(users.clone()) == users,
            Err(error @ Error::Malformed { .. }) => {
                log::error!("cannot decode the users; enforcing the last known users and permissions: {error}")
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Says by which users this node goes, once no restart can take it back to earlier ones.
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

/// Renews the session, and with it the lease, from the sending of each renewal. One without an answer is given up and sent anew.
async fn renew(parts: &WatcherParts, session: &dyn Session, granted: Duration) -> Result<Infallible, SessionEnd> {
    let (usual, in_trouble) = (granted / RENEWALS, granted / RENEWALS_IN_TROUBLE);
    let mut pause = usual;
    loop {
        sleep(pause).await;
        let renewal = parts.lease.renew(&parts.env, granted, session.renew());
        pause = match timeout(usual, renewal).await {
            Ok(Ok(())) => usual,
            Ok(Err(api::Error::SessionExpired)) => return Err(api::Error::SessionExpired.into()),
            Ok(Err(error)) => {
                log::info!("cannot renew the coordination session, retrying: {error}");
                in_trouble
            }
            Err(_) => {
                log::info!("cannot renew the coordination session, retrying: no answer in {} ms", usual.as_millis());
                in_trouble
            }
        };
    }
}

/// Growing backoff with jitter, so that nodes that failed together do not try again together.
struct Backoff {
    rng: StdRng,
    next: Duration,
}

impl Backoff {
    async fn pause(&mut self) {
        let pause = self.next.mul_f64(self.rng.random_range(0.5..=1.0));
        self.next = (self.next * 2).min(PAUSE_MAX);
        sleep(pause).await;
    }

    fn reset(&mut self) {
        self.next = PAUSE_MIN;
    }
}
