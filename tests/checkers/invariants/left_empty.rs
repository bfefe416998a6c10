//! A node that has left the cluster stores no objects or hints, because its disk may be discarded.

use super::Finding;
use super::timeline::Timeline;
use crate::history::{Fault, What};

/// Checks the disk of each node that exited after leaving.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    // A cut journal undoes the deletions of keys that have been handed off.
    let was_cut = |store| {
        let cut = What::Faulted { store, fault: Fault::JournalCut };
        timeline.history.events().iter().any(|event| event.what == cut)
    };
    let left = timeline.history.events().iter().enumerate().filter_map(|(place, event)| match &event.what {
        What::Left { store, holds } if !holds.is_empty() && !was_cut(*store) => {
            let what = format!("it has left and still holds {}", holds.join(", "));
            Some(Finding { about: format!("{store:?}"), what, events: vec![place] })
        }
        _ => None,
    });
    left.collect()
}

#[cfg(test)]
mod tests {
    use super::super::sketch::{Sketch, store};
    use crate::history::What;

    #[test]
    fn nothing_may_be_on_its_disk() {
        let findings = |holds: &[&str]| {
            let mut sketch = Sketch::new();
            let holds = holds.iter().map(ToString::to_string).collect();
            sketch.record(What::Left { store: store(1), holds });
            sketch.findings("left empty")
        };
        assert!(findings(&[]).is_empty());
        assert_eq!(findings(&["default/a", "default/b"]), ["it has left and still holds default/a, default/b"]);
    }
}
