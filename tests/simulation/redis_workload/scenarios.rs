//! Scripted schedules for interleavings that random faults rarely produce.
//!
//! Each uses one key and its primaries. The seed still varies disk latency, heartbeat phases and the Raft leader, and
//! the history is checked against the same invariants.

use std::time::Duration;

use kv_checkers::history::Fault;
use kv_core::key::Key;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::Action::{Cut, Heal, Latency, Reboot, Send, SetClock, SlowDisk};
use super::KEY_PREFIX;
use crate::cluster::SimCluster;
use crate::recorder::Recorder;

/// A position in the key's preference list.
type Primary = usize;
const A: Primary = 0;
const B: Primary = 1;
const C: Primary = 2;

/// Each action with its time, in milliseconds from the start of the workload.
pub type Scenario = &'static [(u64, Action)];

#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// A new connection sets `KV.QUORUM` and sends the operations one after another.
    Send(Primary, &'static str, &'static [&'static str]),
    /// Partitions two nodes and drops the messages between them.
    Cut(Primary, Primary),
    Heal(Primary, Primary),
    /// Sets the one-way latency, in milliseconds.
    Latency(Primary, Primary, u64),
    SlowDisk(Primary),
    /// Sets the clock's offset, in milliseconds.
    SetClock(Primary, i64),
    Reboot(Primary),
}

/// A write is durable only on A. A read through A sees it, and a later read asks B and C.
pub const MINORITY_WRITE: Scenario = &[
    (0, Latency(A, B, 10)),
    (0, Latency(B, C, 1)),
    (2500, Send(B, "", &["SET 1", "GET", "GET", "GET"])),
    (3000, SlowDisk(B)),
    (3000, SlowDisk(C)),
    (3000, Send(A, "", &["SET 2"])),
    (3015, Send(A, "", &["GET"])),
    (3060, Send(B, "", &["GET"])),
];

/// B cannot reach C and has not received a write yet. A fourth node, a fallback, answers B's read sooner than A.
pub const SLOW_PRIMARY: Scenario =
    &[(0, Cut(B, C)), (2000, Latency(A, B, 150)), (3500, Send(A, "", &["SET 1"])), (3560, Send(B, "", &["GET"]))];

/// A reaches no other primary, but a fourth node as a fallback. No client asks for strict quorums.
pub const WRITE_TO_FALLBACK: Scenario = &[
    (1500, Send(A, "", &["SET 1"])),
    (2000, Cut(A, B)),
    (2000, Cut(A, C)),
    (6000, Send(A, "", &["SET 2"])),
    // Before the fallback hands the write off.
    (6020, Send(B, "", &["GET", "SETNX 3", "GET"])),
];

/// Two conditional writes wait for the same round.
pub const SHARED_ROUND: Scenario = &[
    (0, Latency(A, B, 20)),
    (0, Latency(A, C, 20)),
    (500, Send(A, "", &["DEL"])),
    (510, Send(A, "", &["SETNX 1"])),
    (510, Send(A, "", &["SETNX 2"])),
];

/// A and B both run the key's queue. B's `SET` reaches C between A's claim and A's proposal.
pub const RIVAL_SET: Scenario = &[
    (0, Send(A, "", &["SET 1"])),
    (500, Cut(A, B)),
    (2000, Latency(A, C, 60)),
    (2000, Latency(B, C, 100)),
    (2500, Send(B, "", &["SET 100"])),
    (2510, Send(A, "", &["INCR", "GET"])),
    (2510, Send(B, "", &["GET"])),
    (3500, Send(C, "", &["GET"])),
];

/// A plain write reaches B and C while A continues from its cached value.
pub const SUPERSEDED_PROPOSAL: Scenario = &[
    (2500, Send(A, "", &["INCR"])),
    (2800, Latency(A, B, 100)),
    (3000, Send(B, "W 1", &["SET 100"])),
    (3030, Send(A, "", &["INCR"])),
];

/// B takes over before A has noticed the partition, while A writes under its retained claim.
pub const DEPOSED_WRITER: Scenario =
    &[(2800, Send(A, "STRICT", &["INCR"; 80])), (3000, Cut(A, B)), (3000, Send(B, "STRICT", &["INCRBY 1000"; 4]))];

/// The same while A only reads.
pub const DEPOSED_READER: Scenario = &[
    (2800, Send(A, "STRICT", &["INCR"])),
    (3000, Cut(A, B)),
    (3000, Send(B, "STRICT", &["INCRBY 1000"; 4])),
    (3200, Send(A, "STRICT", &["GET"; 150])),
];

/// A and B each keep a failed proposal. A's is read while B, whose ballot is higher, is unreachable.
pub const HIDDEN_PROPOSAL: Scenario = &[
    (0, Latency(A, B, 50)),
    (0, Latency(A, C, 50)),
    (0, Latency(B, C, 50)),
    (500, Send(A, "STRICT", &["INCRBY 10"])),
    (635, Cut(A, B)),
    (635, Cut(A, C)),
    (2000, Send(B, "STRICT", &["INCRBY 100"])),
    (2135, Cut(B, C)),
    (2200, Heal(A, C)),
    (5500, Send(C, "STRICT", &["GET"])),
];

/// C grants a claim to B, whose clock is ahead, and restarts. B keeps its proposal, and A claims with a lower ballot.
pub const FORGOTTEN_PROMISE: Scenario = &[
    (0, Latency(B, C, 50)),
    (500, Cut(A, B)),
    (1900, SetClock(B, 950)),
    (2000, Send(B, "STRICT", &["INCRBY 100"])),
    (2135, Cut(B, C)),
    (2135, Reboot(C)),
    (2500, Send(A, "STRICT", &["INCR"])),
    (2850, Send(A, "STRICT", &["INCR"])),
];

/// B forwards a write to A, gives up on A before the write arrives, and runs the connection's next write itself.
pub const LATE_FORWARD: Scenario = &[
    (2500, Latency(A, B, 1400)),
    (2510, Send(B, "STRICT", &["SET 1", "SET 2"])),
    (6000, Latency(A, B, 1)),
    (7500, Send(C, "STRICT", &["GET"])),
];

/// A keeps a failed proposal of a write from B, whose connection then reads the key without A.
pub const LOST_PROPOSAL: Scenario = &[
    (0, Latency(A, B, 50)),
    (0, Latency(A, C, 50)),
    (500, Send(B, "STRICT", &["INCR", "GET"])),
    (685, Cut(A, B)),
    (685, Cut(A, C)),
    (4000, Heal(A, B)),
    (4000, Heal(A, C)),
    (7000, Send(A, "STRICT", &["GET"])),
];

pub fn key() -> Key {
    Key::bare(format!("{KEY_PREFIX}scenario"))
}

pub fn node_id(primary: Primary, recorder: &Recorder) -> u32 {
    let ring = recorder.ring();
    ring.owners(ring.partition_of(&key())).nth(primary).expect("the key has three primaries").node.0
}

/// Applies a fault. The workload runs the `Send` actions.
pub fn inject(action: Action, sim: &mut turmoil::Sim, cluster: &mut SimCluster) {
    let index = [A, B, C].map(|primary| node_id(primary, &cluster.recorder) as usize - 1);
    let host = |primary: Primary| cluster.nodes[index[primary]].machine.name.as_str();
    match action {
        Send(..) => {}
        Cut(one, other) => sim.partition(host(one), host(other)),
        Heal(one, other) => sim.repair(host(one), host(other)),
        Latency(one, other, ms) => sim.set_link_latency(host(one), host(other), Duration::from_millis(ms)),
        SlowDisk(primary) => cluster.nodes[index[primary]].machine.slow_disk(100),
        SetClock(primary, ms) => cluster.nodes[index[primary]].machine.set_clock(sim, ms),
        Reboot(primary) => {
            cluster.stop(sim, index[primary], Fault::Crash, &mut StdRng::seed_from_u64(0));
            cluster.restart(sim, index[primary]);
        }
    }
}
