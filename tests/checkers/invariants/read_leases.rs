//! No follower votes in a later term while a leader's read lease relies on it.
//!
//! That also holds after the leader has crashed, because a follower cannot tell a crash from a pause.

use std::collections::BTreeMap;

use super::Finding;
use super::timeline::Timeline;
use crate::history::transactions::{CLOCK_DRIFT_MAX, Event};
use crate::history::{Micros, What};

pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let mut leases = BTreeMap::new();
    let mut findings = vec![];
    for (place, event) in timeline.history.events().iter().enumerate() {
        match &event.what {
            What::Transactions(Event::Leased { group, term, followers, duration }) => {
                let end = event.at + (*duration as f64 / (1.0 - CLOCK_DRIFT_MAX)) as Micros;
                leases.insert((*group, *term), (followers, end, place));
            }
            What::Transactions(Event::Voted { group, store, term }) => {
                for ((_, earlier), (followers, end, granted)) in leases.range((*group, 0)..(*group, *term)) {
                    if event.at < *end && followers.contains(store) {
                        let what = format!("it votes {} µs before the lease of term {earlier} ends", end - event.at);
                        findings.push(Finding { about: format!("{store:?}"), what, events: vec![*granted, place] });
                    }
                }
            }
            _ => {}
        }
    }
    findings
}
