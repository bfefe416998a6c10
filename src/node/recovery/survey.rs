//! Adds what the running nodes know about their stores to an [`Inventory`].

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::recovery::{Availability, Copies, CopyState, ElectionReport, Inventory, StoreFacts, StoreReport};
use kv_core::sync::lock;
use kv_storage::{Engine, Space};
use kv_wire::boxed;
use kv_wire::peer::{PeerRequest, PeerResponse};
use kv_wire::report::ServiceReport;
use tokio::sync::watch;

use super::scrub::Scrub;
use crate::NodeHandle;
use crate::actors::replica::needs_sync::{NeedsSync, Why};
use crate::actors::replica::{HintGauge, ReplicaParts};
use crate::repair::transfer::Watched;
use crate::store::disk::Gate;

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The sources of this node's [`StoreReport`].
pub(crate) struct LocalStore {
    /// A handle of the node must not keep the data directory open.
    pub(super) engine: Weak<dyn Engine>,
    pub(super) presence: Watched,
    pub(super) scrub: Mutex<Scrub>,
    /// Whether the coordination service has yet to learn of a cut journal.
    pub(super) has_unreported_cut: watch::Sender<bool>,
    gate: Arc<Gate>,
    hints: Arc<HintGauge>,
    pub(super) needs_sync: Arc<NeedsSync>,
}

impl LocalStore {
    /// Whether `peer` had no coordination session when this node last read the registry.
    pub fn lacks_session(&self, peer: StoreId) -> bool {
        self.presence.borrow().as_ref().is_some_and(|presence| !presence.is_live(peer))
    }

    /// Whether the node's ring has come from the coordination service since it started.
    pub fn has_read_registry(&self) -> bool {
        self.presence.borrow().is_some()
    }

    pub fn new(parts: &ReplicaParts, presence: Watched, has_cut: bool) -> LocalStore {
        LocalStore {
            engine: Arc::downgrade(&parts.engine),
            presence,
            scrub: Mutex::default(),
            has_unreported_cut: watch::Sender::new(has_cut),
            hints: parts.hints.clone(),
            gate: parts.gate.clone(),
            needs_sync: parts.needs_sync.clone(),
        }
    }
}

/// Asks these stores to have read all their data within this time.
pub(super) struct Verification {
    pub stores: BTreeSet<StoreId>,
    pub within: Duration,
}

impl NodeHandle {
    pub(crate) fn store_report(&self, verified_within: Option<Duration>) -> StoreReport {
        let store = &self.inner.store;
        let is_verified = verified_within.is_some_and(|age| self.ensure_scrubbed(age));
        let is_damaged = store.engine.upgrade().is_some_and(|engine| engine.damage().is_some());
        let marks = store.needs_sync.list();
        let mut report = StoreReport {
            store: self.start.store,
            is_damaged,
            disk_fault: store.gate.closed().filter(|_| !store.gate.is_rebuilding()),
            incomplete: marks.iter().filter(|(_, mark)| mark.why == Why::Damage).map(|(at, _)| *at).collect(),
            unreadable: &lock(&store.scrub).unreadable | &store.needs_sync.gaps(),
            has_leftovers: !is_damaged && self.has_leftovers(),
            is_verified,
            ..StoreReport::default()
        };
        if let Ok(groups) = self.redis.groups.get() {
            groups.describe_replicas(&mut report);
        }
        report
    }

    fn has_leftovers(&self) -> bool {
        let store = &self.inner.store;
        let view = self.ring.load();
        let is_primary = |number| view.ring.owns(self.start.store, Partition(number as u16), u8::MAX);
        if (0..view.ring.partitions()).any(is_primary) || !store.hints.targets().is_empty() {
            return false;
        }
        let page = store.engine.upgrade().and_then(|engine| engine.scan_page(Space::Objects, &[], None, 1).ok());
        page.is_some_and(|page| !page.entries.is_empty())
    }

    /// The reports of this store and of the peers that answer.
    #[boxed]
    pub async fn store_reports(&self) -> Vec<StoreReport> {
        self.collect_reports(None).await
    }

    async fn collect_reports(&self, verification: Option<&Verification>) -> Vec<StoreReport> {
        let own = self.start.store;
        let within = verification.map(|verification| verification.within);
        let peers = verification.map(|asked| asked.stores.iter().copied().filter(|store| *store != own).collect());
        let request = PeerRequest::StoreReport { verified_within_ms: within.map(|age| age.as_millis() as u64) };
        let responses = self.request_peers(0, peers, request, PEER_TIMEOUT).await;
        let reports = responses.into_iter().filter_map(|response| match response {
            PeerResponse::StoreReport(report) => Some(*report),
            _ => None,
        });
        reports.chain([self.store_report(None)]).collect()
    }

    /// The reports of this node's replica of the coordination service, and of the peers that answer.
    pub(super) async fn election_reports(&self) -> Vec<ElectionReport> {
        let Some(own) = self.gateway.election_report() else { return vec![] };
        let responses = self.request_peers(0, None, PeerRequest::ElectionReport, PEER_TIMEOUT).await;
        let reports = responses.into_iter().filter_map(|response| match response {
            PeerResponse::ElectionReport(report) => report.map(|report| *report),
            _ => None,
        });
        reports.chain([own]).collect()
    }

    /// A store counts as up if this node reaches it.
    pub(super) async fn survey_copies(&self, mut inventory: Inventory, verification: Option<&Verification>) -> Copies {
        let own = self.start.store;
        for report in self.collect_reports(verification).await {
            inventory.stores.entry(report.store).and_modify(|facts| facts.report = Some(report));
        }
        if let Some(ServiceReport::Nookeeper(service)) = self.gateway.service() {
            for voter in service.voters {
                inventory.voters.push(voter.store);
                inventory.stores.entry(voter.store).or_insert_with(|| StoreFacts::new(voter.node, Availability::Gone));
            }
        }
        let reached = self.inner.health.load();
        for (store, facts) in inventory.stores.iter_mut().filter(|(_, facts)| facts.availability != Availability::Gone)
        {
            let is_up = *store == own || reached.contains(store);
            facts.availability = if is_up { Availability::Up } else { Availability::Down };
        }
        Copies::of(inventory)
    }

    /// The copies as this node's ring and its peers show them, without the coordination service.
    #[boxed]
    pub async fn copies(&self) -> Copies {
        let view = self.ring.load_full();
        self.survey_copies(Inventory::of_ring(&view.ring, view.buckets.clone()), None).await
    }

    /// A quick test that asks no other node. If it fails, this node is not among [`Copies::recovering_nodes`].
    pub fn may_be_recovering(&self) -> bool {
        let report = self.store_report(None);
        !report.incomplete.is_empty()
            || report.shards.values().any(|state| *state == CopyState::CatchingUp)
            || self.ring.load().ring.node(NodeId::NONE).is_some()
    }
}
