//! Derives the fault schedule from the seed alone, so that a failed run can be repeated.
//!
//! A run consists of rounds. Faults overlap within a round, and all end with it. Each round wipes at most one data
//! directory, and the cluster converges between rounds. Since W is at least 2, no write loses all of its copies.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::chaos::hosts::Filter;

/// The maximum length of a round. Longer runs have more rounds.
const ROUND_MAX: Duration = Duration::from_secs(60);
/// The delay before a round's first fault, and between the starts of two faults.
const PAUSE_MIN_MS: u64 = 500;
const PAUSE_MAX_MS: u64 = 4000;
/// The duration of a fault. The longest exceed the coordination session timeout.
const LASTS_MIN_MS: u64 = 500;
const LASTS_MAX_MS: u64 = 7000;
/// The maximum duration of a fault in [`in_turn`], which exceeds the default session timeout.
const LASTS_IN_TURN_MAX_MS: u64 = 15_000;
/// The fault-free time after such a fault.
const REST_MIN_MS: u64 = 2_000;
const REST_MAX_MS: u64 = 5_000;
/// The latency of a slow link.
const DELAY_MIN_MS: u64 = 20;
const DELAY_MAX_MS: u64 = 600;

/// A temporary fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The nodes are killed, then restarted with their data.
    Kill(Vec<u32>),
    /// The nodes are suspended, then resumed.
    Pause(Vec<u32>),
    /// The node is killed, then restarted with an empty data directory.
    Wipe(u32),
    /// Free space on the small disk drops below the node's minimum.
    NearlyFullDisk,
    /// The small disk is completely full, until space is freed and the node is restarted.
    FullDisk,
    /// The nodes are partitioned from all other nodes and from the clients. Connections stay open but silent.
    Split(Vec<u32>),
    /// Two nodes cannot reach each other. Their connections are closed if the network supports that.
    Cut(u32, u32),
    /// Traffic from the first node to the second is blocked. The reverse direction works.
    Deaf(u32, u32),
    /// Traffic from the first node to the second is delayed.
    Slow(u32, u32, Duration),
    /// Only network namespaces support it.
    Filter(u32, Filter),
}

impl Fault {
    /// The label under which the fault is counted.
    pub fn name(&self) -> &'static str {
        match self {
            Fault::Kill(_) => "kills",
            Fault::Pause(_) => "pauses",
            Fault::Wipe(_) => "wipes",
            Fault::NearlyFullDisk => "nearly full disks",
            Fault::FullDisk => "full disks",
            Fault::Split(_) => "splits",
            Fault::Cut(..) => "cuts",
            Fault::Deaf(..) => "deaf ways",
            Fault::Slow(..) => "slow ways",
            Fault::Filter(..) => "packet filters",
        }
    }

    /// The nodes whose processes the fault affects.
    fn processes(&self, small_disk: Option<u32>) -> Vec<u32> {
        match self {
            Fault::Kill(nodes) | Fault::Pause(nodes) => nodes.clone(),
            Fault::Wipe(node) => vec![*node],
            Fault::NearlyFullDisk | Fault::FullDisk => small_disk.into_iter().collect(),
            Fault::Split(_) | Fault::Cut(..) | Fault::Deaf(..) | Fault::Slow(..) | Fault::Filter(..) => vec![],
        }
    }
}

/// A scheduled fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Strike {
    /// Relative to the start of the round.
    pub from: Duration,
    /// Relative to the start of the round, and at most its length.
    pub until: Duration,
    pub fault: Fault,
}

/// The faults of one round, ordered by start time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Round {
    /// How long the clients run.
    pub length: Duration,
    pub strikes: Vec<Strike>,
}

/// The available fault targets.
#[derive(Clone, Copy, Debug)]
pub struct Targets {
    /// Node IDs are `1..=nodes`.
    pub nodes: u32,
    /// The node whose disk can be filled, if any.
    pub small_disk: Option<u32>,
    /// Whether the network can add latency to a link.
    pub delays: bool,
}

/// All rounds of a run of this length.
pub fn schedule(seed: u64, length: Duration, targets: Targets) -> Vec<Round> {
    let rounds = length.div_duration_f64(ROUND_MAX).ceil().max(1.0) as u32;
    let mut rng = StdRng::seed_from_u64(seed);
    (0..rounds).map(|_| round(&mut rng, length / rounds, targets)).collect()
}

/// A round in which one node fails at a time, and each fault ends before the next starts.
pub fn in_turn(seed: u64, length: Duration, nodes: u32) -> Round {
    let (mut rng, mut strikes, mut last) = (StdRng::seed_from_u64(seed), vec![], 0);
    let mut from = milliseconds(&mut rng, REST_MIN_MS, REST_MAX_MS);
    loop {
        let lasts = milliseconds(&mut rng, LASTS_MIN_MS, LASTS_IN_TURN_MAX_MS);
        if from + lasts > length {
            return Round { length, strikes };
        }
        // Never pick the same node twice in a row: it may still be recovering.
        let node = (last + rng.random_range(0..nodes - 1)) % nodes + 1;
        let other = node % nodes + 1;
        let fault = match rng.random_range(0..4) {
            0 => Fault::Kill(vec![node]),
            1 => Fault::Pause(vec![node]),
            2 => Fault::Split(vec![node]),
            _ => Fault::Cut(node, other),
        };
        strikes.push(Strike { from, until: from + lasts, fault });
        from += lasts + milliseconds(&mut rng, REST_MIN_MS, REST_MAX_MS);
        last = node;
    }
}

fn round(rng: &mut StdRng, length: Duration, targets: Targets) -> Round {
    let mut strikes: Vec<Strike> = vec![];
    // Wipe early enough that later faults hit while the data is being repaired.
    let mut wipe_from = Some(length.mul_f64(rng.random_range(0.05..0.6)));
    let mut from = milliseconds(rng, PAUSE_MIN_MS, PAUSE_MAX_MS);
    while from + Duration::from_millis(LASTS_MIN_MS) < length {
        let lasts = milliseconds(rng, LASTS_MIN_MS, LASTS_MAX_MS);
        // Skip processes that are still affected by an earlier fault.
        let struck = strikes.iter().filter(|strike| strike.until > from);
        let struck: Vec<u32> = struck.flat_map(|strike| strike.fault.processes(targets.small_disk)).collect();
        let mut free: Vec<u32> = (1..=targets.nodes).filter(|node| !struck.contains(node)).collect();
        free.shuffle(rng);
        let is_wipe = !free.is_empty() && wipe_from.take_if(|due| *due <= from).is_some();
        let fault = if is_wipe { Some(Fault::Wipe(free[0])) } else { fault(rng, free, targets) };
        if let Some(fault) = fault {
            strikes.push(Strike { from, until: (from + lasts).min(length), fault });
        }
        from += milliseconds(rng, PAUSE_MIN_MS, PAUSE_MAX_MS);
    }
    Round { length, strikes }
}

/// Picks a fault, taking processes from `free` in order. Returns `None` if the chosen kind has no available target.
fn fault(rng: &mut StdRng, mut free: Vec<u32>, targets: Targets) -> Option<Fault> {
    let mut nodes: Vec<u32> = (1..=targets.nodes).collect();
    nodes.shuffle(rng);
    let (one, other) = (nodes[0], nodes[1]);
    match rng.random_range(0..100) {
        0..20 => {
            // Usually one node, sometimes two, rarely all.
            let many = *[1, 1, 1, 1, 1, 1, 2, 2, targets.nodes as usize].choose(rng)?;
            free.truncate(many);
            (!free.is_empty()).then_some(Fault::Kill(free))
        }
        20..40 => {
            free.truncate(*[1, 1, 1, 2].choose(rng)?);
            (!free.is_empty()).then_some(Fault::Pause(free))
        }
        40..50 => {
            let disk = targets.small_disk.filter(|node| free.contains(node))?;
            assert!(disk <= targets.nodes);
            Some(if rng.random_bool(0.5) { Fault::NearlyFullDisk } else { Fault::FullDisk })
        }
        50..65 => {
            nodes.truncate(rng.random_range(1..targets.nodes as usize));
            Some(Fault::Split(nodes))
        }
        65..75 => Some(Fault::Cut(one, other)),
        75..87 => Some(Fault::Deaf(one, other)),
        _ => {
            let slow = Fault::Slow(one, other, milliseconds(rng, DELAY_MIN_MS, DELAY_MAX_MS));
            targets.delays.then_some(slow)
        }
    }
}

fn milliseconds(rng: &mut StdRng, least: u64, most: u64) -> Duration {
    Duration::from_millis(rng.random_range(least..=most))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const TARGETS: Targets = Targets { nodes: 5, small_disk: Some(4), delays: true };
    const LENGTH: Duration = Duration::from_secs(600);

    #[test]
    fn the_seed_alone_decides() {
        assert_eq!(schedule(7, LENGTH, TARGETS), schedule(7, LENGTH, TARGETS));
        assert_ne!(schedule(7, LENGTH, TARGETS), schedule(8, LENGTH, TARGETS));
    }

    #[test]
    fn a_round_wipes_one_store_and_ends_what_it_began() {
        for seed in 0..20 {
            let rounds = schedule(seed, LENGTH, TARGETS);
            assert_eq!(rounds.iter().map(|round| round.length).sum::<Duration>(), LENGTH);
            for round in rounds {
                let wipes = round.strikes.iter().filter(|strike| matches!(strike.fault, Fault::Wipe(_))).count();
                assert!(wipes <= 1, "{round:#?}");
                assert!(round.strikes.iter().all(|strike| strike.from < strike.until && strike.until <= round.length));
            }
        }
    }

    #[test]
    fn no_process_is_struck_twice_at_once() {
        for seed in 0..20 {
            for round in schedule(seed, LENGTH, TARGETS) {
                for (place, strike) in round.strikes.iter().enumerate() {
                    let struck = strike.fault.processes(TARGETS.small_disk);
                    let still = round.strikes[..place].iter().filter(|earlier| earlier.until > strike.from);
                    let clash = still.flat_map(|earlier| earlier.fault.processes(TARGETS.small_disk));
                    assert!(clash.into_iter().all(|node| !struck.contains(&node)), "{round:#?}");
                }
            }
        }
    }

    #[test]
    fn ten_minutes_have_every_kind() {
        let all = |targets| {
            let rounds = schedule(1, LENGTH, targets);
            let strikes = rounds.iter().flat_map(|round| &round.strikes);
            strikes.map(|strike| strike.fault.name()).collect::<BTreeSet<_>>()
        };
        assert_eq!(all(TARGETS).len(), 9);
        // Without a small disk there are no disk faults.
        assert_eq!(all(Targets { small_disk: None, ..TARGETS }).len(), 7);
        assert_eq!(all(Targets { delays: false, ..TARGETS }).len(), 8);
    }
}
