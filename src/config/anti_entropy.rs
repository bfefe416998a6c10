//! The `[anti_entropy]` section.

use kv_core::anti_entropy::QuietHours;

use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::table::Table;

const INTERVAL_MS_MAX: i64 = 365 * 86_400_000;

/// When and how fast a node compares its partitions with the other primaries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AntiEntropyConfig {
    /// When false, the node still answers other nodes and runs repairs that an operator requests.
    pub enabled: bool,
    /// Period in which each partition that the node leads is compared once with each other primary.
    pub interval_ms: u64,
    /// Period in which all local data is read and verified once.
    pub verify_interval_ms: u64,
    /// Rate limit while the node is idle. It drops to as little as a tenth under load.
    pub bytes_per_s_max: u64,
    /// Rate limit of key comparisons, reduced in the same way.
    pub keys_per_s_max: u64,
    /// Partitions compared concurrently, each with one page in flight.
    pub at_once_max: u16,
    /// Daily UTC window without scheduled rounds. Partitions that need repair and requested repairs are exempt.
    pub quiet_hours: Option<QuietHours>,
}

impl Default for AntiEntropyConfig {
    fn default() -> Self {
        AntiEntropyConfig {
            enabled: true,
            interval_ms: 3_600_000,
            verify_interval_ms: 7 * 86_400_000,
            bytes_per_s_max: 8 << 20,
            keys_per_s_max: 100_000,
            at_once_max: 2,
            quiet_hours: None,
        }
    }
}

impl AntiEntropyConfig {
    pub(super) fn read(&mut self, table: &mut Table) {
        let interval = 1..=INTERVAL_MS_MAX;
        table.flag("enabled", &mut self.enabled);
        table.number("interval_ms", &mut self.interval_ms, interval.clone(), "a number of milliseconds");
        table.number("verify_interval_ms", &mut self.verify_interval_ms, interval, "a number of milliseconds");
        table.number("bytes_per_s_max", &mut self.bytes_per_s_max, 1..=1 << 40, "a number of bytes per second");
        table.number("keys_per_s_max", &mut self.keys_per_s_max, 1..=1 << 40, "a number of keys per second");
        table.number("at_once_max", &mut self.at_once_max, 1..=1024, "a number of partitions");
        table.value(
            "quiet_hours",
            &mut self.quiet_hours,
            "\"none\" or a UTC time range, as in \"22:00-06:00\"",
            |value| match value.as_str()? {
                "none" => Some(None),
                hours => hours.parse().ok().map(Some),
            },
        );
    }

    pub(super) fn check(&self, source: &Source, problems: &mut Problems) {
        let (value, limit) = (self.interval_ms, self.verify_interval_ms);
        if value > limit {
            let bound = "anti_entropy.verify_interval_ms";
            problems.push(source.problem("anti_entropy.interval_ms", Complaint::Above { value, bound, limit }));
        }
    }
}
