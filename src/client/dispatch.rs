//! The attempt loop of a request: failover, hedging and backoff.

use std::sync::Arc;
use std::time::Duration;

use kv_core::backoff::Backoff;
use kv_core::id::{NodeId, Partition};
use kv_core::request::{Answer, Request};
use kv_wire::boxed;
use kv_wire::collection::ReadMode;
use kv_wire::list::{ListPage, ListRequest};
use tokio::time::{Instant, sleep, sleep_until};

use super::ClientError;
use super::link::{Link, LinkError, LinkRequest, LinkResponse, Rank};
use super::retry::{Next, Outcome, next_step};
use super::topology::{Topology, View};

/// A read is also sent to a second node after this delay or half its remaining time, whichever is shorter.
const HEDGE_AFTER: Duration = Duration::from_millis(200);
/// While other nodes are available, a request waits only `connect_timeout` divided by this for a connection.
const CONNECT_WAIT_DIVISOR: u32 = 4;
/// Backoff before all nodes are tried again; grows linearly with each round.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// How many times the backoff for an overloaded node doubles.
const GROWTH_MAX: u32 = 5;
const WAIT_MIN: Duration = Duration::from_millis(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Returns the answer and the address of the node that sent it.
pub(crate) async fn perform(
    topology: &Arc<Topology>,
    request: Request,
    timeout: Option<Duration>,
) -> Result<(Answer, String), ClientError> {
    let timeout = timeout.unwrap_or(topology.settings().timeout).min(TIMEOUT_MAX);
    let is_repeatable = request.operation.is_repeatable() || ReadMode::of(&request.operation).is_some();
    let mut attempts = Attempts::new(topology, timeout);
    loop {
        let view = topology.view();
        let Some(link) = view.pick(request.operation.key(), request.options.replicas.limit(), &attempts.tried) else {
            attempts.next_round().await?;
            continue;
        };
        let (link, outcome) = attempts.ask(&view, link, &request).await;
        match next_step(!is_repeatable, link.address(), timeout, outcome) {
            Next::Finish(result) => return result.map(|answer| (answer, link.address().to_string())),
            Next::Unreached(reason) => attempts.unreached(link, reason),
            Next::Elsewhere(error) => attempts.elsewhere(link, error)?,
            Next::Refresh(epoch, error) => {
                attempts.spend(error)?;
                // A failed refresh only costs another redirect, and the next attempt reports any real error.
                let _ = topology.refresh(Some(epoch), Some(link), attempts.deadline).await;
                attempts.tried.clear();
            }
            Next::After(pause, error) => attempts.overloaded(&link, pause, error).await?,
        }
    }
}

/// Fetches the page after `done` complete partitions, preferably from a primary of the next one.
#[boxed(Sync)]
pub(crate) async fn list(topology: &Arc<Topology>, request: &ListRequest, done: u32) -> Result<ListPage, ClientError> {
    let timeout = topology.settings().timeout;
    let mut attempts = Attempts::new(topology, timeout);
    loop {
        let view = topology.view();
        let ring = &view.report.ring;
        let partition = Partition((done % ring.partitions()) as u16);
        let Some(link) = view.pick_owner(partition, ring.replication, done as usize, &attempts.tried) else {
            attempts.next_round().await?;
            continue;
        };
        let outcome = match link.ask(LinkRequest::List(request.clone()), attempts.deadline, None).await {
            Ok(LinkResponse::Listed { epoch, result }) => {
                topology.saw_epoch(epoch);
                Outcome::Answered(result)
            }
            other => unanswered(other),
        };
        match next_step(false, link.address(), timeout, outcome) {
            Next::Finish(result) => return result,
            Next::Unreached(reason) => attempts.unreached(link, reason),
            Next::Elsewhere(error) | Next::Refresh(_, error) => attempts.elsewhere(link, error)?,
            Next::After(pause, error) => attempts.overloaded(&link, pause, error).await?,
        }
    }
}

/// A response and the link that it arrived on.
type LinkResult = Result<(LinkResponse, Arc<Link>), ClientError>;

/// Sends a request to `node`. Without one it tries each node in turn, so the request must be idempotent.
#[boxed(Sync)]
pub(crate) async fn ask(topology: &Arc<Topology>, node: Option<NodeId>, request: LinkRequest) -> LinkResult {
    match node {
        Some(node) => ask_node(topology, node, request).await,
        None => ask_any(topology, request).await,
    }
}

async fn ask_any(topology: &Arc<Topology>, request: LinkRequest) -> LinkResult {
    let timeout = topology.settings().timeout;
    let mut attempts = Attempts::new(topology, timeout);
    loop {
        let Some(link) = topology.view().pick_any(&attempts.tried) else {
            attempts.next_round().await?;
            continue;
        };
        match link.ask(request.clone(), attempts.deadline, None).await {
            Err(LinkError::NotSent(reason) | LinkError::Lost(reason)) => attempts.unreached(link, reason),
            response => return with_link(response, link, timeout),
        }
    }
}

async fn ask_node(topology: &Arc<Topology>, node: NodeId, request: LinkRequest) -> LinkResult {
    const REFRESH_PAUSE: Duration = Duration::from_millis(50);
    let timeout = topology.settings().timeout;
    let deadline = Instant::now() + timeout;
    loop {
        let link = topology.node(node, deadline).await?;
        let response = link.ask(request.clone(), Instant::now() + timeout, None).await;
        let Some(other) = link.node().filter(|answers| *answers != node) else {
            return with_link(response, link, timeout);
        };
        // Another node has taken this address, so the cached ring is stale.
        if Instant::now() >= deadline {
            let reason = format!("this address belongs to node {other}, not node {node}");
            return Err(ClientError::Connect { tried: vec![(link.address().into(), reason)] });
        }
        sleep(REFRESH_PAUSE).await;
        topology.refresh(None, None, deadline).await?;
    }
}

fn with_link(response: Result<LinkResponse, LinkError>, link: Arc<Link>, after: Duration) -> LinkResult {
    match response {
        Ok(response) => Ok((response, link)),
        Err(LinkError::NotSent(reason) | LinkError::Lost(reason)) => {
            Err(ClientError::Connect { tried: vec![(link.address().into(), reason)] })
        }
        Err(LinkError::Late { .. }) => Err(ClientError::Timeout { address: link.address().into(), after }),
    }
}

/// The outcome of an attempt that got no response of the expected type.
fn unanswered<T>(response: Result<LinkResponse, LinkError>) -> Outcome<T> {
    match response {
        Ok(_) => Outcome::Lost("the node sent an unexpected response".into()),
        Err(LinkError::NotSent(reason)) => Outcome::NotSent(reason),
        Err(LinkError::Lost(reason)) => Outcome::Lost(reason),
        Err(LinkError::Late { sent }) => Outcome::Late { sent },
    }
}

/// The retry state of one request.
struct Attempts<'t> {
    topology: &'t Arc<Topology>,
    deadline: Instant,
    halfway: Instant,
    /// Nodes tried in this round.
    tried: Vec<Arc<Link>>,
    /// Addresses that were unreachable in this round, with the reasons.
    unreached: Vec<(String, String)>,
    /// The last error that a node returned.
    last: Option<ClientError>,
    rounds: u32,
    /// Overload responses so far.
    refusals: u32,
    retries_left: u32,
}

impl<'t> Attempts<'t> {
    fn new(topology: &'t Arc<Topology>, timeout: Duration) -> Attempts<'t> {
        topology.budget().earn();
        let now = Instant::now();
        topology.poll_hints_if_due(now);
        Attempts {
            topology,
            deadline: now + timeout,
            halfway: now + timeout / 2,
            tried: Vec::new(),
            unreached: Vec::new(),
            last: None,
            rounds: 0,
            refusals: 0,
            retries_left: topology.settings().retries,
        }
    }

    /// Sends the request. A slow read is hedged to a second node, and the first success wins.
    async fn ask(&self, view: &View, link: Arc<Link>, request: &Request) -> (Arc<Link>, Outcome<Answer>) {
        let first = self.attempt(view, &link, request);
        if request.operation.is_write() {
            return (link.clone(), first.await);
        }
        tokio::pin!(first);
        let wait = HEDGE_AFTER.min(self.deadline.saturating_duration_since(Instant::now()) / 2);
        tokio::select! {
            biased;
            outcome = &mut first => return (link.clone(), outcome),
            () = sleep(wait) => link.was_slow(),
        }
        let other = self.alternative(view, &link, request).filter(|_| self.topology.budget().spend());
        let Some(other) = other else { return (link.clone(), first.await) };
        let second = self.attempt(view, &other, request);
        tokio::pin!(second);
        tokio::select! {
            biased;
            outcome = &mut first => match outcome {
                Outcome::Answered(Ok(_)) => (link.clone(), outcome),
                _ => (other.clone(), second.await),
            },
            outcome = &mut second => match outcome {
                Outcome::Answered(Ok(_)) => (other.clone(), outcome),
                _ => (link.clone(), first.await),
            },
        }
    }

    async fn attempt(&self, view: &View, link: &Arc<Link>, request: &Request) -> Outcome<Answer> {
        let ask = LinkRequest::Call { epoch: view.report.ring.epoch, request: request.clone() };
        let waits = !link.is_connected() && self.alternative(view, link, request).is_some();
        let wait = waits.then(|| self.topology.settings().connect_timeout / CONNECT_WAIT_DIVISOR);
        match link.ask(ask, self.deadline, wait).await {
            Ok(LinkResponse::Answer { epoch, result }) => {
                self.topology.saw_epoch(epoch);
                Outcome::Answered(result)
            }
            other => unanswered(other),
        }
    }

    /// Another untried node that is ready.
    fn alternative(&self, view: &View, link: &Arc<Link>, request: &Request) -> Option<Arc<Link>> {
        let tried: Vec<_> = self.tried.iter().chain([link]).cloned().collect();
        view.pick(request.operation.key(), request.options.replicas.limit(), &tried)
            .filter(|other| other.rank() <= Rank::Avoided)
    }

    fn unreached(&mut self, link: Arc<Link>, reason: String) {
        self.unreached.push((link.address().into(), reason));
        self.tried.push(link);
        self.topology.saw_failure();
    }

    /// Moves on to another node, or fails with `error` if none is ready.
    fn elsewhere(&mut self, link: Arc<Link>, error: ClientError) -> Result<(), ClientError> {
        self.tried.push(link);
        self.topology.saw_failure();
        if self.topology.view().pick_any(&self.tried).is_none_or(|other| other.rank() > Rank::Avoided) {
            return Err(error);
        }
        self.last = Some(error.clone());
        self.spend(error)
    }

    /// Uses one retry, or fails with `error`.
    fn spend(&mut self, error: ClientError) -> Result<(), ClientError> {
        let left = self.retries_left.checked_sub(1).filter(|_| Instant::now() < self.deadline);
        self.retries_left = left.ok_or(error)?;
        Ok(())
    }

    /// Every node was tried: backs off before the next round, or gives up.
    async fn next_round(&mut self) -> Result<(), ClientError> {
        let error = match self.last.take() {
            Some(error) => error,
            None => ClientError::Connect { tried: std::mem::take(&mut self.unreached) },
        };
        self.rounds += 1;
        self.spend(error.clone())?;
        let pause = self.topology.jittered(ROUND_PAUSE * self.rounds);
        self.wait(pause, error).await?;
        self.unreached.clear();
        self.tried.clear();
        Ok(())
    }

    /// Waits for an overloaded node's retry delay, with exponential backoff and jitter.
    async fn overloaded(&mut self, link: &Link, pause: Duration, error: ClientError) -> Result<(), ClientError> {
        link.was_overloaded();
        let pause = Backoff::new(pause.max(WAIT_MIN), Duration::MAX).delay(self.refusals.min(GROWTH_MAX));
        let pause = pause + self.topology.jittered(pause / 2);
        self.refusals += 1;
        // A retry in the second half of the timeout would probably be too late and only add load.
        if Instant::now() + pause >= self.halfway || !self.topology.budget().spend() {
            return Err(error);
        }
        self.wait(pause, error).await
    }

    async fn wait(&mut self, pause: Duration, error: ClientError) -> Result<(), ClientError> {
        let until = Instant::now() + pause.max(WAIT_MIN);
        if until >= self.deadline {
            return Err(error);
        }
        sleep_until(until).await;
        Ok(())
    }
}
