//! Searches for a linearization.
//!
//! This is Lowe's just-in-time linearization (*Testing for linearizability*, 2017), which is related to Knossos and
//! Porcupine. It walks the history and keeps every possible state of the object, each with the pending operations that
//! have already taken effect. At a response, it applies pending operations in every order until the responding one has
//! taken effect. If no state remains, the history is not linearizable. Duplicates are merged, so the work per response
//! depends on the number of concurrent operations and not on the length of the history.
//!
//! An operation with an unknown outcome may take effect at any later time, or never. If it cannot take effect after
//! some position, it is dropped there, so that such operations do not accumulate. The service guarantees this for an
//! abandoned write once a later write is answered.
//!
//! An operation that would return the right result without changing the state is applied as early as possible, since
//! delaying it never helps.

use std::collections::{BTreeMap, BTreeSet};

use stateright::semantics::SequentialSpec;

/// The position of an event in a history.
pub type Place = usize;

/// The search gives up beyond this many possibilities at one response.
pub const POSSIBILITIES_MAX: usize = 20_000;

/// An operation on the object.
#[derive(Clone, Debug)]
pub struct Step<Op, Ret> {
    pub op: Op,
    /// The operation took effect after this position, if at all.
    pub invoked: Place,
    pub end: End<Ret>,
}

/// What is known of an operation's end.
#[derive(Clone, Debug)]
pub enum End<Ret> {
    /// It took effect before this position, with this result.
    Returned(Place, Ret),
    /// It took effect before this position, or never.
    SettledBy(Place),
    /// It may take effect at any time, or never.
    Open,
}

impl<Ret> End<Ret> {
    fn place(&self) -> Option<Place> {
        match self {
            End::Returned(place, _) | End::SettledBy(place) => Some(*place),
            End::Open => None,
        }
    }
}

/// Why no linearization was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// No order explains this step's result.
    Unexplained { step: usize },
    /// The search gave up at this step, without a verdict.
    TooMany { step: usize },
}

/// A possible state of the object, and the pending operations that have already taken effect in it.
type Possibility<S> = (S, BTreeSet<usize>);

/// Searches for an order that explains all results, starting from `start`.
pub fn check<S>(start: S, steps: &[Step<S::Op, S::Ret>]) -> Result<(), Flaw>
where
    S: SequentialSpec + Clone + Ord,
{
    let mut events = BTreeMap::new();
    for (index, step) in steps.iter().enumerate() {
        events.insert((step.invoked, index), false);
        step.end.place().map(|place| events.insert((place, index), true));
    }
    let mut search = Search { steps, under_way: BTreeSet::new(), possible: BTreeSet::from([(start, BTreeSet::new())]) };
    for ((_, step), ends) in events {
        if ends {
            search.end(step)?;
        } else {
            search.under_way.insert(step);
        }
    }
    Ok(())
}

struct Search<'a, S: SequentialSpec> {
    steps: &'a [Step<S::Op, S::Ret>],
    under_way: BTreeSet<usize>,
    possible: BTreeSet<Possibility<S>>,
}

impl<S: SequentialSpec + Clone + Ord> Search<'_, S> {
    fn end(&mut self, step: usize) -> Result<(), Flaw> {
        let must_happen = matches!(self.steps[step].end, End::Returned(..));
        let mut after = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut left = Vec::from_iter(std::mem::take(&mut self.possible));
        if !must_happen {
            after.extend(left.iter().filter(|(_, happened)| !happened.contains(&step)).cloned());
        }
        while let Some((state, mut happened)) = left.pop() {
            self.make_quiet_ones_happen(&state, &mut happened);
            if happened.remove(&step) {
                after.insert((state, happened));
                continue;
            }
            if !seen.insert((state.clone(), happened.clone())) {
                continue;
            }
            if seen.len() > POSSIBILITIES_MAX {
                return Err(Flaw::TooMany { step });
            }
            for next in self.under_way.difference(&happened) {
                if let Some(state) = self.happen(&state, *next) {
                    let happened = happened.iter().chain([next]).copied().collect();
                    left.push((state, happened));
                }
            }
        }
        self.under_way.remove(&step);
        self.possible = after;
        if self.possible.is_empty() { Err(Flaw::Unexplained { step }) } else { Ok(()) }
    }

    /// Applies the pending operations that return the right result without changing this state.
    fn make_quiet_ones_happen(&self, state: &S, happened: &mut BTreeSet<usize>) {
        for step in &self.under_way {
            let answers = matches!(self.steps[*step].end, End::Returned(..));
            if answers && !happened.contains(step) && self.happen(state, *step).as_ref() == Some(state) {
                happened.insert(*step);
            }
        }
    }

    /// The state after an operation. Returns `None` if its result would not match, or if it has an unknown outcome and
    /// changes nothing, which is the same as never taking effect.
    fn happen(&self, state: &S, step: usize) -> Option<S> {
        let mut after = state.clone();
        let Step { op, end, .. } = &self.steps[step];
        let fits = match end {
            End::Returned(_, ret) => after.is_valid_step(op, ret),
            End::SettledBy(_) | End::Open => {
                after.invoke(op);
                after != *state
            }
        };
        fits.then_some(after)
    }
}
