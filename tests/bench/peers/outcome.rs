//! The report of `kv-bench peers`: one row per system and workload, relative to Redis and Kvrocks.

use serde::Serialize;

use crate::measure::Load;
use crate::nodes::Sync;
use crate::report::median;
use crate::turns::Turn;

/// The name of an ordinary bucket beside a transactional one.
pub const ORDINARY: &str = "ordinary";

#[derive(Clone, PartialEq, Debug, Serialize)]
struct Row {
    sync: Sync,
    operation: &'static str,
    clients: usize,
    in_flight: usize,
    #[serde(flatten)]
    median: Turn,
    /// Throughput and CPU time relative to Redis in the same round.
    to_redis: Option<[f64; 2]>,
    to_kvrocks: Option<[f64; 2]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_ordinary: Option<[f64; 2]>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Outcome {
    rows: Vec<Row>,
    missing: Vec<String>,
}

impl Outcome {
    /// Records why a system was skipped.
    pub fn missing(&mut self, name: &str, sync: Sync, reason: String) {
        self.missing.push(format!("skipped {name} with sync {sync}: {reason}"));
    }

    /// Adds a workload. Every round must list the same systems in the same order.
    pub fn add(&mut self, sync: Sync, operation: &'static str, load: &Load, rounds: &[Vec<Turn>]) {
        let Some(first) = rounds.first() else { return };
        for (place, turn) in first.iter().enumerate() {
            let of = |figure: fn(&Turn) -> f64| median(rounds.iter().map(|round| figure(&round[place])));
            let by = |other: usize, figure: fn(&Turn) -> f64| {
                median(rounds.iter().map(|round| figure(&round[place]) / figure(&round[other])))
            };
            let relative_to = |name| {
                let other = first.iter().position(|turn| turn.name == name)?;
                Some([by(other, |turn| turn.ops_per_s), by(other, |turn| turn.processor_us)])
            };
            self.rows.push(Row {
                sync,
                operation,
                clients: load.clients,
                in_flight: load.in_flight,
                median: Turn {
                    name: turn.name,
                    ops_per_s: of(|turn| turn.ops_per_s),
                    p50_us: of(|turn| turn.p50_us),
                    p99_us: of(|turn| turn.p99_us),
                    processor_us: of(|turn| turn.processor_us),
                },
                to_redis: relative_to("Redis"),
                to_kvrocks: relative_to("Kvrocks"),
                to_ordinary: relative_to(ORDINARY),
            });
        }
    }

    pub fn text(&self) -> String {
        let has_ordinary = self.rows.iter().any(|row| row.to_ordinary.is_some());
        let last = if has_ordinary { "ops ÷ ordinary" } else { "ops ÷ Kvrocks" };
        let mut text = format!(
            "{:<7} {:<10} {:>6}  {:<8} {:>8} {:>8} {:>8} {:>9}  {:>11} {:>11} {:>14}\n",
            "sync", "", "", "", "ops/s", "p50 µs", "p99 µs", "CPU µs/op", "ops ÷ Redis", "CPU ÷ Redis", last
        );
        for row in &self.rows {
            let Turn { name, ops_per_s, p50_us, p99_us, processor_us } = row.median;
            let load = format!("{}×{}", row.clients, row.in_flight);
            text += &format!("{:<7} {:<10} {load:>6}  {name:<8}", row.sync.to_string(), row.operation);
            text += &format!(" {ops_per_s:>8.0} {p50_us:>8.0} {p99_us:>8.0} {processor_us:>9.1}");
            if let Some([ops, processor]) = row.to_redis {
                text += &format!("  {ops:>11.2} {processor:>11.2}");
            }
            if let Some([ops, _]) = row.to_ordinary.or(row.to_kvrocks) {
                let width = if row.to_redis.is_some() { 14 } else { 39 };
                text += &format!(" {ops:>width$.2}");
            }
            text += "\n";
        }
        self.missing.iter().for_each(|missing| text += &format!("{missing}\n"));
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn ratios_are_medians_of_per_round_ratios() {
        let turn =
            |name, ops_per_s| Turn { name, ops_per_s, p50_us: 1.0, p99_us: 2.0, processor_us: 100.0 / ops_per_s };
        let round = |kv, redis| vec![turn("KV", kv), turn("Redis", redis)];
        let load = Load { clients: 50, in_flight: 1, warmup: Duration::ZERO, measured: Duration::ZERO };
        let mut outcome = Outcome::default();
        outcome.add(Sync::Never, "writes", &load, &[round(5.0, 10.0), round(8.0, 10.0), round(10.0, 40.0)]);
        let text = outcome.text();
        let line: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(line, ["never", "writes", "50×1", "KV", "8", "1", "2", "12.5", "0.50", "2.00"], "{text}");
    }
}
