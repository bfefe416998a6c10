//! The kinds of fault.

use std::time::Duration;

/// Which faults a nemesis injects, and how often.
#[derive(Clone, Debug)]
pub struct Temper {
    /// The longest pause between two faults.
    pub pause_max: Duration,
    /// The maximum duration of a fault.
    pub fault_max: Duration,
    /// The faults to choose from. Repeating a kind increases its weight.
    pub faults: Vec<Kind>,
    /// Whether one disk may be wiped, once per run.
    pub wipe: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A machine's processes are killed.
    Kill,
    /// The leader's processes are killed.
    KillLeader,
    /// A machine loses power, possibly during a write.
    PowerLoss,
    PowerLossOfAll,
    /// The machines are partitioned into two groups.
    Split,
    /// The leader is partitioned from all other machines.
    IsolateLeader,
    /// A one-way partition between two machines.
    Deaf,
    /// Messages between two machines are held, then delivered at once.
    Hold,
    /// Models a paused machine: all of its messages are held, and none is lost.
    Pause,
    /// One follower is partitioned and misses committed writes. Another follower is then wiped and rejoins the first,
    /// while the leader, which has the only remaining copy, is partitioned. Like all data loss, at most once per run.
    WipeApart,
    /// A machine's disk is copied and the machine is killed. The copy becomes stale when the machine restarts.
    Copy,
    /// The machine whose disk was copied is restored from the copy.
    RollBack,
    /// Like [`Kind::WipeApart`], but the disk is restored from the copy instead of wiped.
    RollBackApart,
    /// A second host runs on a copy of a running machine's disk, with no other fault active. At most once per run.
    Clone,
}

impl Kind {
    pub const ALL: [Kind; 14] = [
        Kind::Kill,
        Kind::KillLeader,
        Kind::PowerLoss,
        Kind::PowerLossOfAll,
        Kind::Split,
        Kind::IsolateLeader,
        Kind::Deaf,
        Kind::Hold,
        Kind::Pause,
        Kind::WipeApart,
        Kind::Copy,
        Kind::RollBack,
        Kind::RollBackApart,
        Kind::Clone,
    ];
}
