//! While a subscriber stays connected, it receives the messages of a transactional bucket in commit order, without a
//! gap or a duplicate. Each message is the next value of a counter.

use std::collections::BTreeMap;

use super::Finding;
use super::timeline::Timeline;
use crate::history::What;
use crate::history::transactions::Event;

pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let (mut latest, mut findings) = (BTreeMap::new(), vec![]);
    for (place, event) in timeline.history.events().iter().enumerate() {
        match event.what {
            What::Transactions(Event::Subscribed { client, .. }) => _ = latest.remove(&client),
            What::Transactions(Event::Received { client, number }) => {
                let previous = latest.insert(client, (number, place)).filter(|(previous, _)| previous + 1 != number);
                findings.extend(previous.map(|(previous, earlier)| Finding {
                    about: format!("client {}", client.0),
                    what: format!("message {number} follows message {previous}"),
                    events: vec![earlier, place],
                }));
            }
            _ => {}
        }
    }
    findings
}
