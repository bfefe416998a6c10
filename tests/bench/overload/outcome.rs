//! The report of `kv-bench overload`: latency and errors before, during and after the overload, and memory use.

use std::time::Duration;

use serde::Serialize;

use crate::load::open::Window;
use crate::machine::MemoryMib;
use crate::measure::{Measured, Samples};
use crate::report;

/// The cluster has recovered when a slice has no errors and its p95 is within this factor of the p95 before.
const NORMAL: u64 = 2;
/// A longer send delay means that the load generator may have been the bottleneck.
const BEHIND_MAX_S: f64 = 0.1;

/// The offered load, and how well the generator kept up.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Offered {
    /// Peak closed-loop throughput.
    pub best_per_s: f64,
    /// Request rate during the overload.
    pub per_s: u32,
    /// The longest send delay.
    pub behind_s: f64,
    /// p99 latency during the overload, from the actual send time.
    pub p99_since_sent_us: u64,
    /// Fraction of a core that the generator used.
    pub load_busy: f64,
    pub has_own_core: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
struct NodeMemory {
    before_mib: f64,
    peak_mib: f64,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Outcome {
    offered: Offered,
    quiet: Measured,
    overload: Measured,
    after: Measured,
    /// Throughput during the overload as a fraction of the peak.
    answered_share: f64,
    /// Time from the end of the overload to the first normal slice.
    recovered_after_s: Option<f64>,
    memory: Vec<NodeMemory>,
}

impl Outcome {
    /// `slices` cover the time after the overload, and `memory` has each node's use before it and at the end.
    pub fn new(
        offered: Offered,
        quiet: Measured,
        overload: Measured,
        slices: &[Window],
        slice: Duration,
        memory: Vec<(MemoryMib, MemoryMib)>,
    ) -> Outcome {
        let is_normal = |m: &Measured| m.errors.is_empty() && m.p95_us <= NORMAL * quiet.p95_us;
        let first = slices.iter().position(|slice| is_normal(&slice.borrow().measured()));
        Outcome {
            answered_share: overload.ops_per_s / offered.best_per_s,
            recovered_after_s: first.map(|first| first as f64 * slice.as_secs_f64()),
            after: Samples::joined(slices).measured(),
            memory: memory
                .into_iter()
                .map(|(before, end)| NodeMemory { before_mib: before.now, peak_mib: end.peak })
                .collect(),
            offered,
            quiet,
            overload,
        }
    }

    pub fn text(&self) -> String {
        let Offered { best_per_s, per_s, behind_s, p99_since_sent_us, load_busy, has_own_core } = &self.offered;
        let stretches = [("quiet", &self.quiet), ("overloaded", &self.overload), ("afterwards", &self.after)];
        let mut text = format!("peak: {best_per_s:.0} requests/s; offered during overload: {per_s} requests/s\n");
        text += &report::stretches(&stretches);
        let p99_ms = *p99_since_sent_us as f64 / 1_000.0;
        text += &format!(
            "latencies count from the scheduled send time; from the actual send time, the overload p99 is {p99_ms:.0} ms\n"
        );
        text += &format!("throughput during overload: {:.0} % of peak\n", 100.0 * self.answered_share);
        text += &match self.recovered_after_s {
            Some(seconds) => format!("recovered {seconds:.2} s after the overload\n"),
            None => "NOT recovered by the end of the run\n".to_string(),
        };
        for (node, memory) in (1..).zip(&self.memory) {
            let NodeMemory { before_mib, peak_mib } = memory;
            text += &format!("memory of node {node}: {before_mib:.0} MiB before, {peak_mib:.0} MiB peak\n");
        }
        let core = if *has_own_core { "its own core" } else { "a core shared with the nodes" };
        text += &format!(
            "the load generator used {:.0} % of {core} and lagged by at most {behind_s:.3} s\n",
            100.0 * load_busy
        );
        if *behind_s > BEHIND_MAX_S {
            text += "that lag is too high: the load generator may have been the bottleneck\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn measured(ops_per_s: f64) -> Measured {
        let errors = BTreeMap::from([("overloaded".into(), 2)]);
        Measured { ops: 500, ops_per_s, p50_us: 10, p95_us: 20, p99_us: 30, max_us: 40, errors }
    }

    #[test]
    fn reports_throughput_errors_memory_and_generator_lag() {
        let offered = Offered {
            best_per_s: 1_000.0,
            per_s: 2_000,
            behind_s: 0.2,
            p99_since_sent_us: 25_000,
            load_busy: 0.5,
            has_own_core: true,
        };
        let memory = (MemoryMib { now: 50.0, peak: 60.0 }, MemoryMib { now: 70.0, peak: 80.0 });
        let slice = Duration::from_millis(250);
        let outcome = Outcome::new(offered, measured(500.0), measured(900.0), &[], slice, vec![memory]);
        let text = outcome.text();
        for part in ["90 % of peak", "2 × overloaded", "NOT recovered", "is 25 ms", "50 MiB before, 80 MiB", "too high"]
        {
            assert!(text.contains(part), "{part} is missing:\n{text}");
        }
    }
}
