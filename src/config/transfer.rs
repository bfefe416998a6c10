//! The `[transfer]` section.

use super::table::Table;

/// Limits on rebalancing: copying partitions that the node gains and handing off those that it loses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransferConfig {
    pub bytes_per_s_max: u64,
    /// Partitions transferred concurrently, each with one page in flight.
    pub at_once_max: u16,
    /// A larger object is sent alone. Client requests queue behind a page on both nodes.
    pub page_bytes_max: u32,
    /// Share of the time spent on pages while client requests arrive; 100 disables pauses. The pause after a page is
    /// proportional to its processing time on both nodes, excluding the network round trip.
    pub busy_percent_max: u32,
    /// Period of the scan for data in partitions that the node does not own.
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

impl TransferConfig {
    pub(super) fn read(&mut self, table: &mut Table) {
        table.number("bytes_per_s_max", &mut self.bytes_per_s_max, 1..=1 << 40, "a number of bytes per second");
        table.number("at_once_max", &mut self.at_once_max, 1..=1024, "a number of partitions");
        table.number("page_bytes_max", &mut self.page_bytes_max, 1024..=1 << 24, "a number of bytes");
        table.number("busy_percent_max", &mut self.busy_percent_max, 1..=100, "a percentage");
        table.number("sweep_interval_ms", &mut self.sweep_interval_ms, 1..=86_400_000, "a number of milliseconds");
    }
}
