//! Progress of an export, import, backup or restore: a bar if standard error is a terminal, and final totals.

use std::fmt;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};

use crate::text::{count, note};

const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

pub struct Progress {
    bar: ProgressBar,
    began: Instant,
    updated: Instant,
    keys: u64,
    bytes: u64,
}

impl Progress {
    pub fn of_partitions() -> Progress {
        Progress::new(ProgressBar::new(0), "{wide_bar} {pos}/{len} partitions, {msg}")
    }

    /// Only counts.
    pub fn hidden() -> Progress {
        Progress::new(ProgressBar::hidden(), "")
    }

    /// `total` is an estimate.
    pub fn of_keys(total: u64) -> Progress {
        Progress::new(ProgressBar::new(total), "{wide_bar} {percent}%, {msg}, {eta} left")
    }

    pub fn of_comparison() -> Progress {
        Progress::new(ProgressBar::new(0), "comparing {wide_bar} {percent}%, {eta} left")
    }

    /// `total` is `None` for a stream of unknown length.
    pub fn of_bytes(total: Option<u64>) -> Progress {
        match total {
            Some(total) => {
                Progress::new(ProgressBar::new(total), "{wide_bar} {bytes}/{total_bytes}, {msg}, {eta} left")
            }
            None => Progress::new(ProgressBar::new_spinner(), "{spinner} {bytes}, {msg}"),
        }
    }

    fn new(bar: ProgressBar, template: &str) -> Progress {
        let began = Instant::now();
        Progress { bar: bar.with_style(progress_style(template)), began, updated: began, keys: 0, bytes: 0 }
    }

    /// Moves the bar to `position` of `length`, and adds `keys` and `bytes` to the totals.
    pub fn advance(&mut self, position: u64, length: u64, keys: u64, bytes: u64) {
        self.bar.set_length(length);
        self.bar.set_position(position);
        self.add(keys, bytes);
    }

    pub fn advance_by(&mut self, bytes: u64, keys: u64) {
        self.bar.inc(bytes);
        self.add(keys, bytes);
    }

    /// Advances a bar of keys by one.
    pub fn count_key(&mut self) {
        self.bar.inc(1);
        self.add(1, 0);
    }

    /// For keys that were read but have not been written.
    pub fn discount_keys(&mut self, keys: u64) {
        self.keys = self.keys.saturating_sub(keys);
    }

    pub fn count_bytes(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Prints a line to standard error without corrupting the bar.
    pub fn note(&self, line: fmt::Arguments) {
        self.bar.suspend(|| note(line));
    }

    pub fn keys(&self) -> u64 {
        self.keys
    }

    pub fn end(&self) {
        self.bar.finish_and_clear();
    }

    fn add(&mut self, keys: u64, bytes: u64) {
        self.keys += keys;
        self.bytes += bytes;
        if self.updated.elapsed() < UPDATE_INTERVAL {
            return;
        }
        self.updated = Instant::now();
        let rate = self.bytes as f64 / self.began.elapsed().as_secs_f64().max(0.001);
        self.bar.set_message(format!("{} keys, {}/s", HumanCount(self.keys), HumanBytes(rate as u64)));
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let seconds = self.began.elapsed().as_secs_f64();
        write!(f, "{}, {} in {seconds:.1} s", count(self.keys, "key"), HumanBytes(self.bytes))
    }
}

pub fn progress_style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("a fixed template is valid")
}
