//! Finds the nodes that Sentinel and Cluster clients should use.
//!
//! A node asks its peers for their [`Endpoint`]s. The master and the slots depend only on the answers, so nodes that
//! reach each other agree. Disagreement is safe, because any node serves any key. In a large cluster, commands share
//! the answers for a short time.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use kv_config::RespConfig;
use kv_core::id::{NodeId, StoreId};
use kv_core::impairment::Fitness;
use kv_core::ring::StandIn;
use kv_core::sort::ColdSort;
use kv_core::sync::lock;
use kv_wire::boxed;
use kv_wire::peer::{Endpoint, PeerRequest, PeerResponse, RedisPorts, TopicKind, is_master_name};
use kv_wire::publication::Publication;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Feature;
use super::broker::SWITCH_CHANNEL;
use super::slots::LatestSlots;
use crate::NodeHandle;
use crate::runtime::env::{Moment, now};
use crate::runtime::tasks;

/// A slower peer is left out. ioredis waits one second for the slots.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(700);
/// Between lookups, with `resp.redirects` or while a client is subscribed to changes of the master.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// With fewer peers, each command has a lookup of its own.
const SHARING_PEERS_MIN: usize = 8;
/// A lookup is shared for this long per peer, which limits a node to 100 requests per second.
const SHARING_TIME_PER_PEER: Duration = Duration::from_millis(10);
/// Beyond this, the master name that was least recently asked for is no longer announced.
const NAMES_MAX: usize = 64;

/// The nodes that serve Redis clients, by ID. Never empty.
#[derive(Clone)]
pub struct Topology(Arc<[Endpoint]>);

impl Topology {
    pub fn nodes(&self) -> &[Endpoint] {
        &self.0
    }

    pub fn get(&self, node: NodeId) -> Option<&Endpoint> {
        self.0.iter().find(|endpoint| endpoint.node == node)
    }

    /// With the [port](Endpoint::port_for) of each node that such a client must use.
    pub fn for_client(&self, is_encrypted: bool) -> Topology {
        Topology(self.0.iter().map(|node| Endpoint { port: node.port_for(is_encrypted), ..node.clone() }).collect())
    }

    /// The only leader of database 0, or else the node that has run longest, so that a returning node moves no client.
    pub fn master(&self) -> &Endpoint {
        self.0.iter().min_by_key(|node| (Reverse(node.leader_term), node.started_ms)).unwrap_or(&self.0[0])
    }
}

#[derive(Default)]
pub struct Discovery {
    pub slots: LatestSlots,
    pub ports: OnceLock<RedisPorts>,
    /// `tls-replication`, with which a real sentinel names the TLS port even to a client that asks without TLS.
    pub has_tls_master: AtomicBool,
    config: OnceLock<RespConfig>,
    state: Mutex<State>,
    /// When the last shared lookup ended, and the peers that it asked.
    shared: tokio::sync::Mutex<Option<(Moment, Arc<Vec<StoreId>>)>>,
}

#[derive(Default)]
struct State {
    /// `None` unless the Redis port accepts connections.
    own: Option<Endpoint>,
    /// The master names that clients have asked any node for.
    names: VecDeque<String>,
    /// Whether a client has asked any node for the topology.
    is_used: bool,
    lookups: u64,
    /// With the number of its lookup.
    latest: Option<(u64, Topology)>,
}

impl Discovery {
    pub fn is_cluster_mode(&self) -> bool {
        self.config.get().is_some_and(RespConfig::is_cluster_mode)
    }

    pub fn has_cluster_commands(&self) -> bool {
        self.config.get().is_none_or(|config| config.cluster_commands)
    }

    /// Whether a Sentinel client is sent to the TLS port.
    pub fn names_tls_port(&self, is_encrypted: bool) -> bool {
        is_encrypted || self.has_tls_master.load(Ordering::Relaxed)
    }

    pub fn master_names(&self) -> &[String] {
        self.config.get().map_or(&[], |config| &config.master_names)
    }
}

impl NodeHandle {
    /// Offers this node's Redis port to clients, and announces changes of the master, until `stop` changes.
    pub fn advertise_redis(&self, bound_port: u16, mut stop: watch::Receiver<bool>) {
        let (node, store, started_ms) = (self.config.node.id, self.start.store, self.env.wall_ms());
        self.redis.discovery.config.get_or_init(|| self.config.node.resp.clone());
        let address = self.config.node.redis_address(bound_port);
        lock(&self.redis.discovery.state).own = address.map(|(host, port)| Endpoint {
            node,
            store,
            host,
            port,
            started_ms,
            leader_term: None,
            ports: None,
        });
        let handle = self.clone();
        tasks::spawn(async move {
            let mut users_version = 0;
            let mut cut_off_for = Duration::ZERO;
            while timeout(POLL_INTERVAL, stop.changed()).await.is_err() {
                if handle.misses_messages() {
                    cut_off_for += POLL_INTERVAL;
                    handle.disconnect_subscribers_if_due(cut_off_for);
                } else {
                    cut_off_for = Duration::ZERO;
                }
                let latest = handle.guard.users.load().version;
                if std::mem::replace(&mut users_version, latest) != latest {
                    handle.redis.broker.disconnect_revoked();
                }
                if handle.config.node.resp.redirects || handle.is_master_watched() {
                    tokio::select! {
                        biased;
                        _ = stop.changed() => break,
                        _ = handle.look_up_slots(0) => {}
                    }
                }
            }
            lock(&handle.redis.discovery.state).own = None;
        });
    }

    /// `None` if no reachable node can serve clients. All nodes announce later changes under `master_name` too.
    #[boxed]
    pub async fn topology(&self, arbiter: usize, master_name: Option<String>) -> Option<Topology> {
        let (discovery, peers) = (&self.redis.discovery, self.inner.health.load_full());
        let is_new_name = master_name.as_ref().is_some_and(|name| !lock(&discovery.state).names.contains(name));
        if peers.len() < SHARING_PEERS_MIN || is_new_name {
            return self.look_up_topology(arbiter, master_name).await;
        }
        let (mut shared, age_max) = (discovery.shared.lock().await, SHARING_TIME_PER_PEER * peers.len() as u32);
        if shared.as_ref().is_some_and(|(ended, asked)| ended.elapsed() < age_max && *asked == peers) {
            return lock(&discovery.state).latest.clone().map(|(_, topology)| topology);
        }
        let topology = self.look_up_topology(arbiter, master_name).await;
        *shared = topology.is_some().then(|| (now(), peers));
        topology
    }

    async fn look_up_topology(&self, arbiter: usize, master_name: Option<String>) -> Option<Topology> {
        let number = {
            let mut state = lock(&self.redis.discovery.state);
            state.lookups += 1;
            state.lookups
        };
        let request = PeerRequest::Endpoint { master_name: master_name.clone() };
        let view = self.ring.load_full();
        let ranking = self.ranking();
        let zone = |store| view.ring.member(store).map(|member| &member.zone);
        let is_distant = |store| view.is_zoned(view.database_zero()) && zone(store) != zone(self.start.store);
        // Clients get only the nodes of the best rank.
        let rank = |store| {
            let fitness = ranking.fitness(store);
            (is_distant(store), fitness.is_avoided(), fitness == Fitness::Isolated)
        };
        let is_preferred = |store: &StoreId| rank(*store) == (false, false, false);
        let (preferred, others) = self.peer_caller(arbiter).health.load().iter().copied().partition(is_preferred);
        let ask = |peers| self.request_peers(arbiter, Some(peers), request.clone(), LOOKUP_TIMEOUT);
        let endpoint = |response| if let PeerResponse::Endpoint(Some(found)) = response { Some(*found) } else { None };
        // The others learn the master name too, but their answers are awaited only if they are needed.
        let other_responses = ask(others);
        let mut nodes = Vec::from_iter(ask(preferred).await.into_iter().filter_map(endpoint));
        nodes.extend(self.own_endpoint(master_name));
        if !nodes.iter().any(|endpoint| is_preferred(&endpoint.store)) {
            nodes.extend(other_responses.await.into_iter().filter_map(endpoint));
        }
        let best = nodes.iter().map(|endpoint| rank(endpoint.store)).min();
        nodes.retain(|endpoint| Some(rank(endpoint.store)) == best);
        nodes.cold_sort_by_key(|endpoint| endpoint.node);
        (!nodes.is_empty()).then(|| self.adopt_topology(number, Topology(nodes.into())))
    }

    pub(crate) fn serve_endpoint(&self, master_name: Option<String>) -> Option<Endpoint> {
        let mut own = self.own_endpoint(master_name)?;
        if !self.redis.gate.allows(Feature::Version10) {
            own.ports = None;
        }
        Some(own)
    }

    fn own_endpoint(&self, master_name: Option<String>) -> Option<Endpoint> {
        let own = {
            let mut state = lock(&self.redis.discovery.state);
            if let Some(name) = master_name.filter(|name| is_master_name(name)) {
                state.names.retain(|known| *known != name);
                state.names.push_front(name);
                state.names.truncate(NAMES_MAX);
            }
            state.is_used = true;
            state.own.clone()?
        };
        let groups = self.redis.groups.get().ok()?;
        let led = if self.has_single_primary() { groups.own_reports() } else { vec![] };
        let bucket = self.ring.load().database_zero();
        let leader_term = led.iter().find(|group| group.bucket.as_bytes() == bucket).map(|group| group.term);
        let is_leaving = self.ring.load().ring.stands_in(self.start.store) == StandIn::Never;
        if is_leaving && self.config.node.resp.redirects {
            return None;
        }
        let ports = self.redis.discovery.ports.get().copied();
        (!self.is_cut_off()).then_some(Endpoint { leader_term, ports, ..own })
    }

    /// Whether Cluster clients are given one primary, which is the [master](Topology::master).
    pub fn has_single_primary(&self) -> bool {
        let view = self.ring.load();
        let bucket = view.database_zero();
        // Without redirects each primary answers for all keys, so a client that asks several would count keys twice.
        let would_repeat_keys = self.is_strict_database(bucket) && !self.config.node.resp.redirects;
        view.buckets.shards(bucket).len() == 1 || view.buckets.is_unused_database(bucket) || would_repeat_keys
    }

    /// Whether a client whose command has failed should look for another node. The connections of Sentinel and Cluster
    /// clients look like any other, so this holds for all connections once there are such clients.
    pub fn redirects_clients(&self) -> bool {
        let discovery = &self.redis.discovery;
        (discovery.is_cluster_mode() || lock(&discovery.state).is_used) && self.is_cut_off()
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        let reached = self.inner.health.load();
        !self.ring.load().can_serve_default(|store| *store == self.start.store || reached.contains(store))
    }

    /// The fewest primaries that this node reaches for any partition, counting itself.
    pub fn reachable_copies(&self) -> usize {
        let reached = self.inner.health.load();
        let view = self.ring.load();
        let members = view.ring.members().iter();
        let is_up = Vec::from_iter(members.map(|it| it.store == self.start.store || reached.contains(&it.store)));
        let copies = |owners: &[u16]| owners.iter().filter(|owner| is_up[usize::from(**owner)]).count();
        view.ring.slices().iter().map(|slice| copies(&slice.owners)).min().unwrap_or(0)
    }

    /// Jedis relies on the announcements alone, so a lookup that a later one has overtaken must not be returned.
    fn adopt_topology(&self, number: u64, topology: Topology) -> Topology {
        let (discovery, is_watched) = (&self.redis.discovery, self.is_master_watched());
        let mut state = lock(&discovery.state);
        if let Some((_, newer)) = state.latest.as_ref().filter(|(latest, _)| *latest > number) {
            return newer.clone();
        }
        let previous = state.latest.replace((number, topology.clone()));
        let Some((_, previous)) = previous.filter(|_| is_watched) else { return topology };
        for is_encrypted in [false, true] {
            let uses_tls = discovery.names_tls_port(is_encrypted);
            let address = |master: &Endpoint| format!("{} {}", master.host, master.port_for(uses_tls));
            let old = address(previous.master());
            let new = address(topology.master());
            if old == new {
                continue;
            }
            for name in BTreeSet::from_iter(discovery.master_names().iter().chain(&state.names)) {
                let payload = format!("{name} {old} {new}").into();
                let message = Publication { kind: TopicKind::Channel, channel: SWITCH_CHANNEL, payload };
                self.redis.broker.announce(message, is_encrypted, self.backlog_bytes_max());
            }
        }
        topology
    }

    /// Lettuce subscribes to `*`. Applications do too, so that counts only once a client has asked for a master.
    fn is_master_watched(&self) -> bool {
        let is_subscribed = |kind, topic| !self.redis.broker.topics(kind, Some(&[topic])).is_empty();
        let has_names = !lock(&self.redis.discovery.state).names.is_empty();
        is_subscribed(TopicKind::Channel, SWITCH_CHANNEL) || has_names && is_subscribed(TopicKind::Pattern, "*".into())
    }
}
