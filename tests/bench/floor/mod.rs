//! The network-only baseline, or *floor*: the cost of a replicated request's messages without storage, serialization or
//! actors. Cluster results are reported as a fraction of it.
//!
//! It has the same processes as a real cluster: this client, a coordinator A, and replicas B and C. A write goes from A
//! to both B and C, and completes on the first reply, because A's own copy also counts toward W=2. A read goes from A
//! to B, which returns the value. See [`link`] for the framing and batching.

mod client;
mod link;
pub mod node;

use std::time::Duration;

use clap::Args;

use crate::BenchError;
use crate::measure::{Load, Measured};
use crate::report::{self, Row};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// One peer returns the value.
    Reads,
    /// Two peers receive the value, and the first acknowledgement completes the write.
    Writes,
}

#[derive(Args)]
pub struct Floor {
    /// Number of connections
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Outstanding requests per connection
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Value size in bytes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=i64::from(link::PAYLOAD_BYTES_MAX)))]
    value_bytes: u32,
    /// Seconds to measure, after one second of warm-up
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Measure reads instead of writes
    #[arg(long)]
    reads: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl Floor {
    pub async fn execute(self) -> Result<(), BenchError> {
        let load = Load {
            clients: self.clients.into(),
            in_flight: self.in_flight.into(),
            warmup: Duration::from_secs(1),
            measured: Duration::from_secs(self.seconds.into()),
        };
        let (direction, what) =
            if self.reads { (Direction::Reads, "floor reads") } else { (Direction::Writes, "floor writes") };
        let measured = measure(direction, &load, self.value_bytes).await?;
        report::print(&[Row::new(what, load.clients, load.in_flight, measured)], self.json);
        Ok(())
    }
}

/// Starts the server processes, runs the load and stops them.
pub async fn measure(direction: Direction, load: &Load, value_bytes: u32) -> Result<Measured, BenchError> {
    let spawn = |peers: &[_], bytes| node::spawn(peers, bytes).map_err(BenchError::io("start a baseline server"));
    let (replicas, request_bytes) = match direction {
        Direction::Reads => (vec![spawn(&[], value_bytes)?], 0),
        Direction::Writes => (vec![spawn(&[], 0)?, spawn(&[], 0)?], value_bytes),
    };
    let (_coordinator, address) = spawn(&replicas, 0)?;
    client::run(address, request_bytes as usize, load).await
}
