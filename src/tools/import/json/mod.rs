//! Imports a JSON file.
//!
//! A thread splits the text into objects and parses them. If several have the same key, the last one wins. Entries are
//! independent, so an interrupted import can resume at any line or start again.

mod collection;
pub mod parser;
mod reader;
pub mod report;
mod scalar;
pub(crate) mod splitter;
pub mod stream;

use std::collections::VecDeque;

use kv_cli_runtime::{CliError, CliFuture, Interrupt, Progress};

use self::parser::ParseError;
use self::report::JsonReport;
use crate::entry::Entry;
use crate::scheduler::Scheduler;
use crate::source::Source;

pub fn import<'a>(
    source: Source,
    from_line: u64,
    scheduler: &'a mut Scheduler,
    progress: &'a mut Progress,
    interrupt: &'a mut Interrupt,
) -> CliFuture<'a, JsonReport> {
    Box::pin(async move {
        let mut report = JsonReport::default();
        let mut pages = reader::entries(source.text, from_line).map_err(CliError::Runtime)?;
        let mut ahead: VecDeque<(Result<Entry, ParseError>, usize)> = VecDeque::new();
        let mut last = from_line;
        let mut reading = true;
        let mut stopped = false;
        loop {
            while !stopped && scheduler.has_room() {
                match ahead.pop_front() {
                    Some((Ok(entry), bytes)) => {
                        last = entry.line;
                        scheduler.begin(entry, bytes);
                    }
                    Some((Err(invalid), _)) => report.parse_error(invalid, progress),
                    None => break,
                }
            }
            if scheduler.is_done() && (stopped || !reading && ahead.is_empty()) {
                break;
            }
            tokio::select! {
                biased;
                exit = interrupt.recv() => {
                    if report.interrupted.replace(exit).is_some() {
                        break;
                    }
                    stopped = true;
                }
                Some(done) = scheduler.next() => {
                    let (entry, result) = done?;
                    progress.advance_by(0, u64::from(result.is_ok()));
                    report.done(&entry, result, progress);
                    stopped |= report.tally.should_stop();
                }
                page = pages.recv(), if reading && !stopped && ahead.is_empty() => match page {
                    Some(page) => {
                        progress.advance_by(page.bytes, 0);
                        ahead.extend(page.entries);
                    }
                    None => reading = false,
                },
            }
        }
        progress.end();
        let is_left = stopped && (reading || !ahead.is_empty() || !scheduler.is_done());
        report.left = is_left.then(|| match scheduler.first_line() {
            None => (format!("all after line {last}"), last),
            Some(first) => (format!("some or all from line {first} onward"), first),
        });
        Ok(report)
    })
}
