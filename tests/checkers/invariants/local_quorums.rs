//! In a healthy zone, an operation on a mergeable value sees the writes that the zone has acknowledged before. If it
//! has a time limit, which is below the round trip to any other zone, it succeeds within that.

use super::merged_values::{Operation, Operations, by_key};
use super::timeline::Place;
use super::{Finding, Timeline};
use crate::history::merging::{COUNTED, Change};

/// At most one finding per key.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let findings = by_key(timeline.history).into_iter().filter_map(|(key, all)| {
        let (what, events) = all.values().find_map(|one| delay(timeline, one).or_else(|| missed_write(&all, one)))?;
        Some(Finding { about: key.to_string(), what, events })
    });
    findings.collect()
}

fn delay(timeline: &Timeline, operation: &Operation) -> Option<(String, Vec<Place>)> {
    let (limit, events) = (operation.healthy_zone?.time_limit?, timeline.history.events());
    let took_us = events.get(operation.completed)?.at - events[operation.invoked].at;
    let is_late = operation.state().is_none() || u128::from(took_us) >= limit.as_micros();
    let what = format!("an operation of a healthy zone fails or waits for another: it took {took_us} µs");
    is_late.then(|| (what, vec![operation.invoked, operation.completed]))
}

fn missed_write(all: &Operations, reader: &Operation) -> Option<(String, Vec<Place>)> {
    let (zone, state) = (reader.healthy_zone?, reader.state()?);
    let deletes = || all.values().filter(|operation| matches!(operation.change, Change::Delete { .. }));
    let is_missing = |write: &&Operation| match write.change {
        Change::Count(power) => state.get(&COUNTED).is_none_or(|sum| sum >> (2 * power) & 3 == 0),
        Change::Read | Change::Delete { .. } | Change::MarkAndExpire => false,
        _ => !reader.may_have_observed(write) && !deletes().any(|delete| delete.may_have_observed(write)),
    };
    let is_earlier = |write: &&Operation| write.state().is_some() && write.completed < reader.invoked;
    let write = all.values().filter(|write| write.healthy_zone == Some(zone)).filter(is_earlier).find(is_missing)?;
    let events = vec![write.invoked, write.completed, reader.invoked, reader.completed];
    Some((format!("zone {} misses its own operation {}", zone.number, write.id), events))
}
