//! A store has every page that its collections refer to, and no other page.
//!
//! The simulation audits a store's engine each time it is opened and at the end, and records each mismatch.

use super::Finding;
use super::calls::events;
use super::timeline::Timeline;
use crate::history::collections::Event;

pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let findings = events(timeline.history).filter_map(|(place, event)| match event {
        Event::BadPages { store, problem } => {
            Some(Finding { about: format!("{store:?}"), what: problem.clone(), events: vec![place] })
        }
        _ => None,
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::super::sketch::{Sketch, store};
    use crate::history::collections::Event;

    #[test]
    fn a_mismatch_is_a_violation() {
        let mut sketch = Sketch::new();
        sketch.event(Event::BadPages { store: store(1), problem: "k lacks a page".into() });
        assert_eq!(sketch.findings("complete pages"), ["k lacks a page"]);
    }
}
