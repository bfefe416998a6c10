//! Prints the results of an import or a comparison.

use kv_cli_runtime::{Exit, Progress, count, note};
use kv_import::copy::CopyReport;
use kv_import::json::parser::NOT_UTF8;
use kv_import::json::report::{JsonReport, Lines};
use kv_import::tally::Tally;
use kv_import::verify::Comparison;
use serde_json::json;

use crate::output::Output;

pub fn print_lines(report: &JsonReport, progress: &Progress, output: &mut Output) {
    let Tally { keys, values, existing, expired, failed, .. } = report.tally;
    if keys + existing + expired + failed == 0 {
        note("note: no entries were read; if another command produced the input, check that it succeeded");
    }
    if output.is_json() {
        return output.json(&json!({
            "keys": keys, "values": values, "skipped": existing, "expired": expired, "failed": failed,
        }));
    }
    let others = others([(existing, "skipped"), (expired, "expired"), (failed, "failed")]);
    output.line(format_args!(
        "imported {} with {}{others}; read {progress}",
        count(keys, "key"),
        count(values, "value")
    ));
}

/// Prints the failures and the command to resume, if any.
pub fn print_failures(report: &JsonReport, file: &str, command: impl FnOnce(u64) -> String) {
    for Lines { first, others, more } in report.reasons.values().filter(|lines| !lines.others.is_empty()) {
        let others: Vec<String> = others.iter().map(u64::to_string).collect();
        let more = if *more > 0 { format!(" and {more} more") } else { String::new() };
        note(format_args!("same error as line {first}: {}{more}", others.join(", ")));
    }
    if report.unlisted > 0 {
        note(format_args!("{} failed for other reasons", count(report.unlisted, "more line")));
    }
    if report.reasons.contains_key(NOT_UTF8) {
        note(format_args!("If the file is in Windows-1252: iconv -f WINDOWS-1252 -t UTF-8 {file} | kv-cli import -"));
    }
    let (left, next) = report.left.clone().unzip();
    let Some(next) = report.first.into_iter().chain(next).min() else { return };
    let Tally { failed, refused, .. } = report.tally;
    let invalid = (failed > refused).then(|| format!("{} invalid", failed - refused));
    let refused = (refused > 0).then(|| format!("{refused} rejected by the cluster"));
    let missing: Vec<String> = [invalid, refused, left].into_iter().flatten().collect();
    note(format_args!("lines not written: {}. After fixing the cause, resume with:", missing.join(", ")));
    note(format_args!("  {}", command(next)));
}

pub fn print_copy(report: &CopyReport, libraries: usize, indexes: usize, progress: &Progress, output: &mut Output) {
    let Tally { keys, existing, expired, failed, exit, .. } = report.tally;
    if !report.is_complete {
        note("the import stopped before it had read all keys; run the same command again");
    } else if exit > Some(Exit::Usage) {
        note("the cluster did not accept all keys; fix the cause and run the same command again");
    }
    if output.is_json() {
        return output.json(&json!({
            "keys": keys, "values": keys, "skipped": existing, "expired": expired, "failed": failed,
            "failures": report.failures, "complete": report.is_complete, "libraries": libraries, "indexes": indexes,
        }));
    }
    let others = others([(existing, "already present"), (expired, "expired or deleted"), (failed, "skipped")]);
    output.line(format_args!("imported {}{others}; read {progress}", count(keys, "key")));
    if indexes > 0 {
        output.line(format_args!("indexes imported: {indexes}"));
    }
    if libraries > 0 {
        output.line(format_args!("function libraries imported: {libraries}"));
    }
}

fn others(counts: [(u64, &str); 3]) -> String {
    counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}")).collect()
}

pub fn print_comparison(
    Comparison { keys, differing, listed }: Comparison,
    libraries: &[String],
    indexes: &[String],
    output: &mut Output,
) -> Exit {
    libraries.iter().chain(indexes).for_each(note);
    let is_equal = differing == 0 && libraries.is_empty() && indexes.is_empty();
    if output.is_json() {
        output.json(&json!({
            "equal": is_equal, "keys": keys, "differing": differing, "differences": listed, "libraries": libraries,
            "indexes": indexes,
        }));
    } else if is_equal {
        output.line(format_args!("both sides are equal: {}", count(keys, "key")));
    } else {
        let differences = count(differing + (libraries.len() + indexes.len()) as u64, "difference");
        output.line(format_args!("found {differences}; the source has {}", count(keys, "key")));
    }
    if is_equal { Exit::Done } else { Exit::NotFound }
}
