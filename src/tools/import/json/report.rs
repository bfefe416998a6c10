//! Collects the results of a JSON import, and groups the failed lines by reason.

use std::collections::BTreeMap;

use kv_cli_runtime::{CliError, Exit, Progress};
use kv_client::ClientError;

use super::parser::ParseError;
use crate::entry::Entry;
use crate::tally::Tally;
use crate::writer::Outcome;

/// Limits the distinct failure reasons printed, because every line could have its own.
const REASONS_MAX: usize = 20;
/// Limits the line numbers printed per reason.
const LINES_MAX: usize = 10;

#[derive(Default)]
pub struct JsonReport {
    pub tally: Tally,
    pub reasons: BTreeMap<String, Lines>,
    /// Failed lines whose reason did not fit in `reasons`.
    pub unlisted: u64,
    /// The first line that failed.
    pub first: Option<u64>,
    /// Describes the lines that were not attempted, and gives the first of them.
    pub left: Option<(String, u64)>,
    pub interrupted: Option<Exit>,
}

#[derive(Default)]
pub struct Lines {
    pub first: u64,
    pub others: Vec<u64>,
    pub more: u64,
}

impl JsonReport {
    pub fn parse_error(&mut self, error: ParseError, progress: &Progress) {
        let ParseError { line, column, reason } = error;
        let column = column.map_or(String::new(), |column| format!(", at column {column}"));
        let shown = format!("{reason}{column}");
        self.fail(line, reason, shown, Exit::Usage, progress);
    }

    pub fn done(&mut self, entry: &Entry, result: Result<Outcome, ClientError>, progress: &Progress) {
        match result {
            Ok(outcome) => self.tally.record(outcome),
            Err(error) => {
                let reason = error.to_string();
                let shown = format!("{}: {error}", entry.key);
                self.fail(entry.line, reason, shown, CliError::from(error).exit(), progress);
            }
        }
    }

    fn fail(&mut self, line: u64, reason: String, shown: String, exit: Exit, progress: &Progress) {
        self.tally.fail(exit);
        self.first = Some(self.first.map_or(line, |first| first.min(line)));
        if let Some(lines) = self.reasons.get_mut(&reason) {
            match lines.others.len() {
                ..LINES_MAX => lines.others.push(line),
                _ => lines.more += 1,
            }
        } else if self.reasons.len() < REASONS_MAX {
            progress.note(format_args!("line {line}: {shown}"));
            self.reasons.insert(reason, Lines { first: line, ..Lines::default() });
        } else {
            self.unlisted += 1;
        }
    }
}
