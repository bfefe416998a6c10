//! One node's verdict on itself and its links.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::connectivity::{LinkJudge, LinkReport};
use super::hysteresis::Hysteresis;
use super::round_trips::Baselines;
use super::{Cause, Connectivity, Fitness, HealthReport, Impairment, LinkFault, LinkSample, ROUND, Ranking, Slowness};
use crate::id::{NodeId, StoreId};
use crate::mutant;
use crate::ring::Ring;
use crate::sort::ColdSort;

/// A delay counts if it is this many times a peer's, and exceeds it by the floor for its cause.
const RATIO: u32 = 3;
const FSYNC_FLOOR: Duration = Duration::from_millis(20);
const PAUSE_FLOOR: Duration = Duration::from_millis(100);
/// Higher than for a whole node, because one link may carry most of the traffic.
const LINK_FLOOR: Duration = Duration::from_millis(40);
/// A node that copies or writes this much in a round is granted [`BULK_DELAY`] more than a peer that does not.
const BULK_BYTES: u64 = 1 << 20;
const BULK_DELAY: Duration = Duration::from_millis(150);
/// The turns of a busy event loop that a ping may wait for.
const TURNS_PER_PING: u32 = 8;
const WITNESSES_MIN: usize = 2;
/// A report covers this many rounds, and is evidence for as many.
const RECENT_ROUNDS: usize = 3;
/// An announcement that is not repeated expires after this many rounds.
const ANNOUNCEMENT_ROUNDS: usize = 10;

/// What a node has measured in one round.
#[derive(Clone, Default)]
pub struct Measurements {
    /// How long a write had to expect to wait for an fsync. `None` if the disk was idle.
    pub fsync: Option<Duration>,
    pub written_bytes: u64,
    /// For rebalancing and repair, in either direction.
    pub copied_bytes: u64,
    /// How long the process could not run.
    pub paused: Duration,
    /// The mean delay of a timer on the event loop that answers pings.
    pub loop_delay: Duration,
    /// The mean for each peer. `None` if it is unreachable.
    pub round_trips: BTreeMap<StoreId, Option<Duration>>,
    /// Empty until all nodes can decode the resulting reports.
    pub links: BTreeMap<StoreId, LinkSample>,
}

struct Received {
    report: HealthReport,
    age_rounds: usize,
}

pub struct Detector {
    own: StoreId,
    /// Newest first.
    recent: VecDeque<Measurements>,
    reports: BTreeMap<StoreId, Received>,
    baselines: Baselines,
    late: BTreeMap<StoreId, Option<Duration>>,
    /// The last bad round.
    slowness: Option<Slowness>,
    suspects_disk: bool,
    mark: Hysteresis,
    link_marks: BTreeMap<StoreId, Hysteresis>,
    links: LinkJudge,
    impairment: Impairment,
}

impl Detector {
    pub fn new(own: StoreId) -> Detector {
        Detector {
            own,
            recent: VecDeque::new(),
            reports: BTreeMap::new(),
            baselines: Baselines::default(),
            late: BTreeMap::new(),
            slowness: None,
            suspects_disk: false,
            mark: Hysteresis::default(),
            link_marks: BTreeMap::new(),
            links: LinkJudge::default(),
            impairment: Impairment::default(),
        }
    }

    pub fn on_report(&mut self, from: StoreId, mut report: HealthReport) {
        if report.links.isolated.contains(&from) {
            report.announced.connectivity = Connectivity::Isolated;
        }
        report.announced.rejects_writes = report.links.rejects_writes;
        self.reports.insert(from, Received { report, age_rounds: 0 });
    }

    pub fn on_round(&mut self, mut measurements: Measurements, ring: &Ring) {
        self.links.on_round(self.own, &mut measurements, &recent_reports(&self.reports).collect());
        self.impairment.connectivity =
            if self.links.is_isolated { Connectivity::Isolated } else { Connectivity::Trusted };
        self.late = self.baselines.find_late(&measurements.round_trips);
        self.recent.push_front(measurements);
        self.recent.truncate(RECENT_ROUNDS);
        self.judge_node();
        self.judge_links(ring);
        self.impairment.slow = self.verdict().filter(|verdict| self.is_in_minority(verdict, ring));
        self.reports.retain(|_, received| {
            received.age_rounds += 1;
            received.age_rounds < ANNOUNCEMENT_ROUNDS
        });
    }

    pub fn impairment(&self) -> &Impairment {
        &self.impairment
    }

    /// The peers' announcements, together with `own`.
    pub fn ranking(&self, own: &Impairment) -> Ranking {
        let mut ranking = Ranking::default();
        ranking.set(self.own, own);
        for (store, received) in &self.reports {
            ranking.set(*store, &received.report.announced);
        }
        for &peer in &self.links.unreliable {
            let announced = ranking.get(peer).cloned().unwrap_or_default();
            if announced.connectivity == Connectivity::Trusted {
                ranking.set(peer, &Impairment { connectivity: Connectivity::Unreliable, ..announced });
            }
        }
        ranking
    }

    /// Orders the voters of the coordination service. The least should lead.
    ///
    /// Nothing relays that service, so a link that is cut now leaves a node without a session. It therefore counts
    /// before the marks, which outlast their faults by minutes and would make all marked voters look alike.
    pub fn rank_voter(
        &self,
        store: StoreId,
        ranking: &Ranking,
        ring: &Ring,
        is_voter: impl Fn(NodeId) -> bool,
    ) -> impl Ord {
        let late =
            if store == self.own { Some(&self.late) } else { self.reports.get(&store).map(|it| &it.report.late) };
        let is_cut = |node: &NodeId| {
            let Some(peer) = ring.node(*node) else { return false };
            late.is_some_and(|late| late.get(&peer.store) == Some(&None))
        };
        let marked = ranking.get(store).into_iter().flat_map(|impairment| &impairment.bad_links);
        let cut = Vec::from_iter(marked.copied().filter(is_cut));
        let cut_voters = cut.iter().filter(|node| is_voter(**node)).count();
        // Learners are not counted, because one that has failed may be cut off from many voters.
        (ranking.fitness(store).max(Fitness::BadLink), cut_voters, !cut.is_empty(), ranking.rank_among(store, is_voter))
    }

    /// The faults that this node and its peers have seen, each with its observer and the link's other end.
    pub fn link_faults(&self) -> Vec<(StoreId, StoreId, LinkFault)> {
        let reported = self.witnesses().map(|(from, report)| (from, &report.links.faults));
        let all = reported.chain([(self.own, &self.links.faults)]);
        all.flat_map(|(from, faults)| faults.iter().map(move |(to, fault)| (from, *to, *fault))).collect()
    }

    pub fn report(&self, announced: Impairment) -> HealthReport {
        let announcements =
            self.witnesses().map(|(from, report)| (from, &report.announced)).chain([(self.own, &announced)]);
        let isolated = announcements.filter(|(_, announced)| announced.connectivity == Connectivity::Isolated);
        let isolated = isolated.map(|(store, _)| store).collect();
        HealthReport {
            fsync: self.highest(|round| round.fsync),
            written_bytes: self.highest(|round| round.written_bytes),
            paused: self.highest(|round| round.paused),
            work_delay: self.work_delay(),
            late: self.late.clone(),
            suspects_disk: self.suspects_disk,
            verdict: self.verdict(),
            links: LinkReport { faults: self.links.faults.clone(), isolated, rejects_writes: announced.rejects_writes },
            announced,
        }
    }

    pub fn is_reached_by_a_peer(&self, store: StoreId) -> bool {
        self.recent.front().is_some_and(|round| round.round_trips.contains_key(&store))
            && self.witnesses().any(|(from, report)| from != store && report.trusts(store))
    }

    /// Whether the node should fsync even if it has nothing to write. A healthy cluster never needs that.
    pub fn needs_fsync(&self) -> bool {
        self.suspects_disk || self.witnesses().any(|(_, report)| report.suspects_disk)
    }

    fn verdict(&self) -> Option<Slowness> {
        let slowness = self.slowness.filter(|_| self.mark.is_set() && !mutant!(IgnoreSlowness))?;
        Some(Slowness { recovering: self.mark.is_recovering(), ..slowness })
    }

    fn judge_node(&mut self) {
        // The peers' reports may not cover the newest round yet.
        let Some(round) = self.recent.get(1) else { return };
        let is_disk_slower = |peer: &HealthReport| {
            let writes_more = round.written_bytes > BULK_BYTES + u64::from(RATIO) * peer.written_bytes;
            let floor = if writes_more || self.is_copying() { FSYNC_FLOOR + BULK_DELAY } else { FSYNC_FLOOR };
            exceeds(round.fsync.unwrap_or_default(), peer.fsync.unwrap_or_default(), floor)
        };
        let network_delay = |peer: &HealthReport| peer.late.get(&self.own).copied().flatten();
        // A paused process also delays its fsyncs and its replies, so that cause comes first.
        let fault = if self.is_confirmed(|peer| exceeds(round.paused, peer.paused, PAUSE_FLOOR)) {
            Some((Cause::Process, round.paused.min(ROUND)))
        } else if self.is_confirmed(|peer| peer.fsync.is_some() && is_disk_slower(peer)) {
            round.fsync.map(|fsync| (Cause::Disk, fsync))
        } else if self.is_confirmed(|peer| network_delay(peer) > Some(self.work_delay())) {
            self.witnesses().filter_map(|(_, peer)| network_delay(peer)).min().map(|delay| (Cause::Network, delay))
        } else {
            None
        };
        if round.fsync.is_some() {
            self.suspects_disk = self.is_confirmed(is_disk_slower);
        }
        // No round ends during a pause. A long one counts twice, so that a few of them are enough but one is not.
        for _ in 0..if round.paused >= ROUND { 2 } else { 1 } {
            self.mark.record(fault.is_some());
        }
        if let Some((cause, delay)) = fault {
            self.slowness = Some(Slowness { cause, delay_ms: delay.as_millis() as u64, recovering: false });
        }
    }

    fn judge_links(&mut self, ring: &Ring) {
        let bad = BTreeSet::from_iter(self.late.keys().copied().filter(|peer| self.is_link_at_fault(*peer)));
        for peer in &bad {
            self.link_marks.entry(*peer).or_default();
        }
        // A missing link to an isolated node is no reason to prefer a third one.
        let isolated = BTreeSet::from_iter(self.witnesses().flat_map(|(_, report)| &report.links.isolated).copied());
        self.link_marks.retain(|peer, _| self.recent[0].round_trips.contains_key(peer) && !isolated.contains(peer));
        for (peer, mark) in &mut self.link_marks {
            mark.record(bad.contains(peer));
        }
        let marked = self.link_marks.iter().filter(|(_, mark)| mark.is_set() && !mutant!(IgnoreSlowness));
        self.impairment.bad_links = marked.map(|(peer, _)| ring.node_of(*peer)).collect();
    }

    /// A late or unreachable peer shows a bad link only if other nodes find both of its ends healthy.
    fn is_link_at_fault(&self, peer: StoreId) -> bool {
        let report = self.reports.get(&peer).map(|received| &received.report);
        if self.mark.is_set() || report.is_some_and(|report| report.verdict.is_some()) {
            return false;
        }
        let explained = self.work_delay() + report.map_or(Duration::ZERO, |report| report.work_delay);
        let mut others = self.witnesses().filter(|(store, _)| !self.late.contains_key(store));
        // The others need a round to report that the peer has stopped.
        let was_unreachable = self.recent.get(1).is_some_and(|round| round.round_trips.get(&peer) == Some(&None));
        self.late[&peer].map_or(was_unreachable, |delay| delay > LINK_FLOOR + explained)
            && others.any(|(_, other)| !other.late.contains_key(&peer) && !other.late.contains_key(&self.own))
    }

    /// Marks the slow nodes in an order on which they agree, and skips each that would leave a replica set without a
    /// healthy majority. Returns whether this node is marked.
    fn is_in_minority(&self, verdict: &Slowness, ring: &Ring) -> bool {
        let mut candidates = vec![(verdict.recovering, self.impairment.slow.is_none(), self.own)];
        for (store, Received { report, .. }) in &self.reports {
            candidates.extend(report.verdict.map(|peer| (peer.recovering, report.announced.slow.is_none(), *store)));
        }
        candidates.cold_sort();
        let mut marked = BTreeSet::new();
        for (.., store) in candidates {
            marked.insert(store);
            let is_excessive = |owners: &[u16]| {
                let slow = owners.iter().filter(|at| marked.contains(&ring.members()[usize::from(**at)].store)).count();
                // One or two replicas have no minority, but their operator still needs to know.
                slow > 1 && 2 * slow >= owners.len()
            };
            if ring.slices().iter().any(|slice| is_excessive(&slice.owners)) {
                marked.remove(&store);
            }
        }
        marked.contains(&self.own)
    }

    fn witnesses(&self) -> impl Iterator<Item = (StoreId, &HealthReport)> {
        recent_reports(&self.reports)
    }

    fn is_confirmed(&self, agrees: impl Fn(&HealthReport) -> bool) -> bool {
        let agreeing = self.witnesses().filter(|(_, report)| agrees(report)).count();
        agreeing >= WITNESSES_MIN && 2 * agreeing > self.witnesses().count()
    }

    fn work_delay(&self) -> Duration {
        let queueing = TURNS_PER_PING * self.highest(|round| round.loop_delay);
        if self.is_copying() { queueing + BULK_DELAY } else { queueing }
    }

    fn is_copying(&self) -> bool {
        self.highest(|round| round.copied_bytes) >= BULK_BYTES
    }

    fn highest<T: Ord + Default>(&self, measure: impl Fn(&Measurements) -> T) -> T {
        self.recent.iter().map(measure).max().unwrap_or_default()
    }
}

fn recent_reports(reports: &BTreeMap<StoreId, Received>) -> impl Iterator<Item = (StoreId, &HealthReport)> {
    let recent = reports.iter().filter(|(_, received)| received.age_rounds < RECENT_ROUNDS);
    recent.map(|(store, received)| (*store, &received.report))
}

fn exceeds(own: Duration, peer: Duration, floor: Duration) -> bool {
    own / RATIO > peer && own - peer > floor
}
