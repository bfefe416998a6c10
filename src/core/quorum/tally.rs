//! Counts replies against a quorum.

/// Counts replies against two thresholds: all replicas, and primaries that hold a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tally {
    /// R or W.
    pub needed: u8,
    /// PR or PW.
    pub primaries_needed: u8,
    pub got: u8,
    pub primaries_got: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Both thresholds are reached.
    Met,
    /// Outstanding replies can still reach them.
    Open,
    /// They can no longer be reached.
    Lost,
}

impl Tally {
    pub fn new(needed: u8, primaries_needed: u8) -> Tally {
        Tally { needed, primaries_needed, got: 0, primaries_got: 0 }
    }

    /// Counts a reply; `as_owner` if it came from a primary with a lease.
    pub fn count(&mut self, as_owner: bool) {
        self.got += 1;
        self.primaries_got += as_owner as u8;
    }

    /// The verdict with `open` replies outstanding, `primaries_open` of them from primaries that may hold a lease.
    pub fn verdict(&self, open: u8, primaries_open: u8) -> Verdict {
        if self.got >= self.needed && self.primaries_got >= self.primaries_needed {
            Verdict::Met
        } else if self.got + open < self.needed || self.primaries_got + primaries_open < self.primaries_needed {
            Verdict::Lost
        } else {
            Verdict::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_thresholds_count() {
        let mut tally = Tally::new(2, 2);
        assert_eq!(tally.verdict(3, 1), Verdict::Lost);
        assert_eq!(tally.verdict(3, 2), Verdict::Open);
        tally.count(true);
        tally.count(false);
        assert_eq!(tally.verdict(0, 0), Verdict::Lost);
        assert_eq!(tally.verdict(1, 1), Verdict::Open);
        tally.count(true);
        assert_eq!(tally.verdict(0, 0), Verdict::Met);
    }
}
