use std::collections::BTreeMap;
use std::time::Duration;

use super::{Cause, Detector, Fitness, LinkSample, Measurements};
use crate::fixture::{even, ring};
use crate::id::StoreId;
use crate::ring::Ring;

const MS: Duration = Duration::from_millis(1);
const NONE: [&str; 0] = [];

/// Changes the measurements of the node with this number.
type Fault = fn(u128, &mut Measurements);

/// Nodes that all exchange reports, with fsyncs and round trips of 2 ms.
struct Cluster {
    ring: Ring,
    nodes: BTreeMap<u128, Detector>,
}

impl Cluster {
    fn new(count: usize) -> Cluster {
        let nodes = (1..=count as u128).map(|node| (node, Detector::new(StoreId(node)))).collect();
        Cluster { ring: ring(16, count as u8, &even(count, 1)), nodes }
    }

    fn warmed_up(count: usize) -> Cluster {
        let mut cluster = Cluster::new(count);
        cluster.run(5, healthy);
        cluster
    }

    /// How one node ranks each node.
    fn ranking(&self, node: u128) -> Vec<Fitness> {
        let ranking = self.nodes[&node].ranking(self.nodes[&node].impairment());
        self.nodes.keys().map(|node| ranking.fitness(StoreId(*node))).collect()
    }

    /// Returns the announcements after the last round.
    fn run(&mut self, rounds: usize, fault: Fault) -> Vec<String> {
        let all = 1..=self.nodes.len() as u128;
        for node in (0..rounds).flat_map(|_| all.clone()) {
            let peers = all.clone().filter(|peer| *peer != node);
            let working = LinkSample { has_incoming: true, ..LinkSample::default() };
            let links = peers.clone().map(|peer| (StoreId(peer), working)).collect();
            let round_trips = peers.map(|peer| (StoreId(peer), Some(2 * MS))).collect();
            let mut round = Measurements { fsync: Some(2 * MS), round_trips, links, ..Measurements::default() };
            fault(node, &mut round);
            let detector = self.nodes.get_mut(&node).unwrap();
            detector.on_round(round.clone(), &self.ring);
            let report = detector.report(detector.impairment().clone());
            for (peer, _) in round.round_trips.iter().filter(|(_, round_trip)| round_trip.is_some()) {
                self.nodes.get_mut(&peer.0).unwrap().on_report(StoreId(node), report.clone());
            }
        }
        let mut found = vec![];
        for (node, detector) in &self.nodes {
            let impairment = detector.impairment();
            found.extend(impairment.slow.map(|slowness| format!("{node} {}", Cause::name(slowness.cause))));
            found.extend(impairment.bad_links.iter().map(|peer| format!("{node}-{peer}")));
        }
        found
    }
}

fn healthy(_: u128, _: &mut Measurements) {}

fn slow_disk(node: u128, round: &mut Measurements) {
    if node == 1 {
        round.fsync = Some(40 * MS);
    }
}

/// Sets the round trip between node 1 and the nodes up to `last`.
fn set_links(node: u128, round: &mut Measurements, last: u128, ms: Option<u32>) {
    for (peer, round_trip) in &mut round.round_trips {
        if node.min(peer.0) == 1 && node.max(peer.0) <= last {
            *round_trip = ms.map(|ms| ms * MS);
            round.links.get_mut(peer).unwrap().has_incoming = ms.is_some();
        }
    }
}

fn slow_network(node: u128, round: &mut Measurements) {
    set_links(node, round, 9, Some(80));
}

fn slow_disk_and_network(node: u128, round: &mut Measurements) {
    slow_disk(node, round);
    slow_network(node, round);
}

#[test]
fn each_fault_is_named_within_seconds_and_cleared_later() {
    let starved: Fault = |node, round| {
        slow_disk_and_network(node, round);
        round.paused = u32::from(node == 1) * 700 * MS;
    };
    let rows: [(Fault, &[&str]); 5] = [
        (slow_disk, &["1 disk"]),
        (slow_network, &["1 network"]),
        (starved, &["1 process"]),
        (|node, round| set_links(node, round, 2, None), &["1-2", "2-1"]),
        (|node, round| set_links(node, round, 2, Some(80)), &["1-2", "2-1"]),
    ];
    for (fault, expected) in rows {
        for count in [3, 5] {
            let mut cluster = Cluster::warmed_up(count);
            assert_eq!(cluster.run(4, fault), NONE);
            assert_eq!(cluster.run(3, fault), expected);
            assert_eq!(cluster.run(600, fault), expected);
            assert_eq!(cluster.run(15, healthy), expected);
            assert_eq!(cluster.run(10, healthy), NONE);
        }
    }
}

#[test]
fn a_voter_with_a_cut_link_ranks_behind_one_whose_marks_are_outdated() {
    let mut cluster = Cluster::warmed_up(5);
    cluster.run(8, |node, round| block(node, round, |from, to| from.min(to) == 2 && from.max(to) == 3));
    let cut: Fault = |node, round| set_links(node, round, 2, None);
    assert_eq!(cluster.run(10, cut), ["1-2", "2-1", "2-3", "3-2"]);
    for observer in [1, 3] {
        let detector = &cluster.nodes[&observer];
        let ranking = detector.ranking(detector.impairment());
        for voters in [[1, 2, 3], [1, 3, 4]] {
            let rank = |node| detector.rank_voter(StoreId(node), &ranking, &cluster.ring, |it| voters.contains(&it.0));
            assert!(rank(3) < rank(1), "node {observer} with the voters {voters:?}");
            assert!(rank(4) < rank(3), "node {observer} with the voters {voters:?}");
        }
    }
}

#[test]
fn shared_delays_and_own_work_mark_no_node() {
    let rows: [(&str, Fault); 7] = [
        ("all disks are slow", |node, round| round.fsync = Some((200 + 50 * node as u32) * MS)),
        ("all links are slow", |_, round| round.round_trips.values_mut().for_each(|time| *time = Some(90 * MS))),
        ("the other disks are idle", |node, round| round.fsync = (node == 1).then(|| 300 * MS)),
        ("a node is down", |node, round| set_links(node, round, 9, None)),
        ("a leader is saturated", |node, round| {
            slow_network(node, round);
            round.loop_delay = u32::from(node == 1) * 20 * MS;
        }),
        ("a node serves a rebuild", |node, round| {
            slow_disk_and_network(node, round);
            round.copied_bytes = u64::from(node == 1) << 24;
        }),
        ("a node takes all writes", |node, round| {
            slow_disk(node, round);
            round.written_bytes = u64::from(node == 1) << 24;
        }),
    ];
    for (name, fault) in rows {
        assert_eq!(Cluster::warmed_up(3).run(15, fault), NONE, "{name}");
    }
    assert_eq!(Cluster::new(3).run(15, slow_network), NONE, "a node has always been distant");
    assert_eq!(Cluster::warmed_up(2).run(15, slow_disk), NONE, "there is only one observer");
}

#[test]
fn idle_disks_are_probed_only_until_they_prove_as_slow() {
    let mut cluster = Cluster::warmed_up(3);
    cluster.run(4, |node, round| round.fsync = (node == 1).then(|| 300 * MS));
    assert!(cluster.nodes.values().all(Detector::needs_fsync));
    cluster.run(3, |_, round| round.fsync = Some(300 * MS));
    assert!(!cluster.nodes.values().any(Detector::needs_fsync));
}

#[test]
fn an_intermittent_fault_sets_the_mark_at_most_twice() {
    for (period, expected) in [(1, 1), (3, 1), (10, 1), (30, 2)] {
        let mut cluster = Cluster::warmed_up(3);
        let fault = |round: usize| if (round / period).is_multiple_of(2) { slow_disk } else { healthy };
        let is_marked = Vec::from_iter((0..300).map(|round| !cluster.run(1, fault(round)).is_empty()));
        assert_eq!(is_marked.windows(2).filter(|pair| *pair == [false, true]).count(), expected, "{period}");
    }
}

#[test]
fn short_stalls_add_up_but_restarts_of_a_peer_do_not() {
    let repeat = |rounds, fault| {
        let mut cluster = Cluster::warmed_up(3);
        for _ in 0..6 {
            cluster.run(4 - rounds, healthy);
            cluster.run(rounds, fault);
        }
        cluster.run(1, healthy)
    };
    assert_eq!(repeat(1, slow_disk), ["1 disk"]);
    assert_eq!(repeat(2, |node, round| set_links(node, round, 9, None)), NONE);
}

#[test]
fn only_a_minority_is_marked_and_a_recovered_node_makes_room() {
    fn second_is_starved(node: u128, round: &mut Measurements) {
        round.paused = u32::from(node == 2) * 700 * MS;
    }
    let both: Fault = |node, round| {
        slow_disk(node, round);
        second_is_starved(node, round);
    };
    assert_eq!(Cluster::warmed_up(5).run(10, both), ["1 disk", "2 process"]);
    let mut cluster = Cluster::warmed_up(3);
    assert_eq!(cluster.run(10, both), ["1 disk"]);
    assert_eq!(cluster.run(8, second_is_starved), ["2 process"]);
}

/// `is_blocked` says whether one node cannot connect to another.
fn block(node: u128, round: &mut Measurements, is_blocked: fn(u128, u128) -> bool) {
    for (peer, sample) in &mut round.links {
        sample.has_incoming = !is_blocked(peer.0, node);
        if is_blocked(node, peer.0) {
            round.round_trips.insert(*peer, None);
        }
    }
}

#[test]
fn one_way_links_demote_only_the_nodes_outside_the_majority() {
    use Fitness::{BadLink, Healthy, Isolated, Unreliable};
    let rows: [(Fault, Fitness, [Fitness; 3]); 3] = [
        (|node, round| block(node, round, |_, to| to == 1), Isolated, [Isolated, Healthy, Healthy]),
        (|node, round| block(node, round, |from, _| from == 1), Isolated, [Unreliable, Healthy, Healthy]),
        (|node, round| block(node, round, |from, to| (from, to) == (1, 2)), BadLink, [Unreliable, BadLink, Healthy]),
    ];
    for (fault, of_itself, at_second) in rows {
        let mut cluster = Cluster::warmed_up(3);
        for rounds in [12, 100] {
            cluster.run(rounds, fault);
            assert_eq!(cluster.ranking(1)[0], of_itself);
            assert_eq!(cluster.ranking(2), at_second);
        }
        cluster.run(25, healthy);
        assert_eq!(cluster.ranking(2), [Healthy; 3]);
    }
}

#[test]
fn a_node_with_one_link_leaves_the_others_unmarked() {
    let mut cluster = Cluster::warmed_up(5);
    cluster.run(12, |node, round| set_links(node, round, 4, None));
    assert_eq!(cluster.ranking(5)[0], Fitness::Isolated);
    assert_eq!(cluster.ranking(5)[1..], [Fitness::Healthy; 4]);
}

#[test]
fn a_link_that_breaks_twice_must_be_stable_before_it_is_trusted() {
    let breaks: Fault = |node, round| {
        for (peer, sample) in &mut round.links {
            sample.breaks = u32::from(node.min(peer.0) == 1);
        }
    };
    let mut cluster = Cluster::warmed_up(3);
    let pairs = [(40, Fitness::Healthy), (15, Fitness::Healthy), (25, Fitness::Healthy)];
    let series = [(15, Fitness::Healthy), (15, Fitness::Isolated), (25, Fitness::Isolated)];
    for (stable_rounds, expected) in pairs.into_iter().chain(series) {
        cluster.run(1, breaks);
        cluster.run(stable_rounds, healthy);
        assert_eq!(cluster.ranking(2), [expected, Fitness::Healthy, Fitness::Healthy]);
    }
    cluster.run(10, healthy);
    assert_eq!(cluster.ranking(2), [Fitness::Healthy; 3]);
}
