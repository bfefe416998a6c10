//! The report of `kv-bench collections`.

use serde::Serialize;

use super::SMALL_ELEMENTS;
use super::workload::{Operation, Workload};
use crate::machine::MemoryMib;
use crate::report::median;

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Outcome {
    /// Whether the load generator was pinned to its own core.
    has_own_core: bool,
    small_elements: u32,
    large_elements: u32,
    rows: Vec<Row>,
    cache_mib: u16,
    memory: Vec<MemorySample>,
}

/// CPU time of all nodes per command. Each figure is a median, and each ratio is taken within a round.
#[derive(Clone, PartialEq, Debug, Serialize)]
struct Row {
    operation: &'static str,
    baseline: &'static str,
    baseline_us: f64,
    small_us: f64,
    large_us: f64,
    small_to_baseline: f64,
    large_to_small: f64,
    /// Merge mode relative to atomic mode. Lists are atomic in both.
    small_merge_to_atomic: f64,
    large_merge_to_atomic: f64,
}

/// The resident memory of the node that has the most.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct MemorySample {
    after: &'static str,
    /// The size of the fields and values, which every node stores.
    data_mib: u64,
    resident_mib: f64,
    peak_mib: f64,
}

impl MemorySample {
    pub fn new(after: &'static str, data_mib: u64, nodes: &[MemoryMib]) -> MemorySample {
        let largest = |figure: fn(&MemoryMib) -> f64| nodes.iter().map(figure).fold(0.0, f64::max);
        MemorySample { after, data_mib, resident_mib: largest(|node| node.now), peak_mib: largest(|node| node.peak) }
    }
}

impl Outcome {
    /// Every round has the CPU time in microseconds of every workload.
    pub fn new(
        large_elements: u32,
        rounds: &[Vec<(Workload, f64)>],
        cache_mib: u16,
        memory: Vec<MemorySample>,
        has_own_core: bool,
    ) -> Outcome {
        let time =
            |round: &[(Workload, f64)], wanted: Workload| round.iter().find(|cost| cost.0 == wanted).map(|cost| cost.1);
        let median_us = |workload| median(rounds.iter().filter_map(|round| time(round, workload)));
        let ratio =
            |one, other| median(rounds.iter().filter_map(|round| Some(time(round, one)? / time(round, other)?)));
        let row = |operation: Operation| {
            let baseline = Workload { operation: operation.baseline(), elements: 1, merges: false };
            let small = Workload { operation, elements: SMALL_ELEMENTS, merges: false };
            let large = Workload { elements: large_elements, ..small };
            Row {
                operation: operation.name(),
                baseline: baseline.operation.name(),
                baseline_us: median_us(baseline),
                small_us: median_us(small),
                large_us: median_us(large),
                small_to_baseline: ratio(small, baseline),
                large_to_small: ratio(large, small),
                small_merge_to_atomic: ratio(Workload { merges: true, ..small }, small),
                large_merge_to_atomic: ratio(Workload { merges: true, ..large }, large),
            }
        };
        let rows = Operation::ON_COLLECTIONS.map(row).into();
        Outcome { has_own_core, small_elements: SMALL_ELEMENTS, large_elements, rows, cache_mib, memory }
    }

    pub fn text(&self) -> String {
        let mut text = format!(
            "CPU time of all nodes per command; small is {} elements and large is {}\n",
            self.small_elements, self.large_elements
        );
        text += "           baseline      µs  small µs  large µs  small/baseline  large/small";
        text += "  merge/atomic: small  large\n";
        for row in &self.rows {
            text += &format!(
                "{:<10} {:>8} {:>7.1} {:>9.1} {:>9.1} {:>15.2} {:>12.2} {:>20.2} {:>6.2}\n",
                row.operation,
                row.baseline,
                row.baseline_us,
                row.small_us,
                row.large_us,
                row.small_to_baseline,
                row.large_to_small,
                row.small_merge_to_atomic,
                row.large_merge_to_atomic
            );
        }
        if !self.has_own_core {
            text += "the load generator shared its core with the nodes\n";
        }
        if !self.memory.is_empty() {
            text += &format!("\nMemory of the largest node, with a cache of {} MiB\n", self.cache_mib);
            text += "after    data MiB  resident MiB  peak MiB\n";
        }
        for MemorySample { after, data_mib, resident_mib, peak_mib } in &self.memory {
            text += &format!("{after:<8} {data_mib:>8} {resident_mib:>13.0} {peak_mib:>9.0}\n");
        }
        text
    }
}
