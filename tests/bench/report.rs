//! Prints results as a table or as JSON.

use indicatif::{ProgressBar, ProgressStyle};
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

/// A progress bar on standard error, which disappears when it is dropped.
pub fn loading_progress(keys: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("loading {wide_bar} {human_pos}/{human_len} keys, {eta} left");
    ProgressBar::new(keys).with_style(style.expect("a constant template is valid"))
}

/// The median, or the upper of the two middle values.
pub fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_unstable_by(f64::total_cmp);
    figures[figures.len() / 2]
}

/// Prints `outcome` as JSON, or else the result of `text`.
pub fn show<T: Serialize + ?Sized>(outcome: &T, json: bool, text: impl FnOnce(&T) -> String) {
    match json {
        true => println!("{}", serde_json::to_string_pretty(outcome).expect("plain numbers and strings")),
        false => print!("{}", text(outcome)),
    }
}

/// Prints `rows` to standard output, and a warning about any failed requests to standard error.
pub fn print(rows: &[Row], json: bool) {
    show(rows, json, table);
    for Row { what, clients, in_flight, measured, .. } in rows {
        for (kind, count) in &measured.errors {
            eprintln!("{what} {clients}×{in_flight}: {count} requests FAILED, so these figures are unreliable: {kind}");
        }
    }
}

/// The headings of [`columns`].
const HEADINGS: &str = "     ops/s    p50 µs    p95 µs    p99 µs    max µs  errors";

fn columns(Measured { ops_per_s, p50_us, p95_us, p99_us, max_us, errors, .. }: &Measured) -> String {
    format!("{ops_per_s:>10.0} {p50_us:>9} {p95_us:>9} {p99_us:>9} {max_us:>9} {:>7}", errors.values().sum::<u64>())
}

/// Formats one row per period of a load, each followed by its errors.
pub fn stretches(stretches: &[(&str, &Measured)]) -> String {
    let mut text = format!("{:<15} {HEADINGS}\n", "");
    for (what, measured) in stretches {
        text += &format!("{what:<15} {}\n", columns(measured));
        text.extend(measured.errors.iter().map(|(kind, count)| format!("  {count} × {kind}\n")));
    }
    text
}

fn table(rows: &[Row]) -> String {
    let width = rows.iter().map(|r| r.what.chars().count()).max().unwrap_or(0).max(8);
    let mut text = format!("{:<width$}  clients {HEADINGS}   baseline  ratio\n", "");
    for row in rows {
        let clients = format!("{}×{}", row.clients, row.in_flight);
        let baseline = row.floor_ops_per_s.map_or("-".into(), |rate| format!("{rate:.0}"));
        let ratio = row.floor_share.map_or("-".into(), |ratio| format!("{ratio:.2}"));
        text += &format!("{:<width$} {clients:>8} {} {baseline:>10} {ratio:>6}\n", row.what, columns(&row.measured));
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
