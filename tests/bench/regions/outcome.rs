//! The results of `kv-bench regions`.

use serde::Serialize;

use crate::measure::Measured;

#[derive(Serialize)]
pub struct Outcome {
    pub delay_ms: u16,
    pub latency: Vec<Latency>,
    pub visible_ms: f64,
    /// For the small and the large set.
    pub contention: [Contention; 2],
    pub partition: Partition,
}

#[derive(Serialize)]
pub struct Latency {
    pub command: &'static str,
    /// The median without the delay.
    pub undelayed_ms: f64,
    pub median_ms: f64,
    pub p99_ms: f64,
    pub slowest_ms: f64,
}

#[derive(Serialize)]
pub struct Contention {
    pub members: u32,
    pub writes: u64,
    /// Of all nodes, per write.
    pub cpu_us: f64,
    /// Between zones in both directions, per write.
    pub bytes: f64,
    pub slowest_ms: f64,
}

#[derive(Serialize, Default)]
pub struct Partition {
    pub seconds: u32,
    pub commands: u64,
    pub slowest_ms: f64,
    /// The largest resident memory of a node: before the cut, at equal intervals during it, and after convergence.
    pub memory_mib: Vec<f64>,
    pub converged_s: f64,
}

impl Partition {
    pub const MEMORY_SAMPLES: u32 = 5;

    pub fn count(&mut self, measured: Measured) {
        self.commands += measured.ops;
        self.slowest_ms = self.slowest_ms.max(measured.max_us as f64 / 1e3);
    }
}

impl Outcome {
    pub fn print(&self, as_json: bool) {
        if as_json {
            return println!("{}", serde_json::to_string(self).expect("plain numbers and strings"));
        }
        println!("Latency in ms, with {} ms between zones", self.delay_ms);
        println!("{:8} {:>14} {:>8} {:>8} {:>8}", "command", "without delay", "median", "p99", "slowest");
        for Latency { command, undelayed_ms, median_ms, p99_ms, slowest_ms } in &self.latency {
            println!("{command:8} {undelayed_ms:14.2} {median_ms:8.2} {p99_ms:8.2} {slowest_ms:8.2}");
        }
        println!("Each zone read its own writes. The others saw the median write after {:.0} ms.", self.visible_ms);

        println!("\nAll zones write one set and one counter");
        println!("{:>8} {:>8} {:>13} {:>12} {:>11}", "members", "writes", "CPU µs/write", "bytes/write", "slowest ms");
        for Contention { members, writes, cpu_us, bytes, slowest_ms } in &self.contention {
            println!("{members:8} {writes:8} {cpu_us:13.0} {bytes:12.0} {slowest_ms:11.0}");
        }

        let Partition { seconds, commands, slowest_ms, memory_mib, converged_s } = &self.partition;
        println!("\nOne zone is cut off for {seconds} s");
        println!("{commands} commands without an error; the slowest took {slowest_ms:.0} ms.");
        println!("Memory of the largest node before, during and after, in MiB: {memory_mib:.0?}");
        println!("The zones converged {converged_s:.1} s after the link returned, with exact contents.");
    }
}
