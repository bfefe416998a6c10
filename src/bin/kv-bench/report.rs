//! Prints results as a table or as JSON.

use serde::Serialize;

use crate::measure::Measured;

/// The result of one run, with its network-only baseline if that was measured.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Row {
    /// The workload, such as `writes`, `reads` or `floor writes`.
    pub what: String,
    pub clients: usize,
    pub in_flight: usize,
    #[serde(flatten)]
    pub measured: Measured,
    pub floor_ops_per_s: Option<f64>,
    /// Throughput as a fraction of the baseline's.
    pub floor_share: Option<f64>,
}

impl Row {
    pub fn new(what: impl Into<String>, clients: usize, in_flight: usize, measured: Measured) -> Row {
        Row { what: what.into(), clients, in_flight, measured, floor_ops_per_s: None, floor_share: None }
    }

    /// Adds the baseline's throughput.
    pub fn against(self, floor_ops_per_s: f64) -> Row {
        let floor_share = (floor_ops_per_s > 0.0).then(|| self.measured.ops_per_s / floor_ops_per_s);
        Row { floor_ops_per_s: Some(floor_ops_per_s), floor_share, ..self }
    }
}

/// The median, or the upper of the two middle values.
pub fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

/// Prints `outcome` as JSON, or else the result of `text`.
pub fn show(outcome: &(impl Serialize + ?Sized), json: bool, text: impl FnOnce() -> String) {
    match json {
        true => println!("{}", serde_json::to_string_pretty(outcome).expect("plain numbers and strings")),
        false => print!("{}", text()),
    }
}

/// Prints `rows` to standard output, and a warning about any failed requests to standard error.
pub fn print(rows: &[Row], json: bool) {
    show(rows, json, || table(rows));
    for row in rows {
        let errors: u64 = row.measured.errors.values().sum();
        if errors > 0 {
            let kinds: Vec<String> =
                row.measured.errors.iter().map(|(kind, count)| format!("{count} × {kind}")).collect();
            eprintln!(
                "{} {}×{}: {errors} requests FAILED, so these figures are unreliable: {}",
                row.what,
                row.clients,
                row.in_flight,
                kinds.join(", ")
            );
        }
    }
}

/// Formats one row per period of a load, each followed by its errors.
pub fn stretches(stretches: &[(&str, &Measured)]) -> String {
    let mut text = format!(
        "{:<15} {:>10} {:>9} {:>9} {:>9} {:>9} {:>7}\n",
        "", "ops/s", "p50 µs", "p95 µs", "p99 µs", "max µs", "errors"
    );
    for (what, m) in stretches {
        let errors: u64 = m.errors.values().sum();
        text += &format!(
            "{what:<15} {:>10.0} {:>9} {:>9} {:>9} {:>9} {errors:>7}\n",
            m.ops_per_s, m.p50_us, m.p95_us, m.p99_us, m.max_us
        );
        m.errors.iter().for_each(|(kind, count)| text += &format!("  {count} × {kind}\n"));
    }
    text
}

fn table(rows: &[Row]) -> String {
    let width = rows.iter().map(|r| r.what.chars().count()).max().unwrap_or(0).max(8);
    let mut text = format!(
        "{:<width$} {:>8} {:>10} {:>9} {:>9} {:>9} {:>9} {:>7} {:>10} {:>6}\n",
        "", "clients", "ops/s", "p50 µs", "p95 µs", "p99 µs", "max µs", "errors", "baseline", "ratio"
    );
    for row in rows {
        let m = &row.measured;
        text += &format!(
            "{:<width$} {:>8} {:>10.0} {:>9} {:>9} {:>9} {:>9} {:>7} {:>10} {:>6}\n",
            row.what,
            format!("{}×{}", row.clients, row.in_flight),
            m.ops_per_s,
            m.p50_us,
            m.p95_us,
            m.p99_us,
            m.max_us,
            m.errors.values().sum::<u64>(),
            row.floor_ops_per_s.map_or("-".into(), |f| format!("{f:.0}")),
            row.floor_share.map_or("-".into(), |s| format!("{s:.2}")),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row() -> Row {
        let errors = [("timeout".to_string(), 3)].into();
        let measured = Measured { ops: 500, ops_per_s: 100.0, p50_us: 10, p95_us: 20, p99_us: 30, max_us: 40, errors };
        Row::new("writes", 50, 16, measured)
    }

    #[test]
    fn a_row_has_its_baseline_ratio_and_errors() {
        let text = table(&[row().against(400.0)]);
        let line: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(line, ["writes", "50×16", "100", "10", "20", "30", "40", "3", "400", "0.25"]);
    }

    #[test]
    fn json_is_flat() {
        let value = serde_json::to_value(row()).unwrap();
        assert_eq!((&value["ops"], &value["errors"]["timeout"]), (&500.into(), &3.into()));
        assert!(value["floor_share"].is_null());
    }
}
