//! Collects and prints the results of an import.

use std::collections::BTreeMap;

use kv_client::ClientError;
use serde_json::json;

use super::entry::{Entry, NOT_UTF8, ParseError};
use super::writer::Outcome;
use crate::exit::{CliError, Exit};
use crate::output::{Output, note};
use crate::progress::Progress;
use crate::text::count;

/// Limits the distinct failure reasons printed, because every line could have its own.
const REASONS_MAX: usize = 20;
/// Limits the line numbers printed per reason.
const LINES_MAX: usize = 10;

#[derive(Default)]
pub struct Report {
    keys: u64,
    values: u64,
    skipped: u64,
    expired: u64,
    /// Lines that can never be written as they are.
    invalid: u64,
    /// Lines that failed because of the cluster's state.
    refused: u64,
    refused_in_a_row: u64,
    reasons: BTreeMap<String, Lines>,
    /// Failed lines whose reason did not fit in `reasons`.
    unlisted: u64,
    /// The first line that failed.
    first: Option<u64>,
    /// The highest exit code of any failed line.
    exit: Option<Exit>,
}

#[derive(Default)]
struct Lines {
    first: u64,
    others: Vec<u64>,
    more: u64,
}

impl Report {
    pub fn parse_error(&mut self, error: ParseError, progress: &Progress) {
        let ParseError { line, column, reason } = error;
        let column = column.map_or(String::new(), |column| format!(", at column {column}"));
        let shown = format!("{reason}{column}");
        self.fail(line, reason, shown, Exit::Usage, progress);
    }

    pub fn done(&mut self, entry: &Entry, result: Result<Outcome, ClientError>, progress: &Progress) {
        match result {
            Ok(Outcome::Written(values)) => (self.keys, self.values) = (self.keys + 1, self.values + values),
            Ok(Outcome::Skipped) => self.skipped += 1,
            Ok(Outcome::Expired) => self.expired += 1,
            Err(error) => {
                let (reason, shown) = (error.to_string(), format!("{}: {error}", entry.key));
                return self.fail(entry.line, reason, shown, CliError::from(error).exit(), progress);
            }
        }
        self.refused_in_a_row = 0;
    }

    pub fn refused_in_a_row(&self) -> u64 {
        self.refused_in_a_row
    }

    pub fn exit(&self) -> Option<Exit> {
        self.exit
    }

    fn fail(&mut self, line: u64, reason: String, shown: String, exit: Exit, progress: &Progress) {
        match exit {
            Exit::Usage => self.invalid += 1,
            _ => (self.refused, self.refused_in_a_row) = (self.refused + 1, self.refused_in_a_row + 1),
        }
        self.exit = self.exit.max(Some(exit));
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

    pub fn print(&self, progress: &Progress, output: &mut Output) {
        let Report { keys, values, skipped, expired, .. } = self;
        let failed = &(self.invalid + self.refused);
        if keys + skipped + expired + failed == 0 {
            note("note: no entries were read; if another command produced the input, check that it succeeded");
        }
        if output.is_json() {
            return output.json(&json!({
                "keys": keys, "values": values, "skipped": skipped, "expired": expired, "failed": failed,
            }));
        }
        let others = [(skipped, "skipped"), (expired, "expired"), (failed, "failed")];
        let others = others.iter().filter(|(count, _)| **count > 0).map(|(count, what)| format!(", {count} {what}"));
        output.line(format_args!(
            "imported {} with {}{}; read {progress}",
            count(keys, "key"),
            count(values, "value"),
            others.collect::<String>()
        ));
    }

    /// Prints the failures and the command to resume, if any. `left` describes the lines that were not attempted and
    /// gives the first of them.
    pub fn print_failures(&self, left: Option<(String, u64)>, file: &str, command: impl FnOnce(u64) -> String) {
        for Lines { first, others, more } in self.reasons.values().filter(|lines| !lines.others.is_empty()) {
            let others: Vec<String> = others.iter().map(u64::to_string).collect();
            let more = if *more > 0 { format!(" and {more} more") } else { String::new() };
            note(format_args!("same error as line {first}: {}{more}", others.join(", ")));
        }
        if self.unlisted > 0 {
            note(format_args!("{} failed for other reasons", count(self.unlisted, "more line")));
        }
        if self.reasons.contains_key(NOT_UTF8) {
            note(format_args!(
                "If the file is in Windows-1252: iconv -f WINDOWS-1252 -t UTF-8 {file} | kv-cli import -"
            ));
        }
        let (left, next) = left.unzip();
        let Some(next) = self.first.into_iter().chain(next).min() else { return };
        let invalid = (self.invalid > 0).then(|| format!("{} invalid", self.invalid));
        let refused = (self.refused > 0).then(|| format!("{} rejected by the cluster", self.refused));
        let missing: Vec<String> = [invalid, refused, left].into_iter().flatten().collect();
        note(format_args!("lines not written: {}. After fixing the cause, resume with:", missing.join(", ")));
        note(format_args!("  {}", command(next)));
    }
}
