//! The results of `kv-bench size`, as a table and a plot.

use std::fmt::Write;

use serde::Serialize;

use super::System;
use crate::load::open::Window;
use crate::measure::Samples;

/// The upper ends of the plot's rows, in milliseconds.
const ROWS_MS: [f64; 7] = [1000.0, 300.0, 100.0, 30.0, 10.0, 3.0, 1.0];

#[derive(Serialize)]
pub struct Measurements {
    pub system: System,
    pub loaded_per_s: f64,
    /// The servers' CPU time per write in the first hundredth of the keys.
    pub first_write_us: f64,
    /// The same in the last tenth.
    pub last_write_us: f64,
    /// Until the servers have settled.
    pub written_per_byte: f64,
    /// Half reads and half writes.
    pub after_loading: Latency,
    /// Only reads.
    pub settled: Latency,
    /// On one server.
    pub disk_bytes_per_key: f64,
    pub peak_memory_mib: f64,
}

#[derive(Serialize, Default)]
pub struct Latency {
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    p99_ms_by_second: Vec<f64>,
}

impl Latency {
    pub fn of(by_second: &[Window]) -> Latency {
        let all = Samples::joined(by_second);
        let ms = |samples: &Samples, quantile| samples.latencies_us.value_at_quantile(quantile) as f64 / 1e3;
        let p99_ms_by_second = by_second.iter().map(|second| ms(&second.borrow(), 0.99)).collect();
        Latency { p50_ms: ms(&all, 0.5), p99_ms: ms(&all, 0.99), p999_ms: ms(&all, 0.999), p99_ms_by_second }
    }
}

/// A name, the number of decimals, and the value.
type Row = (&'static str, usize, fn(&Measurements) -> f64);

const TABLE: [Row; 11] = [
    ("keys loaded per second", 0, |one| one.loaded_per_s),
    ("CPU µs per write, first hundredth", 0, |one| one.first_write_us),
    ("CPU µs per write, last tenth", 0, |one| one.last_write_us),
    ("after loading, p50 ms", 1, |one| one.after_loading.p50_ms),
    ("after loading, p99 ms", 1, |one| one.after_loading.p99_ms),
    ("after loading, p99.9 ms", 1, |one| one.after_loading.p999_ms),
    ("settled reads, p99 ms", 1, |one| one.settled.p99_ms),
    ("settled reads, p99.9 ms", 1, |one| one.settled.p999_ms),
    ("bytes written per byte", 1, |one| one.written_per_byte),
    ("bytes per key on a server's disk", 0, |one| one.disk_bytes_per_key),
    ("peak memory of a server, MiB", 0, |one| one.peak_memory_mib),
];

pub fn render(all: &[Measurements]) -> String {
    let mut text = String::new();
    let mut line = |label: &str, width: usize, cell: &dyn Fn(&Measurements) -> String| {
        let cells = String::from_iter(all.iter().map(cell));
        writeln!(text, "{}", format!("{label:width$}{cells}").trim_end()).expect("writing to a string succeeds");
    };
    let name = |one: &Measurements| format!("{:?}", one.system).to_lowercase();
    line("", 34, &|one| format!("{:>15}", name(one)));
    for (label, decimals, value) in TABLE {
        line(label, 34, &|one| format!("{:>15.decimals$}", value(one)));
    }
    line("\np99 of each second after loading", 0, &|_| String::new());
    let columns = |one: &Measurements| one.after_loading.p99_ms_by_second.len().max(name(one).len());
    for limit_ms in ROWS_MS {
        line(&format!("> {limit_ms:>4} ms"), 0, &|one| {
            let marks = one.after_loading.p99_ms_by_second.iter().map(|ms| if *ms > limit_ms { '#' } else { ' ' });
            format!(" |{:1$}", String::from_iter(marks), columns(one))
        });
    }
    line("", 9, &|one| format!("  {:1$}", name(one), columns(one)));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_second_stands_out_in_the_plot() {
        let seconds: [Window; 3] = Default::default();
        for (us, second) in [2000, 50_000, 2000].into_iter().zip(&seconds) {
            second.borrow_mut().latencies_us.record(us).unwrap();
        }
        let text = render(&[Measurements {
            system: System::Ordinary,
            loaded_per_s: 1.0,
            first_write_us: 1.0,
            last_write_us: 1.0,
            written_per_byte: 1.0,
            after_loading: Latency::of(&seconds),
            settled: Latency::default(),
            disk_bytes_per_key: 1.0,
            peak_memory_mib: 1.0,
        }]);
        assert!(text.contains(">  100 ms |\n>   30 ms | #\n>   10 ms | #\n>    3 ms | #\n>    1 ms |###\n"), "{text}");
        assert!(text.lines().any(|line| line.starts_with("after loading, p99 ms") && line.ends_with(" 50.0")));
    }
}
