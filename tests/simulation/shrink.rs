//! Shrinks a failing plan to a minimal one that fails in the same way.
//!
//! A plan consists of parts: clients, keys, seconds of workload, faults and operator actions. Each has a name and its
//! own randomness, so omitting one has little effect on the others. [`shrink`] omits half of the parts, then a quarter,
//! and so on, as long as the failure remains. `KV_SIM_ONLY` accepts the names of the remaining parts.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::plan::Plan;
use crate::run::{CLIENTS, Report, run};

/// How long a failing test spends on shrinking.
pub const TIME_LIMIT: Duration = Duration::from_secs(120);

/// The parts of a plan to execute: all of them, or only the named ones.
#[derive(Clone, Default, Debug)]
pub struct Part(Option<Rc<BTreeSet<String>>>);

impl Part {
    fn of(names: &[String]) -> Part {
        Part(Some(Rc::new(names.iter().cloned().collect())))
    }

    /// The parts named by `KV_SIM_ONLY`, or all parts if it is unset.
    pub fn wanted() -> Part {
        let names = std::env::var("KV_SIM_ONLY").ok();
        names.map_or(Part::default(), |names| Part(Some(Rc::new(names.split_whitespace().map(String::from).collect()))))
    }

    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.as_ref().is_none_or(|names| names.contains(name))
    }

    /// Shortens the workload's `duration` to end with its last selected second.
    pub fn lasts(&self, duration: Duration) -> Duration {
        let last = seconds(duration).rfind(|second| self.has(&format!("second{second}")));
        last.map_or(Duration::ZERO, |last| duration.min(Duration::from_secs(last + 1)))
    }
}

fn seconds(duration: Duration) -> std::ops::Range<u64> {
    0..duration.as_secs_f64().ceil() as u64
}

/// The names of all parts of a plan with `strikes` faults.
fn parts(plan: &Plan, strikes: u64) -> Vec<String> {
    let clients = (0..CLIENTS).map(|client| format!("client{client}"));
    let keys = plan.habits.characters.iter().flat_map(|character| (0..plan.habits.keys).map(|n| character.key(n)));
    let keys: BTreeSet<String> = keys.map(|key| String::from_utf8_lossy(&key.name).into()).collect();
    let deeds = (0..plan.deeds.len()).map(|deed| format!("deed{deed}"));
    let strikes = (1..=strikes).map(|strike| format!("strike{strike}"));
    let seconds = seconds(plan.habits.duration).map(|second| format!("second{second}"));
    // Seconds come first, because removing them speeds up all later runs.
    let all = seconds.chain(strikes).chain(keys).chain(clients).chain(deeds);
    all.filter(|name| plan.part.has(name)).collect()
}

/// Removes as many names as possible while the rest still `fails`.
fn shrink(mut names: Vec<String>, mut fails: impl FnMut(&[String]) -> bool) -> Vec<String> {
    let mut size = names.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < names.len() {
            let (before, after) = (&names[..at], &names[names.len().min(at + size)..]);
            let fewer = [before, after].concat();
            if fails(&fewer) { names = fewer } else { at += size }
        }
        size /= 2;
    }
    names
}

/// The kinds of a report's failures: its violated invariants, or the words before the first colon of another failure.
fn failure_kinds(report: &Report) -> impl Iterator<Item = String> {
    let words = |trouble: &String| trouble.chars().take_while(|c| *c != ':').filter(|c| !c.is_ascii_digit()).collect();
    report.violations.iter().map(|violation| violation.invariant.into()).chain(report.trouble.iter().map(words))
}

/// Finds a minimal plan with the first kind of failure in `report`. Returns its part names and its report.
pub fn smallest(plan: impl Fn() -> Plan, report: &Report, time_limit: Duration) -> Option<(String, Report)> {
    let kind = failure_kinds(report).next()?;
    let started = Instant::now();
    let mut least = None;
    let left = shrink(parts(&plan(), report.strikes), |names| {
        if started.elapsed() > time_limit {
            return false;
        }
        let report = run(Plan { part: Part::of(names), ..plan() });
        let fails = failure_kinds(&report).any(|other| other == kind);
        if fails {
            least = Some(report);
        }
        fails
    });
    least.map(|report| (left.join(" "), report))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_matters_is_left() {
        let all: Vec<String> = (0..100).map(|number| number.to_string()).collect();
        let mut runs = 0;
        let left = shrink(all, |names| {
            runs += 1;
            ["17", "18", "71"].iter().all(|name| names.iter().any(|other| other == name))
        });
        assert_eq!(left, ["17", "18", "71"]);
        assert!(runs < 60, "{runs} runs");
    }

    #[test]
    #[ignore = "slow: `make sim`"]
    fn a_broken_history_becomes_a_short_one() {
        use kv_core::mutants::{Mutant, activate};
        activate(Some(Mutant::DropDot));
        let report = run(Plan::of(0));
        let (left, short) = smallest(|| Plan::of(0), &report, Duration::MAX).expect("it fails");
        activate(None);
        println!("{left}\n{}", short.failure());
        assert_eq!(failure_kinds(&short).next(), failure_kinds(&report).next());
        assert!(left.split(' ').count() < 12, "{left}");
        assert!(short.history.events().len() < report.history.events().len() / 3);
    }
}
