//! A subscriber receives only published messages, each at most once, and those of one connection in the order sent. In
//! a healthy cluster it receives all of them.
//!
//! A missing message is reported only if the subscriber received another one much later, which shows that its
//! connection was intact.

use std::collections::BTreeMap;

use super::Finding;
use super::calls::{Call, DELAY_MAX, calls, events, healthy_periods};
use super::timeline::{Place, Timeline};
use crate::history::collections::{Command, Element, Event};
use crate::history::{ClientId, History};

type Published<'c> = BTreeMap<Element, &'c Call<'c>>;

/// At most one finding per subscriber.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let (history, calls) = (timeline.history, calls(timeline.history));
    let published = calls.iter().filter_map(|call| match call.command {
        Command::Publish(message) if call.is_done() || call.is_unknown() => Some((*message, call)),
        _ => None,
    });
    let published: Published = published.collect();
    let mut subscribers = BTreeMap::<ClientId, (Place, Vec<(Place, Element)>)>::new();
    for (place, event) in events(history) {
        match event {
            Event::Subscribed { client, .. } => subscribers.entry(*client).or_default().0 = place,
            Event::Received { client, message } => subscribers.entry(*client).or_default().1.push((place, *message)),
            _ => {}
        }
    }
    let findings = subscribers.into_iter().filter_map(|(client, (subscribed, received))| {
        let (what, events) =
            misplaced(&published, &received).or_else(|| missed(history, &published, subscribed, &received))?;
        Some(Finding { about: format!("client {}", client.0), what, events })
    });
    findings.collect()
}

fn misplaced(published: &Published, received: &[(Place, Element)]) -> Option<(String, Vec<Place>)> {
    let mut latest = BTreeMap::new();
    received.iter().find_map(|&(place, message)| {
        let Some(call) = published.get(&message).filter(|call| call.invoked < place) else {
            return Some((format!("{message:?} was not published"), vec![place]));
        };
        let previous = latest.insert(call.client, (call.invoked, place));
        let (sent, arrived) = previous.filter(|(sent, _)| *sent >= call.invoked)?;
        Some((format!("{message:?} arrives twice or out of order"), vec![call.invoked, sent, arrived, place]))
    })
}

fn missed(
    history: &History,
    published: &Published,
    subscribed: Place,
    received: &[(Place, Element)],
) -> Option<(String, Vec<Place>)> {
    let time = |place: Place| history.events()[place].at;
    let (periods, &(last, _)) = (healthy_periods(history), received.last()?);
    let is_due = |call: &Call| {
        let (sent, deadline) = (time(call.invoked), time(call.completed) + DELAY_MAX);
        let is_healthy = periods.iter().any(|period| period.start <= sent && deadline <= period.end);
        call.is_done() && is_healthy && subscribed < call.invoked && deadline <= time(last)
    };
    let is_received = |message: &Element| received.iter().any(|(_, other)| other == message);
    let (message, call) = published.iter().find(|(message, call)| is_due(call) && !is_received(message))?;
    Some((format!("{message:?} is lost in a healthy cluster"), vec![subscribed, call.invoked, call.completed, last]))
}

#[cfg(test)]
mod tests {
    use super::super::calls::DELAY_MAX;
    use super::super::sketch::Sketch;
    use crate::history::ClientId;
    use crate::history::collections::{Command, Element, Event};

    /// Whether a subscriber may receive these messages after one client has published 1 and 2, and another one 3.
    fn allows(is_healthy: bool, received: &[u32]) -> bool {
        let (mut sketch, client) = (Sketch::new(), ClientId(9));
        sketch.event(Event::Healthy(is_healthy));
        sketch.event(Event::Subscribed { client, node: 1 });
        for (publisher, message) in [(1, 1), (1, 2), (2, 3)] {
            sketch.client = publisher;
            sketch.done("channel", Command::Publish(Element(message)), &[message]);
        }
        sketch.now += DELAY_MAX;
        received.iter().for_each(|message| sketch.event(Event::Received { client, message: Element(*message) }));
        sketch.findings("ordered messages").is_empty()
    }

    #[test]
    fn each_publisher_is_received_in_order_and_at_most_once() {
        assert!(allows(true, &[3, 1, 2]));
        assert!(!allows(false, &[2, 1]));
        assert!(!allows(false, &[1, 3, 1]));
        assert!(!allows(false, &[4]));
    }

    #[test]
    fn only_a_fault_excuses_a_missing_message() {
        assert!(allows(false, &[1, 3]));
        assert!(!allows(true, &[1, 3]));
    }
}
