//! Text tables, and formatting of sizes and durations.

use std::collections::BTreeSet;
use std::fmt;

use comfy_table::{ColumnConstraint, presets};
use kv_cli_runtime::text;
use kv_core::id::{NodeId, StoreId};
use kv_diagnostics::advice::format::join;
use kv_wire::report::HintReport;

pub use kv_cli_runtime::text::bytes;
pub use kv_diagnostics::advice::format::{micros, millis, uptime};

/// Spaces between columns.
const GAP: u16 = 2;
/// Takes the place of a cell that spans columns, which must not widen its own. Escaped text never contains it.
const SPAN: &str = "\0";

struct Row {
    cells: Vec<String>,
    is_alert: bool,
}

/// Each column is as wide as its widest cell. If a row has fewer cells than there are columns, its last cell spans the
/// remaining columns.
pub struct Table {
    /// The headings, then the data rows.
    rows: Vec<Row>,
    /// The priority and index of each optional column.
    optional: BTreeSet<(usize, usize)>,
}

impl Table {
    pub fn new<'a>(headings: impl IntoIterator<Item = &'a str>) -> Table {
        Table { rows: vec![Row { cells: vec![], is_alert: false }], optional: BTreeSet::new() }.required(headings)
    }

    /// Appends columns that are always shown.
    pub fn required<'a>(mut self, headings: impl IntoIterator<Item = &'a str>) -> Table {
        headings.into_iter().for_each(|heading| self.add_column(heading, None));
        self
    }

    /// Appends columns that are hidden if the terminal is too narrow, lowest priority first.
    pub fn optional<'a>(mut self, columns: impl IntoIterator<Item = (&'a str, usize)>) -> Table {
        columns.into_iter().for_each(|(heading, priority)| self.add_column(heading, Some(priority)));
        self
    }

    pub fn add_column(&mut self, heading: &str, priority: Option<usize>) {
        self.optional.extend(priority.map(|priority| (priority, self.rows[0].cells.len())));
        self.rows[0].cells.push(heading.into());
    }

    /// Adds a row. Control characters and line breaks in the cells are escaped.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.row_with_alert(false, cells);
    }

    /// Adds a row that is highlighted on a terminal if `is_alert` is set.
    pub fn row_with_alert(&mut self, is_alert: bool, cells: impl IntoIterator<Item = String>) {
        let cells = cells.into_iter().map(|cell| text::line(&cell).into_owned()).collect();
        self.rows.push(Row { cells, is_alert });
    }

    /// Returns each line with its alert flag, and the headings of the columns that were hidden to fit `width`.
    pub fn fitted(&self, width: usize) -> (Vec<(String, bool)>, Vec<&str>) {
        let headings = &self.rows[0].cells;
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING);
        for row in &self.rows {
            let mut cells = Vec::from_iter(row.cells.iter().map(String::as_str).take(headings.len()));
            if (1..headings.len()).contains(&cells.len()) {
                cells[row.cells.len() - 1] = SPAN;
            }
            table.add_row(cells);
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, GAP));
        }
        let mut hidden = vec![];
        for &(_, column) in &self.optional {
            let widths = table.column_iter().zip(table.column_max_content_widths());
            let shown = widths.filter(|(column, _)| !column.is_hidden());
            let needed: usize = shown.map(|(_, width)| usize::from(width) + usize::from(GAP)).sum();
            if needed <= width.saturating_add(GAP.into()) {
                break;
            }
            table.column_mut(column).expect("each heading has a column").set_constraint(ColumnConstraint::Hidden);
            hidden.push(headings[column].as_str());
        }
        let lines = table.lines().zip(&self.rows).map(|(line, row)| {
            let last = row.cells.last().map_or("", String::as_str);
            (line.replace(SPAN, last).trim_end().to_string(), row.is_alert)
        });
        (lines.collect(), hidden)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let lines: Vec<String> = self.fitted(usize::MAX).0.into_iter().map(|(line, _)| line).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// Abbreviates a store ID to its first eight hex digits.
pub fn store(store: StoreId) -> String {
    store.to_string()[..8].to_string()
}

/// Names the target of hints. A former member has no node ID.
pub fn hint_target(report: &HintReport) -> String {
    if report.node == NodeId::NONE { format!("store {}", store(report.store)) } else { format!("node {}", report.node) }
}

/// Joins items with commas. An empty list is `-`.
pub fn list<T: fmt::Display>(items: &[T]) -> String {
    if items.is_empty() { "-".into() } else { join(items, ", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let mut table = Table::new(["NODE", "STATE"]);
        table.row(["1".into(), "up".into()]);
        table.row(["1000000".into(), "down".into()]);
        assert_eq!(table.to_string(), "NODE     STATE\n1        up\n1000000  down");
    }

    #[test]
    fn a_wide_character_takes_two_columns() {
        let mut table = Table::new(["ZONE", "NODE"]);
        table.row(["東京都".into(), "1".into()]);
        assert_eq!(table.to_string(), "ZONE    NODE\n東京都  1");
    }

    #[test]
    fn cells_are_escaped() {
        let mut table = Table::new(["ZONE", "NODE"]);
        table.row(["z\u{1b}[31m\ny".into(), "1".into()]);
        assert_eq!(table.to_string(), "ZONE            NODE\nz\\u{1b}[31m\\ny  1");
    }

    #[test]
    fn a_short_row_does_not_widen_its_last_column() {
        let mut table = Table::new(["NODE", "STATE", "DATA"]);
        table.row(["1".into(), "up".into(), "3 B".into()]);
        table.row_with_alert(true, ["2".into(), "down: connection refused".into()]);
        assert_eq!(table.to_string(), "NODE  STATE  DATA\n1     up     3 B\n2     down: connection refused");
        let lines = table.fitted(80).0;
        assert_eq!(lines.iter().map(|(_, is_alert)| *is_alert).collect::<Vec<_>>(), [false, false, true]);
    }

    #[test]
    fn optional_columns_are_hidden_by_priority() {
        let mut table = Table::new(["NODE"]).optional([("VERSION", 2)]).required(["STATE"]).optional([("STORE", 1)]);
        table.row(["1".into(), "0.1.0".into(), "up".into(), "21de1251".into()]);
        let at = |width| {
            let (lines, hidden) = table.fitted(width);
            (lines[1].0.clone(), hidden.join(", "))
        };
        assert_eq!(at(30), ("1     0.1.0    up     21de1251".into(), "".into()));
        assert_eq!(at(29), ("1     0.1.0    up".into(), "STORE".into()));
        assert_eq!(at(5), ("1     up".into(), "STORE, VERSION".into()), "required columns are always shown");
    }

    #[test]
    fn units() {
        assert_eq!([bytes(0), bytes(1023), bytes(1536), bytes(5 << 40)].join(" "), "0 B 1023 B 1.5 KiB 5.0 TiB");
        assert_eq!([micros(999), micros(1500), micros(2_000_000)].join(" "), "999 µs 1.5 ms 2.0 s");
        assert_eq!([uptime(59), uptime(61), uptime(3725), uptime(90_000)].join(", "), "59s, 1m 1s, 1h 2m, 1d 1h");
    }
}
