//! Routing: the client's copy of the ring and its links to the members.
//!
//! All clients prefer the same primary for a key, so that its writers share a coordinator. The choice depends on the
//! key's hash, which spreads the load. Nodes that are down or slow come last. A client in a zone prefers the
//! nodes of that zone.
//!
//! The ring is refreshed in the background when a response carries a newer epoch or a node fails. It is refreshed
//! before the next attempt when a key has moved or a request names an unknown node. A client that is in use also asks
//! every few seconds which nodes are slow or cordoned, and which lead the shards of transactional buckets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::key::Key;
use kv_core::ring::{Member, Ring};
use kv_core::sync::lock;
use kv_wire::boxed;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::group::{ShardRoute, ShardRoutes};
use kv_wire::report::{Inspect, Inspection, RingReport};
use kv_wire::resolver;
use kv_wire::servers::is_same_place;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::ClientError;
use super::budget::Budget;
use super::builder::Settings;
use super::link::{ConnectOptions, Link, LinkError, LinkRequest, LinkResponse, Rank, Relay};

/// Delay before the next node is also asked for the ring.
const STAGGER: Duration = Duration::from_millis(150);
/// Minimum time between refreshes that node failures trigger.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
const HINTS_POLL: Duration = Duration::from_secs(2);
/// How long a member's advertised address is tried alone if the client seems to be behind a forwarded port.
const FORWARDED_HEAD_START: Duration = Duration::from_millis(100);

pub(crate) struct Topology {
    links: LinkFactory,
    budget: Budget,
    state: Mutex<State>,
    /// Serializes refreshes.
    refresh_lock: tokio::sync::Mutex<()>,
    is_refreshing: AtomicBool,
}

struct LinkFactory {
    settings: Settings,
    cluster: Arc<OnceLock<String>>,
    /// The address that relays connections, and the head start of direct ones.
    relay: Option<(String, Duration)>,
}

struct State {
    view: Arc<View>,
    refreshed_at: Instant,
    next_poll: Instant,
    rng: SmallRng,
}

/// An immutable ring with links to its members.
pub(crate) struct View {
    pub report: Arc<RingReport>,
    members: BTreeMap<StoreId, Arc<Link>>,
    /// The addresses that the application gave. A last resort, because the members' advertised addresses may be
    /// unreachable from here.
    seeds: Vec<Arc<Link>>,
    /// The members in the client's zone, unless those are all.
    near: BTreeSet<StoreId>,
    /// Any node forwards a request to its leader, so these may be outdated or missing.
    routes: Mutex<ShardRoutes>,
}

impl Topology {
    /// Fetches the ring from any of the configured servers.
    #[boxed(Sync)]
    pub async fn discover(settings: Settings) -> Result<Topology, ClientError> {
        let cluster = Arc::new(OnceLock::new());
        if let Some(name) = &settings.cluster {
            cluster.get_or_init(|| name.clone());
        }
        let mut rng = settings.seed.map_or_else(rand::make_rng, SmallRng::seed_from_u64);
        let mut links = LinkFactory { settings, cluster, relay: None };
        let seeds: Vec<Arc<Link>> = links.settings.servers.iter().map(|s| links.open(s, None, &mut rng)).collect();
        let deadline = Instant::now() + links.settings.timeout;
        let (report, seed) = ask_for_ring(seeds.clone(), None, deadline).await?;
        links.cluster.get_or_init(|| report.cluster.clone());
        links.settings.zone = own_zone(&links.settings, &report.ring, &seeds, &seed);
        if links.settings.relay {
            let member = seed.node().and_then(|node| report.ring.node(node));
            let is_forwarded = member.is_none_or(|member| !is_same_place(&member.address, seed.address()));
            let head_start = if is_forwarded { FORWARDED_HEAD_START } else { links.settings.connect_timeout };
            links.relay = Some((seed.address().into(), head_start));
        }
        let view = View::new(report, seeds, &BTreeMap::new(), &links, &mut rng);
        // A short-lived client, such as `kv-cli`, needs this before its first request.
        view.update_hints(&seed, deadline).await;
        let state = Mutex::new(State {
            view: Arc::new(view),
            refreshed_at: Instant::now(),
            next_poll: Instant::now() + HINTS_POLL,
            rng,
        });
        let refresh_lock = tokio::sync::Mutex::new(());
        let (budget, is_refreshing) = (Budget::default(), AtomicBool::new(false));
        let topology = Topology { links, budget, state, refresh_lock, is_refreshing };
        // Such a node may have lost the coordination service, and then has an outdated ring.
        if seed.rank() == Rank::Avoided
            && let Err(error) = topology.refresh(None, None, deadline).await
        {
            log::debug!("cannot refresh the ring: {error}");
        }
        Ok(topology)
    }

    pub fn settings(&self) -> &Settings {
        &self.links.settings
    }

    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    pub fn view(&self) -> Arc<View> {
        lock(&self.state).view.clone()
    }

    /// The link to a node. Refreshes the ring first if the node is unknown, because it may have just joined.
    pub async fn node(&self, node: NodeId, deadline: Instant) -> Result<Arc<Link>, ClientError> {
        if self.view().node(node).is_none()
            && let Err(error) = self.refresh(None, None, deadline).await
        {
            log::debug!("cannot refresh the ring: {error}");
        }
        self.view().node(node).cloned().ok_or(ClientError::UnknownNode(node))
    }

    pub fn jittered(&self, pause: Duration) -> Duration {
        pause.mul_f64(lock(&self.state).rng.random_range(0.5..1.5))
    }

    /// Fetches a ring with at least the epoch `wanted`, trying `first` before the other nodes.
    #[boxed(Sync)]
    pub async fn refresh(
        &self,
        wanted: Option<Epoch>,
        first: Option<Arc<Link>>,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        let _guard = self.refresh_lock.lock().await;
        let view = self.view();
        if wanted.is_some_and(|epoch| view.report.ring.epoch >= epoch) {
            return Ok(());
        }
        let mut candidates: Vec<Arc<Link>> = view.members.values().chain(&view.seeds).cloned().collect();
        candidates.sort_by_key(|link| link.rank());
        let (report, _) = ask_for_ring(first.into_iter().chain(candidates).collect(), wanted, deadline).await?;
        let mut state = lock(&self.state);
        state.refreshed_at = Instant::now();
        if report.ring.epoch > view.report.ring.epoch {
            log::info!("the ring is at epoch {}", report.ring.epoch);
            let fresh = View::new(report, view.seeds.clone(), &view.members, &self.links, &mut state.rng);
            *lock(&fresh.routes) = lock(&view.routes).clone();
            state.view = Arc::new(fresh);
        }
        Ok(())
    }

    /// Refreshes in the background if a response carried a newer epoch.
    pub fn saw_epoch(self: &Arc<Self>, epoch: Epoch) {
        if epoch > self.view().report.ring.epoch {
            self.refresh_in_background(Some(epoch));
        }
    }

    /// Refreshes in the background, because a failed node may have left the ring.
    pub fn saw_failure(self: &Arc<Self>) {
        let recent = lock(&self.state).refreshed_at.elapsed() < REFRESH_PAUSE;
        if !recent {
            self.refresh_in_background(None);
        }
    }

    pub fn poll_hints_if_due(&self, now: Instant) {
        let mut state = lock(&self.state);
        if now < state.next_poll {
            return;
        }
        state.next_poll = now + HINTS_POLL;
        let view = state.view.clone();
        tokio::spawn(async move {
            let connected = view.members.values().chain(&view.seeds).filter(|link| link.is_connected());
            if let Some(link) = connected.min_by_key(|link| link.rank()) {
                view.update_hints(link, now + HINTS_POLL).await;
            }
        });
    }

    fn refresh_in_background(self: &Arc<Self>, wanted: Option<Epoch>) {
        if self.is_refreshing.swap(true, Ordering::AcqRel) {
            return;
        }
        let topology = self.clone();
        tokio::spawn(async move {
            let deadline = Instant::now() + topology.settings().timeout;
            if let Err(error) = topology.refresh(wanted, None, deadline).await {
                log::debug!("cannot refresh the ring: {error}");
            }
            topology.is_refreshing.store(false, Ordering::Release);
        });
    }
}

impl View {
    fn new(
        report: RingReport,
        seeds: Vec<Arc<Link>>,
        before: &BTreeMap<StoreId, Arc<Link>>,
        links: &LinkFactory,
        rng: &mut SmallRng,
    ) -> View {
        let known: BTreeMap<&str, &Arc<Link>> =
            before.values().chain(&seeds).map(|link| (link.address(), link)).collect();
        let mut link_to = |member: &Member| {
            let known = known.get(member.address.as_str()).copied();
            let reusable = match links.relay {
                None => known,
                // A link with a relay belongs to one store, and a forwarded seed port may lead to any node.
                Some(_) => before.get(&member.store).filter(|link| link.address() == member.address).or_else(|| {
                    let is_seed = |link: &&Arc<Link>| seeds.iter().any(|seed| Arc::ptr_eq(seed, link));
                    known.filter(is_seed).filter(|seed| seed.node().is_none_or(|node| node == member.node))
                }),
            };
            reusable.cloned().unwrap_or_else(|| links.open(&member.address, Some(member), rng))
        };
        let members = report.ring.members().iter().map(|member| (member.store, link_to(member))).collect();
        let is_near = |member: &&Member| links.settings.zone.as_ref() == Some(&member.zone);
        let mut near = BTreeSet::from_iter(report.ring.members().iter().filter(is_near).map(|member| member.store));
        if near.len() == report.ring.members().len() {
            near.clear();
        }
        View { report: Arc::new(report), members, seeds, near, routes: Mutex::default() }
    }

    async fn update_hints(&self, link: &Link, deadline: Instant) {
        if let Some(ClientResponse::AvoidedNodes(nodes)) =
            link.ask_optional(ClientRequest::AvoidedNodes, deadline).await
        {
            self.avoid(&|node| nodes.contains(&node));
        } else if let Some(ClientResponse::Impaired(nodes)) = link.ask_optional(ClientRequest::Impaired, deadline).await
        {
            self.avoid(&|node| nodes.get(&node).is_some_and(|impairment| impairment.fitness().is_avoided()));
        }
        if self.report.buckets.values().any(|bucket| bucket.transactions)
            && let Some(ClientResponse::ShardRoutes(routes)) =
                link.ask_optional(ClientRequest::ShardRoutes, deadline).await
        {
            *lock(&self.routes) = routes;
        }
    }

    fn avoid(&self, is_avoided: &dyn Fn(NodeId) -> bool) {
        for seed in &self.seeds {
            seed.set_avoided(seed.node().is_some_and(is_avoided));
        }
        for (store, link) in &self.members {
            link.set_avoided(is_avoided(self.report.ring.node_of(*store)));
        }
    }

    /// The best untried node for a key.
    pub fn pick(&self, key: &Key, n: Option<u8>, tried: &[Arc<Link>]) -> Option<Arc<Link>> {
        let partition = self.report.ring.partition_of(key);
        let (n, preferred) = (self.replicas(key, n), key.token().0 as usize);
        self.pick_leader(key, tried)
            .or_else(|| self.pick_near(partition, n, tried))
            .or_else(|| self.pick_owner(partition, n, preferred, tried))
    }

    /// The leader of the key's shard for a first attempt, unless it is in another zone than the client.
    fn pick_leader(&self, key: &Key, tried: &[Arc<Link>]) -> Option<Arc<Link>> {
        let routes = lock(&self.routes);
        let shards = routes.get(str::from_utf8(&key.bucket).ok()?).filter(|shards| shards.len() > 1)?;
        let store = self.report.ring.node(*ShardRoute::of_key(shards, &key.name)?.nodes.first()?)?.store;
        let is_near = self.near.is_empty() || self.near.contains(&store);
        // Another node would only forward the request to an overloaded leader.
        self.members.get(&store).filter(|link| tried.is_empty() && is_near && link.rank() <= Rank::Overloaded).cloned()
    }

    /// An untried node of the client's zone that is not down, best a primary. Another zone may lack its latest writes.
    fn pick_near(&self, partition: Partition, n: u8, tried: &[Arc<Link>]) -> Option<Arc<Link>> {
        self.near.first()?;
        let primaries = self.report.ring.primaries(partition, n).filter(|store| self.near.contains(store));
        let links = primaries.chain(self.near.iter().copied()).filter_map(|store| self.members.get(&store));
        let untried = links.filter(|link| !tried.iter().any(|t| t.address() == link.address()));
        untried.min_by_key(|link| link.rank()).filter(|link| link.rank() != Rank::Down).cloned()
    }

    /// The best untried node for a partition. `preferred` is any number; it breaks ties between primaries.
    pub fn pick_owner(&self, partition: Partition, n: u8, preferred: usize, tried: &[Arc<Link>]) -> Option<Arc<Link>> {
        let untried = |link: &&Arc<Link>| !tried.iter().any(|t| t.address() == link.address());
        let ring = &self.report.ring;
        let owners = ring.owners(partition).take(n as usize);
        let preferred = preferred % owners.len().max(1);
        let owners = owners.clone().skip(preferred).chain(owners.take(preferred)).map(|m| m.store);
        let links = owners.filter_map(|store| self.members.get(&store)).filter(untried);
        let best = links.min_by_key(|link| link.rank());
        if let Some(owner) = best
            && owner.rank() <= Rank::Overloaded
        {
            return Some(owner.clone());
        }
        let others = ring.preference(partition, n).fallbacks;
        let others = others.iter().filter_map(|store| self.members.get(store)).filter(untried);
        let member = best.into_iter().chain(others).min_by_key(|link| link.rank());
        let seed = self.seeds.iter().filter(untried).min_by_key(|link| link.rank());
        // A forwarded port or load balancer that works is better than a member that does not.
        let is_member = |seed: &Arc<Link>| self.members.values().any(|link| Arc::ptr_eq(link, seed));
        let is_better = |seed: &&Arc<Link>| {
            member.is_none_or(|member| seed.rank() < member.rank() && seed.is_connected() && !is_member(seed))
        };
        seed.filter(is_better).or(member).cloned()
    }

    pub fn pick_any(&self, tried: &[Arc<Link>]) -> Option<Arc<Link>> {
        let all = self.members.values().chain(&self.seeds);
        all.filter(|link| !tried.iter().any(|t| t.address() == link.address())).min_by_key(|link| link.rank()).cloned()
    }

    pub fn node(&self, node: NodeId) -> Option<&Arc<Link>> {
        self.report.ring.node(node).and_then(|member| self.members.get(&member.store))
    }

    /// The request's effective N.
    fn replicas(&self, key: &Key, n: Option<u8>) -> u8 {
        let bucket = std::str::from_utf8(&key.bucket).ok().and_then(|name| self.report.buckets.get(name));
        let most = bucket.and_then(|b| b.n).unwrap_or(self.report.ring.replication);
        n.unwrap_or(most).clamp(1, most.max(1))
    }
}

impl LinkFactory {
    /// `member` is the node that is expected at `address`, if that is known.
    fn open(&self, address: &str, member: Option<&Member>, rng: &mut SmallRng) -> Arc<Link> {
        let settings = &self.settings;
        let relay = self.relay.clone().zip(member);
        let options = ConnectOptions {
            name: settings.name.clone(),
            cluster: self.cluster.clone(),
            connect_timeout: settings.connect_timeout,
            dead_after: settings.dead_after,
            transport: settings.transport.clone(),
            login: settings.login.clone(),
            relay: relay.map(|((via, head_start), to)| Relay { via, head_start, node: to.node, store: to.store }),
            seed: rng.random(),
        };
        Link::open(address.into(), options)
    }
}

/// The configured zone, or that of the node behind `first` unless another seed is known to be elsewhere.
fn own_zone(settings: &Settings, ring: &Ring, seeds: &[Arc<Link>], first: &Link) -> Option<String> {
    if let Some(zone) = &settings.zone {
        if ring.members().iter().all(|member| member.zone != *zone) {
            log::warn!("no node is in the client's zone '{zone}'; using all zones");
        }
        return Some(zone.clone());
    }
    let zone = &ring.node(first.node()?)?.zone;
    let is_seed = |member: &&Member| seeds.iter().any(|seed| is_same_place(&member.address, seed.address()));
    ring.members().iter().filter(is_seed).all(|member| member.zone == *zone).then(|| zone.clone())
}

/// Asks the links with staggered starts, and returns the first ring that is new enough and its source.
async fn ask_for_ring(
    links: Vec<Arc<Link>>,
    wanted: Option<Epoch>,
    deadline: Instant,
) -> Result<(RingReport, Arc<Link>), ClientError> {
    let mut rest = links.into_iter();
    let mut asked = JoinSet::new();
    let mut tried = Vec::new();
    loop {
        match rest.next() {
            Some(link) => drop(asked.spawn(async move {
                let response = link.ask(LinkRequest::Inspect(Inspect::Ring), deadline, None).await;
                (link, response)
            })),
            None if asked.is_empty() => return Err(ClientError::Connect { tried }),
            None => {}
        }
        let answer = tokio::select! {
            biased;
            Some(answer) = asked.join_next() => answer,
            () = sleep(STAGGER), if rest.len() > 0 => continue,
        };
        let Ok((link, response)) = answer else { continue };
        let reason = match response {
            Ok(LinkResponse::Report(Ok(shown))) => match *shown {
                Inspection::Ring(report) if wanted.is_none_or(|epoch| report.ring.epoch >= epoch) => {
                    return Ok((report, link));
                }
                Inspection::Ring(report) => format!("its ring is at epoch {}", report.ring.epoch),
                _ => "unexpected response to a ring request".into(),
            },
            Ok(LinkResponse::Report(Err(failure))) => failure.to_string(),
            Ok(_) => "unexpected response to a ring request".into(),
            Err(LinkError::NotSent(reason) | LinkError::Lost(reason)) => reason,
            Err(LinkError::Late { .. }) if resolver::SYSTEM.is_waiting(link.address()) => {
                "DNS did not resolve the name in time; raise the timeout".into()
            }
            Err(LinkError::Late { .. }) => "no response in time".into(),
        };
        tried.push((link.address().into(), reason));
    }
}
