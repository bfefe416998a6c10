//! The `[reap]` section.

use std::time::Duration;

use kv_core::reap::Grace;
use serde::{Deserialize, Deserializer};

use super::duration::parse_ms;
use super::timing::Timing;
use super::values::{YEAR_MS, checked, milliseconds, within};

/// When and how fast tombstones are purged.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct ReapConfig {
    /// How long every primary must hold a tombstone before it is purged. If nodes differ, the longest applies.
    #[serde(rename = "grace", deserialize_with = "grace")]
    pub grace_ms: u64,
    /// Time between scans of each partition.
    #[serde(deserialize_with = "milliseconds")]
    pub interval_ms: u64,
    /// Keys per request to the other primaries, unless reaping is behind.
    #[serde(deserialize_with = "within::<_, _, 1, { ReapConfig::BATCH_MAX as u64 }>")]
    pub batch: u16,
    /// Rate limit of those requests.
    #[serde(deserialize_with = "within::<_, _, 1, 100_000_000>")]
    pub keys_per_s_max: u32,
    /// A context is pruned once this many of its entries have no live value. Fewer are not worth a write.
    #[serde(deserialize_with = "within::<_, _, 1, 10_000>")]
    pub context_entries_min: u16,
}

impl Default for ReapConfig {
    fn default() -> Self {
        ReapConfig {
            grace_ms: 24 * 3_600_000,
            interval_ms: 60_000,
            batch: 512,
            keys_per_s_max: 1_000_000,
            context_entries_min: 8,
        }
    }
}

impl ReapConfig {
    pub const BATCH_MAX: u16 = 4096;

    pub fn grace(&self) -> Grace {
        Grace(Duration::from_millis(self.grace_ms))
    }

    /// Caps the timeout of a request or of any message that carries a version. A version must not be applied later than
    /// a tenth of the grace period after it was read, or it could resurrect a deleted key.
    pub fn cut(&self, wanted: Duration) -> Duration {
        wanted.min(self.grace().version_age_max())
    }

    /// How long a version read on this node can remain in flight: its maximum age plus the receiver's link timeout.
    pub fn version_lasts(&self, timing: &Timing) -> Duration {
        self.grace().version_age_max() + timing.link_silence()
    }
}

/// Messages expire after a tenth of the grace period, so less than a second would leave them no time to arrive.
fn grace<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    checked(
        from,
        "a duration from 1s to 365d in whole days or smaller units, the largest first, as in \"24h\"",
        |value| parse_ms(value.as_str()?).filter(|ms| (1000..=YEAR_MS).contains(ms)),
    )
}
