//! The `[transfer]` section.

use serde::Deserialize;

use super::values::{MIB, TIB, milliseconds, within};

/// Limits on rebalancing: copying partitions that the node gains and handing off those that it loses.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct TransferConfig {
    #[serde(deserialize_with = "within::<_, _, 1, TIB>")]
    pub bytes_per_s_max: u64,
    /// Partitions transferred concurrently, each with one page in flight.
    #[serde(deserialize_with = "within::<_, _, 1, 1024>")]
    pub at_once_max: u16,
    /// A larger object is sent alone. Client requests queue behind a page on both nodes.
    #[serde(deserialize_with = "within::<_, _, 1024, { 16 * MIB }>")]
    pub page_bytes_max: u32,
    /// Share of the time spent on pages while client requests arrive; 100 disables pauses. The pause after a page is
    /// proportional to its processing time on both nodes, excluding the network round trip.
    #[serde(deserialize_with = "within::<_, _, 1, 100>")]
    pub busy_percent_max: u32,
    /// Period of the scan for data in partitions that the node does not own.
    #[serde(deserialize_with = "milliseconds")]
    pub sweep_interval_ms: u64,
}

impl Default for TransferConfig {
    fn default() -> Self {
        TransferConfig {
            bytes_per_s_max: 32 << 20,
            at_once_max: 4,
            page_bytes_max: 256 << 10,
            busy_percent_max: 30,
            sweep_interval_ms: 60_000,
        }
    }
}
