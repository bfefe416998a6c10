//! The `[hints]` section.

use serde::Deserialize;

use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::values::{PIB, TIB, milliseconds, within};

/// Limits of hinted handoff (`[hints]`).
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct HintsConfig {
    /// Bytes of hints stored for one node. Further hints for it are refused and do not count towards W.
    #[serde(deserialize_with = "within::<_, _, 0, PIB>")]
    pub target_bytes_max: u64,
    /// The same limit for all nodes together.
    #[serde(deserialize_with = "within::<_, _, 0, PIB>")]
    pub bytes_max: u64,
    /// Rate limit of hint delivery.
    #[serde(deserialize_with = "within::<_, _, 1, TIB>")]
    pub bytes_per_s_max: u64,
    /// Upper bound of the delivery backoff, which starts at one second and doubles.
    #[serde(deserialize_with = "milliseconds")]
    pub retry_max_ms: u64,
}

impl Default for HintsConfig {
    fn default() -> Self {
        HintsConfig { target_bytes_max: 4 << 30, bytes_max: 16 << 30, bytes_per_s_max: 16 << 20, retry_max_ms: 60_000 }
    }
}

impl HintsConfig {
    pub(super) fn check(&self, source: &Source, problems: &mut Problems) {
        let (value, limit) = (self.target_bytes_max, self.bytes_max);
        if value > limit {
            let (key, bound) = ("hints.target_bytes_max", "hints.bytes_max");
            problems.push(source.problem(key, Complaint::Above { value, bound, limit }));
        }
    }
}
