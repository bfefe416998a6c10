//! Soon after a node or a link becomes impaired, the Redis clients of the other nodes see no failure, and their 90th
//! percentile latency is close to what it was before.

use std::collections::{BTreeMap, VecDeque};

use super::Finding;
use super::timeline::Timeline;
use crate::history::transactions::{self, Event};
use crate::history::{History, Micros, What};
use crate::linearizability::Outcome;

const REACTION_TIME: Micros = 12_000_000;
/// The longest round trip of a healthy link.
const ROUND_TRIP: Micros = 20_000;

struct Request {
    node: u32,
    invoked: Micros,
    latency: Micros,
    has_failed: bool,
}

pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let mut findings = vec![];
    for (place, event) in timeline.history.events().iter().enumerate() {
        let What::Impaired { node, duration } = event.what else { continue };
        let mut requests = requests(timeline.history);
        requests.retain(|request| Some(request.node) != node);
        let healthy = p90(requests.iter().filter(|request| request.invoked + request.latency < event.at));
        requests.retain(|request| (event.at + REACTION_TIME..event.at + duration).contains(&request.invoked));
        let failed = requests.iter().filter(|request| request.has_failed).count();
        let impaired = p90(requests.iter());
        if failed > 0 || impaired > (healthy.saturating_mul(5) / 2 + ROUND_TRIP) {
            let what = format!("p90 rose from {healthy} to {impaired} µs, and {failed} of {} failed", requests.len());
            findings.push(Finding { about: "the clients of healthy nodes".into(), what, events: vec![place] });
        }
    }
    findings
}

/// Unbounded without requests, because the clients are then stuck.
fn p90<'a>(requests: impl Iterator<Item = &'a Request>) -> Micros {
    let mut latencies = Vec::from_iter(requests.map(|request| request.latency));
    latencies.sort_unstable();
    latencies.get(latencies.len() * 9 / 10).copied().unwrap_or(Micros::MAX)
}

fn requests(history: &History) -> Vec<Request> {
    let mut pending = BTreeMap::<_, VecDeque<_>>::new();
    let mut requests = vec![];
    for event in history.events() {
        let (client, has_failed) = match &event.what {
            What::RedisInvoked { client, node, .. } | What::Transactions(Event::Invoked { client, node, .. }) => {
                pending.entry(client).or_default().push_back((*node, event.at));
                continue;
            }
            What::RedisCompleted { client, outcome, .. } => (client, !matches!(outcome, Outcome::Answered(_))),
            // A refusal may only be a `WATCH` that has seen a change.
            What::Transactions(Event::Completed { client, outcome }) => {
                (client, matches!(outcome, transactions::Outcome::Unknown(_)))
            }
            _ => continue,
        };
        if let Some((node, invoked)) = pending.entry(client).or_default().pop_front() {
            requests.push(Request { node, invoked, latency: event.at - invoked, has_failed });
        }
    }
    requests
}
