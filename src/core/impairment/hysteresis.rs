//! Turns the verdicts of single rounds into a mark that does not flap.

/// The mark is set after this many bad rounds among the last [`WINDOW`], which also catches intermittent faults.
const BAD_ROUNDS_MIN: u32 = 5;
const WINDOW: u32 = 20;
/// The rounds for which the first mark outlasts its fault. They double with each further mark.
const CLEAR_ROUNDS: u32 = 20;
const DOUBLINGS_MAX: u32 = 5;
/// After this many good rounds, the next mark counts as the first.
const FORGET_ROUNDS: u32 = 1800;

#[derive(Default)]
pub(super) struct Hysteresis {
    /// One bit for each round of the window.
    bad_rounds: u32,
    good_rounds: u32,
    earlier_marks: u32,
    is_set: bool,
}

impl Hysteresis {
    pub fn record(&mut self, is_bad: bool) {
        self.bad_rounds = (self.bad_rounds << 1 | u32::from(is_bad)) % (1 << WINDOW);
        // A healthy node has an isolated bad round now and then, which must not keep it marked.
        let is_repeated = is_bad && self.bad_rounds.count_ones() > 1;
        self.good_rounds = if is_repeated { 0 } else { self.good_rounds.saturating_add(1) };
        if self.bad_rounds.count_ones() >= BAD_ROUNDS_MIN {
            self.is_set = true;
        } else if self.is_set && self.good_rounds >= CLEAR_ROUNDS << self.earlier_marks.min(DOUBLINGS_MAX) {
            self.is_set = false;
            self.earlier_marks += 1;
        } else if self.good_rounds >= FORGET_ROUNDS {
            self.earlier_marks = 0;
        }
    }

    pub fn is_set(&self) -> bool {
        self.is_set
    }

    pub fn is_recovering(&self) -> bool {
        self.good_rounds >= BAD_ROUNDS_MIN
    }
}
