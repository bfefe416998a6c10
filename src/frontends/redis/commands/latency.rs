//! `LATENCY HISTOGRAM` and `INFO latencystats`, which describe the same durations as `INFO commandstats`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use kv_resp::Reply;

use super::parameter::Parameter;
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::CommandResult;
use crate::session::Session;
use crate::store::statistics::{CommandCounters, Statistics};

/// Each name with its rank in thousandths.
const PERCENTILES: [(&str, u64); 3] = [("50", 500), ("99", 990), ("99.9", 999)];

pub const PARAMETERS: &[Parameter] = &[
    Parameter::fixed("latency-tracking", |_| "yes".into()),
    Parameter::fixed("latency-tracking-info-percentiles", |_| PERCENTILES.map(|(name, _)| name).join(" ")),
];

pub fn histogram(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let names = BTreeSet::from_iter(arguments.rest().iter().map(|name| name.to_ascii_lowercase()));
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let is_wanted = |command: &&CommandCounters| {
            let container = command.name.split('|').next().unwrap_or_default();
            let is_named = |own: &str| names.contains(own.as_bytes());
            names.is_empty() || is_named(command.name) || is_named(container)
        };
        let commands = client.channel.shared.statistics.commands.iter().filter(is_wanted);
        Ok(Reply::map(commands.filter_map(|command| Some((command.name, describe(command)?)))))
    }))
}

/// As in Redis, the bounds double, and one that adds no call is left out.
fn describe(command: &CommandCounters) -> Option<Reply> {
    let mut buckets = BTreeMap::new();
    for (bound_us, calls) in command.durations.cumulative() {
        buckets.insert(bound_us.next_power_of_two().cast_signed(), calls.cast_signed());
    }
    let (_, &calls) = buckets.last_key_value()?;
    let pairs = buckets.into_iter().map(|(bound_us, calls)| (Reply::Integer(bound_us), Reply::Integer(calls)));
    Some(Reply::map([("calls", Reply::Integer(calls)), ("histogram_usec", Reply::Pairs(pairs.collect()))]))
}

pub fn info_section(statistics: &Statistics) -> String {
    let mut text = String::from("# Latencystats\r\n");
    for command in &statistics.commands {
        let buckets = command.durations.cumulative();
        let Some(&(_, total)) = buckets.last() else { continue };
        let percentiles = PERCENTILES.map(|(name, rank)| {
            let (bound_us, _) = buckets[buckets.partition_point(|(_, calls)| calls * 1000 < total * rank)];
            format!("p{name}={bound_us}.000")
        });
        _ = write!(text, "latency_percentiles_usec_{}:{}\r\n", command.name, percentiles.join(","));
    }
    text
}
