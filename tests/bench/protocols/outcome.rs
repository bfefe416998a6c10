//! The report of `kv-bench protocols`: one row per workload and two columns per protocol.

use serde::Serialize;

use crate::driver::Interface;
use crate::measure::Load;
use crate::report::median;

/// One measurement of one protocol.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Cost {
    pub interface: Interface,
    pub tls: bool,
    /// CPU time of all nodes per operation.
    pub processor_us: f64,
    pub ops_per_s: f64,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Outcome {
    /// Whether the load generator was pinned to its own core.
    has_own_core: bool,
    rows: Vec<Row>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
struct Row {
    operation: &'static str,
    clients: usize,
    in_flight: usize,
    interfaces: Vec<Median>,
}

/// The median of a protocol's measurements.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
struct Median {
    #[serde(flatten)]
    cost: Cost,
    /// CPU time relative to the native protocol in the same round.
    to_native: f64,
    /// With TLS: CPU time relative to the same protocol without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    to_plain: Option<f64>,
}

impl Outcome {
    pub fn new(has_own_core: bool) -> Outcome {
        Outcome { has_own_core, rows: vec![] }
    }

    /// Adds a workload. Every round must list the protocols in the same order: native first, and each TLS variant
    /// directly after its plaintext one.
    pub fn add(&mut self, operation: &'static str, load: &Load, rounds: &[Vec<Cost>]) {
        let interfaces = rounds.first().map_or(0, Vec::len);
        let median_of = |place: usize| {
            let of = |figure: fn(&Cost) -> f64| median(rounds.iter().map(|round| figure(&round[place])));
            let cost = Cost {
                processor_us: of(|cost| cost.processor_us),
                ops_per_s: of(|cost| cost.ops_per_s),
                ..rounds[0][place]
            };
            let to =
                |other: usize| median(rounds.iter().map(|round| round[place].processor_us / round[other].processor_us));
            Median { cost, to_native: to(0), to_plain: cost.tls.then(|| to(place - 1)) }
        };
        let interfaces = (0..interfaces).map(median_of).collect();
        self.rows.push(Row { operation, clients: load.clients, in_flight: load.in_flight, interfaces });
    }

    pub fn text(&self) -> String {
        let mut text =
            "CPU time of all nodes per operation; the ratio is relative to the native protocol\n".to_string();
        let Some(first) = self.rows.first() else { return text };
        if first.interfaces.iter().any(|median| median.cost.tls) {
            text += "TLS ratios are relative to the same protocol without TLS\n";
        }
        text += &format!("{:<8} {:>8}", "", "clients");
        for median in &first.interfaces {
            let name = if median.cost.tls { "TLS" } else { median.cost.interface.name() };
            text += &format!("  {:>10} {:>5}", format!("{name} µs"), "ratio");
        }
        for row in &self.rows {
            text += &format!("\n{:<8} {:>8}", row.operation, format!("{}×{}", row.clients, row.in_flight));
            for median in &row.interfaces {
                let ratio = median.to_plain.unwrap_or(median.to_native);
                text += &format!("  {:>10.1} {ratio:>5.2}", median.cost.processor_us);
            }
        }
        text += "\n";
        if !self.has_own_core {
            text += "the load generator shared its core with the nodes\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn ratios_are_medians_of_per_round_ratios() {
        let cost = |interface, processor_us| Cost { interface, tls: false, processor_us, ops_per_s: 1.0 };
        let round = |native, resp| {
            vec![
                cost(Interface::Native, native),
                cost(Interface::Resp, resp),
                Cost { tls: true, ..cost(Interface::Resp, 1.5 * resp) },
            ]
        };
        let load = Load { clients: 6, in_flight: 16, warmup: Duration::ZERO, measured: Duration::ZERO };
        let mut outcome = Outcome::new(true);
        outcome.add("reads", &load, &[round(10.0, 11.0), round(100.0, 120.0), round(20.0, 26.0)]);
        let text = outcome.text();
        let line: Vec<&str> = text.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(line, ["reads", "6×16", "20.0", "1.00", "26.0", "1.20", "39.0", "1.50"], "{text}");
    }
}
