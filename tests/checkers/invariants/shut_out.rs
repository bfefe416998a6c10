//! Once a user's removal is acknowledged, none of its new requests succeeds, on existing or new connections, even if
//! nodes restart or are partitioned. Only nodes that the response reported as missing may still serve the user.
//! Likewise, an expired certificate cannot authenticate.

use std::collections::BTreeMap;

use super::Finding;
use super::timeline::Timeline;
use crate::history::What;

/// Checks every request that a node served to a user.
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
    use kv_core::id::NodeId;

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
