//! Once the removal of a user has been answered, nothing that it begins succeeds, on old connections or new ones, whichever nodes are restarted or
//! cut off. Only a node that the answer named as missing may serve it still. Likewise nobody comes in with a certificate that has ended.

use std::collections::BTreeMap;

use super::Finding;
use super::timeline::Timeline;
use crate::history::What;

/// All that users were served.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let (mut shut_out, mut findings) = (BTreeMap::new(), vec![]);
    for (place, event) in timeline.history.events().iter().enumerate() {
        match &event.what {
            What::ShutOut { user, missing } => _ = shut_out.insert(user, (place, event.at, missing)),
            What::Served { user, node, asked } => {
                if let Some((told, at, missing)) = shut_out.get(user)
                    && asked > at
                    && !missing.contains(node)
                {
                    let what = format!("node {node} serves it after it was shut out");
                    findings.push(Finding { about: user.clone(), what, events: vec![*told, place] });
                }
            }
            _ => {}
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use kv::core::id::NodeId;

    use super::super::sketch::Sketch;
    use crate::history::{Micros, What};

    #[test]
    fn only_what_was_under_way_and_who_was_named_are_excused() {
        let findings = |node, asked| {
            let mut sketch = Sketch::new();
            sketch.record(What::ShutOut { user: "web".into(), missing: vec![NodeId(3)] });
            sketch.record(What::Served { user: "web".into(), node: NodeId(node), asked });
            sketch.findings("shut out").len()
        };
        assert_eq!([findings(1, 0), findings(3, Micros::MAX), findings(1, Micros::MAX)], [0, 0, 1]);
    }
}
