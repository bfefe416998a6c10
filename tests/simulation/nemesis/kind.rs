//! The kinds of faults.

/// Something that goes wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A process is killed.
    Kill,
    /// A machine loses power.
    PowerLoss,
    /// Several machines lose power in one moment.
    PowerLossOfMany,
    /// The hosts, clients included, fall into two groups that do not hear each other.
    Split,
    /// All owners of some partition are cut off from everybody else: only fallbacks are left.
    IsolateOwners,
    /// One host does not hear another, who hears it.
    Deaf,
    /// Messages between two hosts wait, then all come at once.
    Hold,
    /// The same between one node and everybody, as if it paused. Its clock goes on meanwhile; real processes are paused by `make chaos`.
    Stall,
    /// Two hosts hear each other late.
    SlowLink,
    /// A disk takes a hundred times as long.
    SlowDisk,
    /// A sync fails.
    FailSync,
    /// A disk is full.
    FullDisk,
    /// A wall clock is set, right or wrong.
    SetClock,
    /// The leader of the coordination service and another node hear each other late, then not at all.
    LateLeader,
    /// The voters of the coordination service do not hear each other, or most of them are down.
    LoseMajority,
    /// One owner hears the leader of the coordination service late, and so of everything that changes; its session lives.
    LateNews,
    /// One node and the leader of the coordination service do not hear each other. All others hear both.
    Unled,
    /// One node and the others do not hear each other. Clients reach them all.
    Lonely,
    /// A machine loses power and starts again at once, while requests that it has seen are still running.
    Reboot,
    /// The node with this index stops gracefully and starts again. With bursts of one, restarts do not overlap.
    GracefulRestart(usize),
}

impl Kind {
    /// What plans draw from. The rest strikes where a plan names it.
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
