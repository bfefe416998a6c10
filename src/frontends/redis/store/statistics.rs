//! The counters of `INFO` that `CONFIG RESETSTAT` resets.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::sync::lock;
use kv_node::stats::workload::Peak;

use super::histogram::Histogram;

/// Scripts can invent error codes. Further codes, and unusual ones, count as `ERR`.
const CODES_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;
/// The shortest time that a rate is averaged over.
pub const RATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Statistics {
    pub commands: Vec<CommandCounters>,
    pub traffic: Arc<Traffic>,
    state: Mutex<State>,
    /// The last two, oldest first.
    samples: Mutex<[Sample; 2]>,
}

#[derive(Default)]
pub struct Traffic {
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    uptime: Duration,
    commands: u64,
    received_bytes: u64,
    sent_bytes: u64,
}

#[derive(Default)]
struct State {
    errors: BTreeMap<String, u64>,
    /// The node's own counters never decrease, so `INFO` subtracts their values at the last reset.
    baselines: BTreeMap<&'static str, u64>,
}

#[derive(Default)]
pub struct CommandCounters {
    pub name: &'static str,
    pub calls: AtomicU64,
    pub duration_us: AtomicU64,
    pub durations: Histogram,
    pub rejected: AtomicU64,
    pub failed: AtomicU64,
    pub peak: Peak,
}

impl Statistics {
    pub fn new(names: impl Iterator<Item = &'static str>) -> Statistics {
        let commands = names.map(|name| CommandCounters { name, ..CommandCounters::default() }).collect();
        Statistics { commands, ..Statistics::default() }
    }

    #[cold]
    pub fn count_error(&self, message: &[u8]) {
        let word = message.iter().take(CODE_BYTES_MAX).take_while(|byte| !byte.is_ascii_whitespace());
        let (code, errors) = (String::from_iter(word.copied().map(char::from)), &mut lock(&self.state).errors);
        let is_usual = !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let fits = errors.len() < CODES_MAX || errors.contains_key(&code);
        *errors.entry(if is_usual && fits { code } else { "ERR".into() }).or_default() += 1;
    }

    /// `totals` are the node's counters.
    pub fn reset(&self, totals: &[(&'static str, u64)]) {
        *lock(&self.state) = State { errors: BTreeMap::new(), baselines: totals.iter().copied().collect() };
        self.commands.iter().flat_map(CommandCounters::all).for_each(|counter| counter.store(0, Relaxed));
        for command in &self.commands {
            command.durations.reset();
        }
    }

    pub fn total_lines(&self, totals: &[(&'static str, u64)]) -> String {
        let State { errors, baselines } = &*lock(&self.state);
        let since =
            totals.iter().map(|(name, total)| (*name, total.saturating_sub(*baselines.get(name).unwrap_or(&0))));
        let own = [("total_commands_processed", self.calls()), ("total_error_replies", errors.values().sum())];
        since.chain(own).map(|(name, count)| format!("{name}:{count}\r\n")).collect()
    }

    fn calls(&self) -> u64 {
        self.commands.iter().map(|command| command.calls.load(Relaxed)).sum()
    }

    /// Ends the current interval of the rates, if that is long enough.
    pub fn sample(&self, uptime: Duration) {
        let samples = &mut *lock(&self.samples);
        if uptime >= samples[1].uptime + RATE_INTERVAL {
            samples[0] = samples[1];
            samples[1] = Sample {
                uptime,
                commands: self.calls(),
                received_bytes: self.traffic.received_bytes.load(Relaxed),
                sent_bytes: self.traffic.sent_bytes.load(Relaxed),
            };
        }
    }

    pub fn rate_lines(&self, uptime: Duration) -> String {
        self.sample(uptime);
        let [first, last] = *lock(&self.samples);
        let seconds = (last.uptime - first.uptime).max(RATE_INTERVAL).as_secs_f64();
        let rate = |count: fn(&Sample) -> u64| count(&last).saturating_sub(count(&first)) as f64 / seconds;
        format!(
            "instantaneous_ops_per_sec:{:.0}\r\ninstantaneous_input_kbps:{:.2}\r\ninstantaneous_output_kbps:{:.2}\r\n",
            rate(|sample| sample.commands),
            rate(|sample| sample.received_bytes) / 1024.0,
            rate(|sample| sample.sent_bytes) / 1024.0,
        )
    }

    pub fn command_lines(&self) -> String {
        let line = |command: &CommandCounters| {
            let [calls, us, rejected, failed] = command.all().map(|counter| counter.load(Relaxed));
            let (name, mean) = (command.name, us as f64 / calls.max(1) as f64);
            (calls + rejected > 0).then(|| {
                format!(
                    "cmdstat_{name}:calls={calls},usec={us},usec_per_call={mean:.2},rejected_calls={rejected},\
                     failed_calls={failed}\r\n"
                )
            })
        };
        self.commands.iter().filter_map(line).collect()
    }

    pub fn error_lines(&self) -> String {
        lock(&self.state).errors.iter().map(|(code, count)| format!("errorstat_{code}:count={count}\r\n")).collect()
    }
}

impl CommandCounters {
    fn all(&self) -> [&AtomicU64; 4] {
        [&self.calls, &self.duration_us, &self.rejected, &self.failed]
    }
}
