//! Starting, stopping and using this process's Nookeeper replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_core::mutant;
use kv_wire::boxed;
use kv_wire::handshake::{Keeper, Refusal};
use kv_wire::net::Detached;
use kv_wire::tls::Transport;
use openraft::error::{InitializeError, RaftError};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::ask::LeaderClient;
use super::contact::Contact;
use super::elections::Rejections;
use super::first_election::FirstElection;
use super::leader::Leader;
use super::link::message::{self, Answer, Call, RaftCall};
use super::link::{LinkContext, Links, serve};
use super::network::{self, NetworkFactory, SharedMetrics};
use super::session;
use super::store::{self, History, OpenError};
use super::timing::Timing;
use super::types::{Endpoint, RaftId, Roster, Types};
use super::{Judge, elections, keepalive, roster, sole_voter};
use crate::api::{self, Service, Session};
use crate::state::State;

/// The arguments of [`Nookeeper::start`].
pub struct Parts {
    pub own: RaftId,
    pub endpoint: Endpoint,
    /// The configured addresses by node ID, tried when the registered ones fail.
    pub listed: BTreeMap<u32, String>,
    /// The replica's identity in handshakes. Its store and generation must match `own`.
    pub keeper: Keeper,
    /// Holds the log, vote and snapshot. Must never have belonged to another replica.
    pub database: redb::Database,
    pub timing: Timing,
    /// Seeds election timeouts and reconnect jitter. Should differ per replica and per start.
    pub seed: u64,
    pub judge: Judge,
    pub transport: Transport,
    /// The cluster name that peers must have.
    pub cluster: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("invalid Raft timing for the coordination service: {0}")]
    Timing(#[from] openraft::ConfigError),
    #[error("the coordination service failed to start: {0}")]
    Raft(#[from] openraft::error::Fatal<RaftId>),
}

/// Why the Raft cluster could not be initialized.
#[derive(Debug, thiserror::Error)]
pub enum FoundError {
    /// It was initialized with other voters, or they have changed since.
    #[error("the coordination service is already initialized with voters {}", list(voters))]
    Founded { voters: BTreeMap<RaftId, Endpoint> },
    #[error("{own} is not one of the initial voters")]
    NotAFounder { own: RaftId },
    #[error("the local Raft replica has failed: {cause}")]
    Failed { cause: String },
}

fn list(voters: &BTreeMap<RaftId, Endpoint>) -> String {
    let voters = voters.iter().map(|(id, endpoint)| format!("{id} at {}", endpoint.address));
    Vec::from_iter(voters).join(", ")
}

/// A shared, thread-safe handle to this process's replica.
#[derive(Clone)]
pub struct Nookeeper(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) endpoint: Endpoint,
    pub(super) raft: openraft::Raft<Types>,
    pub(super) asker: Arc<LeaderClient>,
    pub(super) contact: Arc<Contact>,
    desired: watch::Sender<Option<Roster>>,
    refused: watch::Receiver<Option<Refusal>>,
    pub(super) history: History,
    pub(super) is_diverged: watch::Sender<bool>,
    pub(super) stop: watch::Sender<bool>,
    runtime: Handle,
}

impl Nookeeper {
    /// Starts a replica on the current runtime, which must have timers and I/O enabled.
    #[boxed]
    pub async fn start(parts: Parts) -> Result<Nookeeper, StartError> {
        let Parts { own, endpoint, listed, keeper, database, timing, seed, judge, transport, cluster } = parts;
        let (log, machine) = store::open(database)?;
        let history = History::of(&log);
        if !mutant!(IgnoreDivergedMetadata) {
            history.end_leadership(own).map_err(OpenError::from)?;
        }
        let replica = machine.replica();
        let (stop, stopped) = watch::channel(false);
        let (refusals, refused) = watch::channel(None);
        let runtime = Handle::current();
        let links = Arc::new(Links::new(LinkContext {
            own,
            judge,
            listed,
            timing: timing.clone(),
            runtime: runtime.clone(),
            seed,
            keeper: watch::channel(keeper).0,
            refused: refusals,
            transport,
            cluster,
            stop: stopped.clone(),
        }));
        let (rejections, metrics) = (Rejections::default(), SharedMetrics::default());
        let networks = NetworkFactory {
            links: links.clone(),
            timing: timing.clone(),
            rejections: rejections.clone(),
            metrics: metrics.clone(),
        };
        let config = Arc::new(timing.raft().map_err(|error| *error)?);
        let raft = openraft::Raft::new(own, config, networks, log, machine).await?;
        metrics.get_or_init(|| raft.metrics());
        // Returns once the stored state is loaded and visible in the metrics.
        raft.is_initialized().await?;
        let leader = Arc::new(Leader::new(own, raft.clone(), replica.clone(), timing.clone()));
        let contact = Arc::new(Contact::new(own, raft.clone(), replica.clone(), timing.clone()));
        let (raft_too, stop_too) = (raft.clone(), stopped.clone());
        let asker = Arc::new(LeaderClient {
            own,
            raft: raft_too,
            replica,
            leader,
            links,
            timing,
            stop: stop_too,
            is_leaderless: false.into(),
        });
        let desired = watch::channel(None).0;
        let mut rng = StdRng::seed_from_u64(seed);
        let first = FirstElection::new(&asker, &mut rng);
        let is_diverged = watch::channel(false).0;
        runtime.spawn(housekeeping(
            asker.clone(),
            contact.clone(),
            desired.subscribe(),
            rejections,
            first,
            rng,
            stopped,
        ));
        Ok(Nookeeper(Arc::new(Inner {
            endpoint,
            raft,
            asker,
            contact,
            desired,
            refused,
            history,
            is_diverged,
            stop,
            runtime,
        })))
    }

    /// Whether this replica has a Raft membership, by initializing one or by being added to one.
    pub fn is_founded(&self) -> bool {
        let metrics = self.0.raft.server_metrics();
        let membership = metrics.borrow().membership_config.clone();
        membership.membership().voter_ids().next().is_some()
    }

    /// Initializes the Raft cluster with these voters. Any or all of them may call this; repeating it with the same
    /// voters is harmless.
    #[boxed]
    pub async fn found(&self, voters: BTreeMap<RaftId, Endpoint>) -> Result<(), FoundError> {
        match self.0.raft.initialize(voters.clone()).await {
            Ok(()) => Ok(()),
            Err(RaftError::Fatal(fatal)) => Err(FoundError::Failed { cause: fatal.to_string() }),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(FoundError::NotAFounder { own: self.0.asker.own })
            }
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                let present = self.voters();
                if present == voters { Ok(()) } else { Err(FoundError::Founded { voters: present }) }
            }
        }
    }

    /// Sets the desired membership. Every replica takes its peers' addresses from it, and the leader changes the Raft
    /// membership to match.
    pub fn set_roster(&self, roster: Roster) {
        self.0.asker.links.set_roster(&roster);
        self.0.desired.send_replace(Some(roster));
    }

    /// Sets whether this replica gives up the leadership, and lets the other voters stand first in elections.
    pub fn avoid_leadership(&self, avoids: bool) {
        self.0.asker.leader.is_unfit.store(avoids, Ordering::Relaxed);
    }

    /// Updates the identity for future handshakes, after the node has joined a cluster or received an ID.
    pub fn set_keeper(&self, keeper: Keeper) {
        self.0.asker.links.set_keeper(keeper);
    }

    /// Spawns a task on the replica's runtime to serve a link whose handshake with `from` is complete.
    pub fn serve(&self, from: Keeper, stream: Detached) {
        self.0.asker.links.meet(&from);
        let service = self.clone();
        let mut stop = self.0.stop.subscribe();
        let caller = RaftId { generation: from.generation, store: from.start.store };
        self.0.runtime.spawn(async move {
            let served = async {
                let answer = |body| {
                    let service = service.clone();
                    async move { service.answer(caller, body).await }
                };
                let on_receiving = || service.0.contact.on_receiving(caller);
                serve::serve(stream.attach()?, answer, on_receiving, service.0.asker.timing.silence() / 4).await
            };
            let served = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => Ok(()),
                served = served => served,
            };
            if let Err(error) = served {
                log::debug!("coordination link from {caller} closed: {error}");
            }
        });
    }

    /// Reads the local, possibly stale state. `look` blocks the state machine, so it must be short.
    pub fn with_state<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.0.asker.replica.read(look)
    }

    /// Subscribes to permanent refusals from peers: this store was rolled back, is a clone, belongs to another cluster,
    /// or predates a forced recovery.
    pub fn refused(&self) -> watch::Receiver<Option<Refusal>> {
        self.0.refused.clone()
    }

    /// Publishes a refusal that the node received on another connection.
    pub fn note_refusal(&self, refusal: Refusal) {
        self.0.asker.links.note_refusal(refusal);
    }

    /// Stops the replica. Its sessions remain on the other replicas until they time out, but their calls fail.
    #[boxed]
    pub async fn stop(&self) {
        self.0.stop.send_replace(true);
        self.0.contact.tell(false);
        if let Err(error) = self.0.raft.shutdown().await {
            log::error!("the coordination service did not shut down cleanly: {error}");
        }
    }

    /// Handles a request from another replica. Returns `None` if it is malformed.
    pub(super) async fn answer(&self, caller: RaftId, body: Bytes) -> Option<Bytes> {
        let answer = match message::decode(&body).ok()? {
            Call::Ask(ask) => Answer::Told(self.0.asker.leader.answer(ask).await),
            Call::Raft(call) => self.answer_raft(caller, call).await,
        };
        Some(message::encode(&answer))
    }

    async fn answer_raft(&self, caller: RaftId, call: RaftCall) -> Answer {
        let vote = match &call {
            RaftCall::Append(request) => request.vote,
            RaftCall::Vote(request) => request.vote,
            RaftCall::Snapshot(piece) => piece.vote,
        };
        if vote.leader_id().voted_for() != Some(caller) {
            return Answer::Failed { cause: format!("{caller} sent another replica's vote: {vote}") };
        }
        match self.stop_if_diverged(vote, &call).await {
            Ok(false) => {}
            Ok(true) => return Answer::Failed { cause: "its log contradicts the leader's".into() },
            Err(error) => return Answer::Failed { cause: error.to_string() },
        }
        if let RaftCall::Vote(request) = &call
            && let Some(answer) = sole_voter::answer(&self.0.raft, caller, request).await
        {
            return answer;
        }
        // The time that this replica's disk takes must not count as the leader's silence.
        if matches!(&call, RaftCall::Append(request) if !request.entries.is_empty()) {
            self.0.contact.on_receiving(caller);
        }
        let answer = network::answer(&self.0.raft, call).await;
        let follows = match &answer {
            Answer::Append(response) => !matches!(response, openraft::raft::AppendEntriesResponse::HigherVote(_)),
            Answer::Snapshot(response) => response.vote == vote,
            _ => false,
        };
        if follows {
            self.0.contact.touch();
        }
        answer
    }

    pub fn voters(&self) -> BTreeMap<RaftId, Endpoint> {
        let metrics = self.0.raft.server_metrics();
        let membership = metrics.borrow().membership_config.clone();
        let membership = membership.membership();
        let endpoint = |id| membership.get_node(&id).map(|node| (id, node.clone()));
        membership.voter_ids().filter_map(endpoint).collect()
    }
}

impl Service for Nookeeper {
    fn open(&self, timeout: Duration) -> api::Answer<'_, Box<dyn Session>> {
        Box::pin(session::open(self.0.asker.clone(), timeout))
    }
}

/// Runs the background tasks until the replica stops.
async fn housekeeping(
    asker: Arc<LeaderClient>,
    contact: Arc<Contact>,
    desired: watch::Receiver<Option<Roster>>,
    rejections: Rejections,
    first: FirstElection,
    rng: StdRng,
    mut stop: watch::Receiver<bool>,
) {
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => (),
        () = contact.watch() => (),
        () = elections::stand(&asker, &contact, &rejections, first, rng) => (),
        () = keepalive::run(&asker) => (),
        () = asker.leader.send_heartbeats() => (),
        () = asker.leader.end_sessions() => (),
        () = roster::follow(asker.own, &asker.raft, &asker.links, desired, &asker.timing) => (),
    }
}
