//! The `[anti_entropy]` section.

use kv_core::anti_entropy::QuietHours;
use serde::{Deserialize, Deserializer};

use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::values::{TIB, YEAR_MS, optional, within};

/// When and how fast a node compares its partitions with the other primaries.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct AntiEntropyConfig {
    /// When false, the node still answers other nodes and runs repairs that an operator requests.
    pub enabled: bool,
    /// Period in which each partition that the node leads is compared once with each other primary.
    #[serde(deserialize_with = "within::<_, _, 1, YEAR_MS>")]
    pub interval_ms: u64,
    /// Period in which all local data is read and verified once.
    #[serde(deserialize_with = "within::<_, _, 1, YEAR_MS>")]
    pub verify_interval_ms: u64,
    /// Rate limit while the node is idle. It drops to as little as a tenth under load.
    #[serde(deserialize_with = "within::<_, _, 1, TIB>")]
    pub bytes_per_s_max: u64,
    /// Rate limit of key comparisons, reduced in the same way.
    #[serde(deserialize_with = "within::<_, _, 1, { 1 << 40 }>")]
    pub keys_per_s_max: u64,
    /// Partitions compared concurrently, each with one page in flight.
    #[serde(deserialize_with = "within::<_, _, 1, 1024>")]
    pub at_once_max: u16,
    /// Daily UTC window without scheduled rounds. Partitions that need repair and requested repairs are exempt.
    #[serde(deserialize_with = "quiet_hours")]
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
    pub(super) fn check(&self, source: &Source, problems: &mut Problems) {
        let (value, limit) = (self.interval_ms, self.verify_interval_ms);
        if value > limit {
            let bound = "anti_entropy.verify_interval_ms";
            problems.push(source.problem("anti_entropy.interval_ms", Complaint::Above { value, bound, limit }));
        }
    }
}

fn quiet_hours<'de, D: Deserializer<'de>>(from: D) -> Result<Option<QuietHours>, D::Error> {
    optional(from, "none", "a UTC time range, as in \"22:00-06:00\"", |value| value.as_str()?.parse().ok())
}
