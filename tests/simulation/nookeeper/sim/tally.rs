//! Counts wiped, rolled-back and cloned disks, and checks that every rollback and clone was detected.

use std::fmt;
use std::ops::AddAssign;

/// Counts for one or more runs.
#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    pub wiped: u64,
    /// Disks restored from an old copy.
    pub rolled_back: u64,
    /// Stores that were quarantined after being detected as stale.
    pub set_aside: u64,
    /// Disks copied to a second host while the first was running.
    pub cloned: u64,
    pub clones_refused: u64,
}

impl Tally {
    /// Reports a missed or false detection.
    pub fn trouble(&self) -> Option<String> {
        let is_right = self.rolled_back == self.set_aside && self.cloned == self.clones_refused;
        (!is_right).then(|| format!("stores were taken for what they are not: {self}"))
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Tally) {
        self.wiped += other.wiped;
        self.rolled_back += other.rolled_back;
        self.set_aside += other.set_aside;
        self.cloned += other.cloned;
        self.clones_refused += other.clones_refused;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Tally { wiped, rolled_back, set_aside, cloned, clones_refused } = self;
        write!(
            f,
            "{wiped} disks wiped, {rolled_back} rolled back ({set_aside} set aside), {cloned} cloned ({clones_refused} refused)"
        )
    }
}
