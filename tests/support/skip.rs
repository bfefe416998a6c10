//! Reporting of tests that cannot run because a prerequisite is missing.
//!
//! The standard test harness cannot skip a test at run time, so such a test writes a `SKIPPED` line, which
//! `tests/run.sh` uses to correct the test's result and the totals.

use std::io::{Write, stderr};

/// Reports that the current test checked nothing.
pub fn skip(reason: &str) {
    report("SKIPPED", reason);
}

/// Reports that the current test ran without one of its checks.
pub fn skip_part(reason: &str) {
    report("SKIPPED-PART", reason);
}

/// Like [`skip`], but fails if the environment variable `required_by` is set.
pub fn skip_unless_required(required_by: &str, reason: &str) {
    assert!(std::env::var_os(required_by).is_none(), "{required_by} is set, but {reason}");
    skip(reason);
}

fn report(label: &str, reason: &str) {
    let thread = std::thread::current();
    let line = format!("{label} {} {}\n", thread.name().unwrap_or("?"), reason.trim().replace('\n', " "));
    // The harness hides what a passing test prints with `eprintln!`.
    stderr().write_all(line.as_bytes()).expect("standard error is writable");
}
