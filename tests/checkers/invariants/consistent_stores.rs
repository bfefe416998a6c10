//! What a store writes to its engine agrees with what is there.
//!
//! The simulation audits the engine, and records each of these: a Merkle tree that would be recovered wrongly, a record
//! that has not seen the versions that it replaces, a record with another store's actor mark, and a batch that waits
//! longer for its fsync than `storage.sync_interval_ms` allows.

use super::Finding;
use super::timeline::Timeline;
use crate::history::What;

pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let findings = timeline.history.events().iter().enumerate().filter_map(|(place, event)| match &event.what {
        What::Inconsistent { store, problem } => {
            Some(Finding { about: format!("{store:?}"), what: problem.clone(), events: vec![place] })
        }
        _ => None,
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::super::sketch::{Sketch, store};
    use crate::history::What;

    #[test]
    fn a_failed_audit_is_a_violation() {
        let mut sketch = Sketch::new();
        sketch.record(What::Inconsistent { store: store(1), problem: "a tree differs".into() });
        assert_eq!(sketch.findings("consistent stores"), ["a tree differs"]);
    }
}
