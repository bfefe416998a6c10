//! How `kv-cli` and the web console describe a resharding, and when they suggest one.

use kv_core::shard::SHARDS_MAX;
use kv_wire::group::ShardReport;
use kv_wire::report::StatsReport;
use kv_wire::resharding::{ReshardPhase, ReshardReport};

use crate::Severity::Notice;
use crate::advice::format::quoted;
use crate::{Facts, Problem};

/// A larger shard takes long to rebuild, and balances badly.
const SHARD_BYTES_MAX: u64 = 50 << 30;
/// About what one core of a leader serves without pipelining.
const SHARD_COMMANDS_PER_S_MAX: u64 = 50_000;

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    problems.extend(facts.reshardings.iter().map(|report| advise(report, &facts.options)));
    problems.extend(suggest(&facts.shards, &facts.reshardings, &facts.stats, &facts.options));
}

/// Such as `copying, 40% of the keys`.
pub fn describe_phase(report: &ReshardReport) -> String {
    let mut text = match report.phase {
        ReshardPhase::Copying => match (100 * report.copied_keys).checked_div(report.total_keys) {
            Some(percent) => format!("copying, {percent}% of the keys"),
            None => "copying".into(),
        },
        ReshardPhase::Following => "following the latest writes".into(),
        ReshardPhase::Sealed => "swapping, while requests wait".into(),
        ReshardPhase::Retiring => "swapped, retiring the former shards".into(),
        ReshardPhase::TurnedBack => return format!("turned back: {}", report.detail.as_deref().unwrap_or_default()),
    };
    if report.is_throttled {
        text += ", with writes slowed down";
    }
    if let Some(obstacle) = &report.detail {
        text += &format!("; waiting for {obstacle}");
    }
    text
}

/// `cluster` holds the connection options to repeat in suggested commands.
pub fn advise(report: &ReshardReport, cluster: &str) -> Problem {
    let bucket = report.bucket.escape_debug();
    let argument = quoted(&report.bucket);
    let shards = report.shards;
    let (detail, command) = match report.phase {
        // The report does not say whether the resharding was forced.
        ReshardPhase::TurnedBack => (
            "The bucket has kept its shards and its keys. To try again, run this, with --force if you used it before:",
            Some(format!("set {argument} shards={shards}")),
        ),
        ReshardPhase::Retiring => ("Their disk space is freed afterwards.", None),
        _ => ("It goes on by itself. To stop it:", Some(format!("shards {argument} --cancel"))),
    };
    let summary = format!("Resharding of bucket {bucket} to {shards} shards: {}.", describe_phase(report));
    let commands = Vec::from_iter(command.map(|command| format!("kv-cli{cluster} bucket {command}")));
    Problem { commands, ..Problem::new(Notice, summary, detail) }
}

/// Why one bucket's shards call for more. The median decides, because one large or busy hash tag cannot be divided.
fn growth_cause(shards: &[ShardReport]) -> Option<String> {
    let median = |measure: fn(&ShardReport) -> u64| {
        let mut values = Vec::from_iter(shards.iter().map(measure));
        values.sort_unstable();
        values[(values.len() - 1) / 2]
    };
    if shards.is_empty() || 2 * shards.len() > SHARDS_MAX.into() {
        None
    } else if median(|shard| shard.group.bytes) > SHARD_BYTES_MAX {
        Some(format!("more than {} GiB", SHARD_BYTES_MAX >> 30))
    } else {
        let is_busy = median(|shard| shard.commands_per_s) > SHARD_COMMANDS_PER_S_MAX;
        is_busy.then(|| format!("more than {SHARD_COMMANDS_PER_S_MAX} commands per second"))
    }
}

/// `stats` are those of all nodes.
fn suggest(all: &[ShardReport], running: &[ReshardReport], stats: &[StatsReport], cluster: &str) -> Vec<Problem> {
    let suggest = |shards: &[ShardReport]| {
        let cause = growth_cause(shards)?;
        let name = &shards[0].group.bucket;
        let spans_slots = stats.iter().any(|node| node.cross_slot.get(name).is_some_and(|count| *count > 0));
        if spans_slots || running.iter().any(|report| report.bucket == *name) {
            return None;
        }
        // One for each node spreads the leaders.
        let count = stats.len().max(shards.len() + 1).next_multiple_of(shards.len());
        let count = if count > SHARDS_MAX.into() { 2 * shards.len() } else { count };
        let summary = format!("Transactional bucket {} has {cause} per shard.", name.escape_debug());
        let advice = "A shard uses one disk and one core. None of the bucket's transactions has spanned hash slots, \
                      so it can get more shards while it serves.";
        let command = format!("kv-cli{cluster} bucket set {} shards={count}", quoted(name));
        Some(Problem::new(Notice, summary, advice).with_command(command))
    };
    ShardReport::by_bucket(all).filter_map(suggest).collect()
}

#[cfg(test)]
mod tests {
    use kv_core::id::Epoch;
    use kv_core::shard::SlotRange;
    use kv_wire::group::GroupReport;

    use super::*;

    fn commands(sizes_gib: &[u64], cross_slot: u64) -> Vec<String> {
        let shard = |gib: &u64| ShardReport {
            shard: 0,
            slots: SlotRange::ALL,
            nodes: vec![],
            is_moving: false,
            commands_per_s: 0,
            group: GroupReport { bucket: "db1".into(), bytes: gib << 30, ..GroupReport::default() },
        };
        let node = StatsReport { cross_slot: [("db1".into(), cross_slot)].into(), ..Default::default() };
        let advice = suggest(&Vec::from_iter(sizes_gib.iter().map(shard)), &[], &vec![node; 3], "");
        advice.into_iter().flat_map(|advice| advice.commands).collect()
    }

    #[test]
    fn the_advice_after_a_rollback_quotes_the_bucket_and_mentions_force() {
        let report = ReshardReport {
            bucket: "my jobs".into(),
            began: Epoch::default(),
            shards: 4,
            phase: ReshardPhase::TurnedBack,
            copied_keys: 0,
            total_keys: 0,
            copied_bytes: 0,
            is_throttled: false,
            detail: None,
        };
        let advice = advise(&report, "");
        assert_eq!(advice.commands, ["kv-cli bucket set 'my jobs' shards=4"]);
        assert!(advice.details[0].contains("--force"));
    }

    #[test]
    fn more_shards_are_suggested_only_if_they_help_and_break_no_transaction() {
        assert_eq!(commands(&[60], 0), ["kv-cli bucket set db1 shards=3"]);
        assert_eq!(commands(&[60, 70, 80], 0), ["kv-cli bucket set db1 shards=6"]);
        for (sizes, cross_slot) in [(&[60][..], 1), (&[40], 0), (&[1, 500], 0)] {
            assert_eq!(commands(sizes, cross_slot), [""; 0]);
        }
    }
}
