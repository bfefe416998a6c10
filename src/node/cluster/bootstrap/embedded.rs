//! Creates or joins a cluster that uses the embedded Raft coordination service.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_config::{CoordinationConfig, CoordinationKind, NodeEntry};
use kv_coordination::api::Service;
use kv_coordination::nookeeper::types::{Endpoint, RaftId};
use kv_coordination::nookeeper::{self, Nookeeper};
use kv_coordination::registry;
use kv_coordination::tree::Path;
use kv_core::id::{ClusterId, NodeId, StoreId};
use kv_core::mutant;
use kv_wire::dial::DialError;
use kv_wire::join::{Admission, Join, Joined};
use kv_wire::proof::lacks_password;
use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::decision::{Decision, Probe, decide};
use super::discovery::Discovery;
use super::join_client::JoinClient;
use super::{Bootstrap, BootstrapError, founding, lock};

/// The mean delay between rounds of probing.
pub(super) const PAUSE: Duration = Duration::from_millis(200);
/// Once a majority of voters is up, the founder waits this long for the remaining nodes.
const GRACE: Duration = Duration::from_secs(3);

impl Bootstrap {
    /// Makes the store a member if it is not one yet, and starts the local Raft replica. Returns `None` if the cluster
    /// turns out to use ZooKeeper, which the configuration then names.
    pub(super) async fn enter_embedded(&mut self) -> Result<Option<Nookeeper>, BootstrapError> {
        let was_member = self.is_member();
        let founders = if was_member { None } else { self.find_cluster().await? };
        if was_member {
            self.recall_zookeeper().await;
        }
        if self.config.cluster.coordination.kind == CoordinationKind::ZooKeeper {
            return Ok(None);
        }
        let nookeeper = self.start_replica().await?;
        if !mutant!(IgnoreDivergedMetadata) {
            self.start_readmission(&nookeeper);
        }
        if let Some(founders) = founders {
            self.found(&nookeeper, founders).await?;
        } else if was_member && self.makes_cluster() && !nookeeper.is_founded() {
            // A previous start may have been interrupted while creating the cluster.
            let founders = self.find_voters(&nookeeper).await;
            self.found(&nookeeper, founders).await?;
        }
        if self.reception.me().generation > 0 {
            self.write_generation(&nookeeper);
        }
        if self.is_voter() && self.config.cluster.coordination.bootstrap {
            self.write_founding(&nookeeper);
        }
        Ok(Some(nookeeper))
    }

    /// Retries until the store belongs to a cluster, or has been sent to ZooKeeper. Returns the founding stores if this
    /// node created the cluster.
    async fn find_cluster(&mut self) -> Result<Option<BTreeMap<NodeId, StoreId>>, BootstrapError> {
        let mut enough_since = None;
        loop {
            let missing = self.missing().or_else(|| self.quarantined());
            self.reception.set_vacant(missing.is_some());
            let bootstraps = self.config.cluster.coordination.bootstrap && !self.config.node.joins();
            let objection = self.reception.member_calls.objection(&self.config.cluster).filter(|_| bootstraps);
            let may_make = bootstraps && missing.is_none() && objection.is_none();
            let discovery = if may_make { Some(self.probe_nodes().await) } else { None };
            match discovery.as_ref().map(|discovery| (discovery, &discovery.decision)) {
                Some((discovery, decision @ (Decision::Found | Decision::Soon))) => {
                    let since = enough_since.get_or_insert_with(Instant::now);
                    if since.elapsed() < self.time_for_member_calls() {
                        self.reception.wait_for("checking that no cluster has a member at this address".into());
                    } else if *decision == Decision::Found || since.elapsed() > GRACE {
                        match self.is_agreed(discovery).await {
                            Ok(()) => return self.create_cluster(discovery.founders()).map(Some),
                            Err(disagreement) => self.reception.wait_for_a_hand(disagreement),
                        }
                    }
                }
                Some((discovery, Decision::Wait { silent })) => {
                    self.reception.wait_for(discovery.waits_for_voters(silent))
                }
                Some((discovery, Decision::Alone)) => self.reception.wait_for(discovery.waits_for_another_node()),
                // Never replace a disk that is known to be merely unmounted.
                _ if lock(&self.home).is_unmounted() && !self.config.node.new_disk => {
                    self.reception.wait_for_a_hand(missing.unwrap_or_default());
                }
                others => {
                    let Some((refusals, silent)) = self.request_join().await? else { return Ok(None) };
                    match (missing.or(objection), others) {
                        (Some(reason), _) => {
                            self.reception.wait_for_a_hand([vec![reason], refusals].concat().join(". "));
                        }
                        (None, Some((discovery, Decision::Await(founder)))) => {
                            self.reception.wait_for(discovery.waits_for_founder(*founder));
                        }
                        _ => {
                            let reasons = [refusals, silent].concat().join("; ");
                            self.reception.wait_for(format!("waiting to join a cluster ({reasons})"));
                        }
                    }
                }
            }
            self.pause().await;
        }
    }

    /// How long a node that would create a cluster alone first waits: until every running member has reconnected.
    fn time_for_member_calls(&self) -> Duration {
        let cluster = &self.config.cluster;
        if cluster.nodes.len() > 1 || cluster.coordination.is_address_new {
            return Duration::ZERO;
        }
        let timing = &self.config.node.timing;
        Duration::from_millis(timing.connect_timeout_ms + timing.reconnect_max_ms)
    }

    /// A message about the store that should be in the data directory, if it is missing.
    fn missing(&self) -> Option<String> {
        let missing = lock(&self.home).missing().filter(|_| !self.config.node.new_disk)?;
        Some(format!(
            "{missing}. Mount its disk and the node will continue. If the disk is lost, start the node once with \
             --new-disk"
        ))
    }

    /// A message about the quarantined store, if there is one. It shows that a cluster exists.
    fn quarantined(&self) -> Option<String> {
        let message = "this node's store is quarantined, so it waits to rejoin its cluster. If the cluster needs \
                       a snapshot that it has rejected, put that back and run `kv-server salvage --snapshot`. If a \
                       majority of the voters lost their stores, run `kv-server recover` on a node that has one. If no \
                       node has one, start all with --new-disk to create an empty cluster";
        (lock(&self.home).has_set_aside() && !self.config.node.new_disk).then(|| message.into())
    }

    /// Finds the stores with which an interrupted founder can finish. Returns none if an existing Raft group contacts
    /// this node first.
    async fn find_voters(&mut self, nookeeper: &Nookeeper) -> BTreeMap<NodeId, StoreId> {
        let began = Instant::now();
        loop {
            let discovery = self.probe_nodes().await;
            // The store may instead have been admitted to a cluster whose leader has not reached it yet.
            let is_uncalled = began.elapsed() >= self.time_for_member_calls()
                && self.reception.member_calls.objection(&self.config.cluster).is_none();
            match &discovery.decision {
                Decision::Found | Decision::Soon if is_uncalled => return discovery.founders(),
                Decision::Wait { silent } => self.reception.wait_for(discovery.waits_for_voters(silent)),
                Decision::Alone => self.reception.wait_for(discovery.waits_for_another_node()),
                Decision::Found | Decision::Soon | Decision::Join | Decision::Await(_) => {}
            }
            if nookeeper.is_founded() {
                return BTreeMap::new();
            }
            self.pause().await;
        }
    }

    async fn probe_nodes(&self) -> Discovery {
        let (cluster, me) = (&self.config.cluster, self.reception.me());
        let own = self.config.node.id;
        let mut probes = JoinSet::new();
        for node in cluster.nodes.iter().filter(|node| node.id != own) {
            let (join_client, node) = (self.join_client(), node.clone());
            probes.spawn(async move { (node.id, join_client.probe(&node.address).await) });
        }
        let mut seen = BTreeMap::new();
        while let Some(probed) = probes.join_next().await {
            let Ok((node, answer)) = probed else { continue };
            seen.insert(node, Probe::of(node, answer));
        }
        seen.insert(own, me.cluster.map_or(Probe::Fresh(me.start.store), Probe::Member));
        let decision = decide(own, &cluster.voters(), &seen);
        Discovery { decision, seen, own: me, nodes: cluster.nodes.clone() }
    }

    /// Checks that every founding node accepts this node as the founder. Their node lists may differ.
    async fn is_agreed(&self, discovery: &Discovery) -> Result<(), String> {
        let join = self.join();
        for node in discovery.nodes.iter().filter(|node| node.id != self.config.node.id) {
            if let Some(Probe::Fresh(_)) = discovery.seen.get(&node.id)
                && let Ok(Joined::Refused { reason }) = self.join_client().consult(&node.address, &join).await
            {
                return Err(format!(
                    "node {} at {} refuses to let this node create the cluster: {reason}",
                    node.id, node.address
                ));
            }
        }
        Ok(())
    }

    /// Sends a join request to each seed. Returns `None` once admitted or sent to ZooKeeper; otherwise the members'
    /// reasons for waiting and the connection errors.
    async fn request_join(&mut self) -> Result<Option<(Vec<String>, Vec<String>)>, BootstrapError> {
        let own = self.config.node.id;
        let listed = self.config.cluster.nodes.iter().filter(|node| node.id != own).map(|node| node.address.clone());
        let seeds: Vec<String> = match &self.config.node.join[..] {
            [] => listed.chain(self.reception.member_calls.seeds(&self.config.cluster)).collect(),
            join => join.to_vec(),
        };
        let join = self.join();
        let (mut refusals, mut silent) = (vec![], vec![]);
        let mut denials = 0;
        for seed in &seeds {
            match self.join_client().ask(seed, &join).await {
                Ok(Joined::Admitted(admission)) => return self.adopt(admission).map(|()| None),
                Ok(Joined::UseZooKeeper(address)) => {
                    self.switch_to_zookeeper(address);
                    return Ok(None);
                }
                // Members usually give the same reason.
                Ok(Joined::NotYet { reason }) if refusals.contains(&reason) => {}
                Ok(Joined::NotYet { reason }) => refusals.push(reason),
                Ok(Joined::Refused { reason }) => return Err(BootstrapError::Refused(reason)),
                Err(DialError::Refused(refusal)) if lacks_password(&refusal) => {
                    denials += 1;
                    refusals.push(format!("{seed}: {refusal}"));
                }
                Err(error) => silent.push(format!("{seed}: {error}")),
            }
        }
        // One seed may have missed a change of the password. A node that could create a cluster keeps waiting, because
        // a restart would forget the members that have called.
        if self.config.node.joins() && denials == seeds.len() {
            return Err(BootstrapError::Refused(refusals.join("; ")));
        }
        Ok(Some((refusals, silent)))
    }

    fn create_cluster(
        &mut self,
        founders: BTreeMap<NodeId, StoreId>,
    ) -> Result<BTreeMap<NodeId, StoreId>, BootstrapError> {
        let config = &self.config.cluster;
        registry::check_partitions(config.partitions, config.replication, config.nodes.len())
            .map_err(|error| BootstrapError::Service(error.to_string()))?;
        let cluster = ClusterId(self.rng.random());
        let (name, node, store) = (self.config.cluster.name.clone(), self.config.node.id, self.start().store);
        log::info!("creating cluster '{name}' ({cluster:?}) with {} nodes", founders.len());
        self.adopt(Admission { cluster, name, node, store, generation: 0 })?;
        Ok(founders)
    }

    async fn start_replica(&mut self) -> Result<Nookeeper, BootstrapError> {
        let database = lock(&self.home).open_coordination()?;
        let (me, reception) = (self.reception.me(), self.reception.clone());
        let parts = nookeeper::Parts {
            own: RaftId { generation: me.generation, store: me.start.store },
            endpoint: Endpoint { node: self.config.node.id.0, address: self.config.node.advertise.clone() },
            listed: self.config.cluster.nodes.iter().map(|node| (node.id.0, node.address.clone())).collect(),
            keeper: me,
            database,
            timing: timing(&self.config.cluster.coordination, self.config.node.timing.connect_timeout_ms),
            seed: self.rng.random(),
            judge: std::sync::Arc::new(move |keeper| reception.judge_keeper(keeper)),
            transport: self.transport(),
            cluster: self.reception.name().map(|name| name.to_string()),
        };
        let nookeeper = self.thread.run(Nookeeper::start(parts)).await?;
        // This is the only place that sets it.
        let _ = self.reception.nookeeper.set(nookeeper.clone());
        Ok(nookeeper)
    }

    /// Initializes the Raft group with the voters among `founders`.
    async fn found(&self, nookeeper: &Nookeeper, founders: BTreeMap<NodeId, StoreId>) -> Result<(), BootstrapError> {
        let voters = self.config.cluster.voters();
        let is_voter = |node: &NodeId| voters.contains(node);
        let members: BTreeMap<RaftId, Endpoint> = founders
            .iter()
            .filter(|(node, _)| is_voter(node))
            .filter_map(|(node, store)| {
                let address = self.config.cluster.node(*node)?.address.clone();
                Some((RaftId { generation: 0, store: *store }, Endpoint { node: node.0, address }))
            })
            .collect();
        if members.is_empty() {
            return Ok(());
        }
        let nookeeper = nookeeper.clone();
        Ok(self.thread.run(async move { nookeeper.found(members).await }).await?)
    }

    /// Writes the initial cluster metadata from the configuration, unless it exists. Every voter does this, because the
    /// founder may have stopped.
    fn write_founding(&mut self, nookeeper: &Nookeeper) {
        let Some(cluster) = self.reception.me().cluster else { return };
        let nookeeper = nookeeper.clone();
        let config = self.config.cluster.clone();
        let mut rng = rand::SeedableRng::fork(&mut self.rng);
        let (own, env) = ((self.config.node.id, self.start().store), self.env.clone());
        // With a saved ring, the metadata is missing only after `kv-server salvage`.
        let saved = lock(&self.home).load_ring().and_then(|content| registry::decode_membership(&content).ok());
        let saved = saved.filter(|(ring, _)| ring.members.len() == 1 && config.nodes.len() == 1);
        let Ok(cluster_path) = registry::CLUSTER.parse::<Path>() else { return };
        self.thread.spawn(async move {
            let timeout = Duration::from_millis(config.coordination.session_timeout_ms);
            loop {
                if nookeeper.with_state(|state| state.tree().stat(&cluster_path).is_some()) {
                    return;
                }
                if let Ok(session) = nookeeper.open(timeout).await {
                    let participants = nookeeper.status().voters;
                    let stores = participants.iter().map(|(id, endpoint)| (endpoint.node(), id.store));
                    let stores: BTreeMap<NodeId, StoreId> = stores.chain([own]).collect();
                    let founding = founding(&config, cluster, &stores);
                    let mut draw = || super::draw(&mut rng);
                    let founded = match &saved {
                        Some((ring, users)) => {
                            registry::refound(&*session, &founding, ring, users, env.wall_ms()).await
                        }
                        None => registry::found(&*session, &founding, env.wall_ms(), &mut draw).await,
                    };
                    // If closing fails, the session expires.
                    let _ = session.close().await;
                    match founded {
                        Ok(_) => return,
                        Err(error) if error.retryable_anew() => {
                            log::info!("cluster metadata is not initialized yet, retrying: {error}")
                        }
                        Err(error) => return log::error!("cannot initialize the cluster metadata: {error}"),
                    }
                }
                sleep(PAUSE).await;
            }
        });
    }

    /// Raises the ring's generation after a forced recovery, so that no earlier epoch can appear newer. Every node of
    /// the new generation attempts this.
    fn write_generation(&self, nookeeper: &Nookeeper) {
        let (nookeeper, generation) = (nookeeper.clone(), self.reception.me().generation);
        let timeout = Duration::from_millis(self.config.cluster.coordination.session_timeout_ms);
        self.thread.spawn(async move {
            loop {
                if let Ok(session) = nookeeper.open(timeout).await {
                    let raised = registry::recovered(&*session, generation).await;
                    // If closing fails, the session expires.
                    let _ = session.close().await;
                    match raised {
                        Ok(()) => return,
                        Err(error) if error.retryable_anew() => {
                            log::info!("the ring generation is not raised yet, retrying: {error}")
                        }
                        Err(error) => return log::error!("cannot raise the ring generation after recovery: {error}"),
                    }
                }
                sleep(PAUSE).await;
            }
        });
    }

    /// A forced recovery proves that the cluster exists.
    fn makes_cluster(&self) -> bool {
        self.config.cluster.founder() == Some(self.config.node.id) && self.reception.me().generation == 0
    }

    fn is_voter(&self) -> bool {
        self.config.cluster.voters().contains(&self.config.node.id)
    }

    pub(super) fn join_client(&self) -> JoinClient {
        JoinClient {
            cluster: self.reception.name().map(|name| name.to_string()),
            keeper: self.reception.me(),
            timeout: Duration::from_millis(self.config.node.timing.connect_timeout_ms),
            transport: self.transport(),
        }
    }

    pub(super) fn join(&self) -> Join {
        let node = self.node();
        let listed = node.and_then(|node| self.config.cluster.node(node).cloned());
        let NodeEntry { zone, weight, .. } = listed.unwrap_or_else(|| self.config.node.entry());
        // A rebuild has made sure that the others have the data of the quarantined store.
        let needs_check = lock(&self.home).replaces_old_copy() && !mutant!(ReplaceOldCopy);
        let new_disk = self.config.node.new_disk || lock(&self.home).has_set_aside() && !needs_check;
        Join { node, start: self.start(), address: self.config.node.advertise.clone(), zone, weight, new_disk }
    }

    /// Sleeps with jitter, so that nodes that start together do not retry in lockstep.
    pub(super) async fn pause(&mut self) {
        sleep(PAUSE.mul_f64(self.rng.random_range(0.5..1.5))).await;
    }
}

fn timing(config: &CoordinationConfig, connect_timeout_ms: u64) -> nookeeper::Timing {
    nookeeper::Timing {
        heartbeat_ms: config.heartbeat_ms,
        election_min_ms: config.election_timeout_ms,
        election_max_ms: config.election_timeout_ms * 2,
        connect_timeout_ms,
        snapshot_every: config.snapshot_every,
        ..nookeeper::Timing::default()
    }
}
