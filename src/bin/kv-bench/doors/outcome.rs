//! What came of it: one row for each load, one pair of columns for each interface.

use serde::Serialize;

use crate::driver::Interface;
use crate::measure::Load;
use crate::report::{self, median};

/// What an interface cost in one of its turns.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Cost {
    /// Which.
    pub interface: Interface,
    /// Whether the cluster is locked.
    pub tls: bool,
    /// Processor time of all nodes by operation, in microseconds.
    pub processor_us: f64,
    /// Operations a second.
    pub ops_per_s: f64,
}

/// All that is shown.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Outcome {
    /// Whether the load had a core to itself.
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

/// Of all turns of an interface.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
struct Median {
    #[serde(flatten)]
    cost: Cost,
    /// Its processor time by that of native frames in the same round.
    to_native: f64,
    /// With TLS: by that of the same interface without.
    #[serde(skip_serializing_if = "Option::is_none")]
    to_plain: Option<f64>,
}

impl Outcome {
    /// Nothing yet.
    pub fn new(has_own_core: bool) -> Outcome {
        Outcome { has_own_core, rows: vec![] }
    }

    /// Adds a load; each round has the interfaces in the same order, native frames first, and each with TLS right after itself without.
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

    /// Prints it on standard output.
    pub fn print(&self, json: bool) {
        report::show(self, json, || self.text());
    }

    fn text(&self) -> String {
        let mut text = "processor time of all nodes for an operation, and as a multiple of native frames\n".to_string();
        let Some(first) = self.rows.first() else { return text };
        if first.interfaces.iter().any(|median| median.cost.tls) {
            text += "with TLS: as a multiple of the same door without\n";
        }
        text += &format!("{:<8} {:>8}", "", "clients");
        for median in &first.interfaces {
            let name = if median.cost.tls { "TLS".into() } else { median.cost.interface.to_string() };
            text += &format!("  {:>10} {:>5}", format!("{name} µs"), "times");
        }
        for row in &self.rows {
            text += &format!("\n{:<8} {:>8}", row.operation, format!("{}×{}", row.clients, row.in_flight));
            for median in &row.interfaces {
                text += &format!(
                    "  {:>10.1} {:>5.2}",
                    median.cost.processor_us,
                    median.to_plain.unwrap_or(median.to_native)
                );
            }
        }
        text += "\n";
        if !self.has_own_core {
            text += "the load SHARED its core with the nodes\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_median_round_counts_and_each_is_held_against_its_own() {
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
