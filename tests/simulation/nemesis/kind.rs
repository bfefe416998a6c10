//! The kinds of faults.

use std::time::Duration;

use super::{Impairment, NetworkFault};

/// The offset of a clock after [`Kind::ClockJump`], longer than any TTL.
pub const CLOCK_JUMP_MS: i64 = 30_000;
/// The largest step of [`Kind::StepClocks`], in either direction.
pub const CLOCK_STEP_MS_MAX: i64 = 3000;
/// The least time between two such faults, so that a run has writes for which the steps are no excuse.
pub const CLOCK_STEP_PAUSE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A process is killed.
    Kill,
    /// The process of the Raft leader is killed.
    KillLeader,
    /// A machine loses power.
    PowerLoss,
    /// Several machines lose power in one moment.
    PowerLossOfMany,
    /// A network partition splits the hosts, including clients, into two groups.
    Split,
    /// All primaries of one partition are cut off from all other hosts, which leaves only fallbacks.
    IsolateOwners,
    /// A one-way network partition between two hosts.
    Deaf,
    /// Messages between two hosts are held, then delivered all at once.
    Hold,
    /// Like `Hold`, between one node and all hosts, as if the node paused. Its clock keeps running; `make chaos` pauses
    /// real processes.
    Stall,
    /// The link between two hosts has high latency.
    SlowLink,
    /// A disk is 100 times slower.
    SlowDisk,
    /// A sync fails.
    FailSync,
    /// A disk is full.
    FullDisk,
    /// A node finds a damaged table, and rebuilds its store once it may.
    DamageTable,
    /// A few adjacent keys become unreadable. In a destructive run, this and the next two hit several nodes at once.
    BadBlocks,
    /// A process is killed, and its journal loses fsynced batches.
    CutJournals,
    /// A disk is lost. Its node stays down, or starts with an empty directory. A run loses at most a majority.
    LoseDisks,
    /// A node returns to a volume snapshot that was taken while it ran.
    RestoreSnapshot,
    /// All nodes return to such snapshots, which were taken a moment apart.
    RestoreAllSnapshots,
    /// Only the voters do, so the other nodes know a later ring than the coordination service.
    RestoreVoterSnapshots,
    /// One voter does, and the others lose their disks. The operator then recovers from that voter.
    KeepOutdatedVoter,
    /// A wall clock jumps to a random offset.
    SetClock,
    /// The first node's clock jumps far ahead.
    ClockJump,
    /// The wall clocks of one node, a majority or all step forward or back, and are corrected later.
    StepClocks,
    /// The link between the Raft leader and another node becomes slow, then fails.
    LateLeader,
    /// The Raft voters are partitioned from each other, or a majority of them is down.
    LoseMajority,
    /// One primary has a slow link to the Raft leader, so it learns of changes late. Its session stays alive.
    LateNews,
    /// Only the link between one node and the Raft leader fails.
    Unled,
    /// One node is partitioned from the other nodes. Clients can reach all nodes.
    Lonely,
    /// One zone is partitioned from the others. Clients can reach all nodes.
    IsolateZone,
    /// All machines of one zone lose power.
    PowerLossOfZone,
    /// A machine loses power and starts again at once, while requests that it has seen are still running.
    Reboot,
    /// The node with this index stops gracefully and starts again. With bursts of one, restarts do not overlap.
    GracefulRestart(usize),
    /// Likewise for each node in turn.
    RollingRestart,
    /// A fault of the transactional bucket's leader, or of a random node if no leader is known to run.
    BucketLeader(LeaderFault),
    /// A fault of all links between one node and the others.
    Network(NetworkFault),
    /// Must be the only fault of its run.
    Impair(Impairment),
}

/// The network faults affect only the links to other nodes, so clients still reach the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderFault {
    Isolate,
    /// Like `Isolate`, but the link to the next leader returns later than the others.
    IsolateFromSuccessor,
    DropOutgoing,
    DropIncoming,
    /// Like `DropOutgoing`, on one link.
    DropRepliesToFollower,
    PowerLoss,
    SlowDisk,
    /// Its event loop stands still while its clocks advance.
    Pause,
    /// Like `PowerLoss`, and a follower loses power too but starts again at once.
    PowerLossAndRebootFollower,
    /// Its links become slow, and it then loses power.
    SlowLinksThenPowerLoss,
    /// It stops gracefully and starts again.
    Handover,
}

impl Kind {
    /// Its name in the counts of a run.
    pub fn label(self) -> String {
        match self {
            Kind::GracefulRestart(_) => "fault: GracefulRestart".into(),
            _ => format!("fault: {self:?}"),
        }
    }

    /// Whether it may take effect without an action that ends it.
    pub(super) fn is_instant(self) -> bool {
        use Kind::{BucketLeader, ClockJump, DamageTable, FailSync, FullDisk, GracefulRestart, Reboot, SetClock};
        matches!(
            self,
            BucketLeader(_) | ClockJump | DamageTable | FailSync | FullDisk | GracefulRestart(_) | Reboot | SetClock
        )
    }

    pub const DESTRUCTIVE: [Kind; 5] =
        [Kind::BadBlocks, Kind::CutJournals, Kind::LoseDisks, Kind::RestoreSnapshot, Kind::RestoreAllSnapshots];

    /// The destructive faults that return only the coordination service to an earlier state.
    pub const METADATA_ROLLBACKS: [Kind; 2] = [Kind::RestoreVoterSnapshots, Kind::KeepOutdatedVoter];

    /// The faults that random plans draw from. The others occur only in plans that name them.
    pub const ALL: [Kind; 15] = [
        Kind::Kill,
        Kind::PowerLoss,
        Kind::PowerLossOfMany,
        Kind::Split,
        Kind::IsolateOwners,
        Kind::Deaf,
        Kind::Hold,
        Kind::Stall,
        Kind::SlowLink,
        Kind::SlowDisk,
        Kind::FailSync,
        Kind::FullDisk,
        Kind::SetClock,
        Kind::LateLeader,
        Kind::LoseMajority,
    ];
}
