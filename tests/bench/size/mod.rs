//! `kv-bench size`: both kinds of bucket beside Kvrocks, with far more data than the cache holds.
//!
//! Each system runs alone, on three servers with fsync. A write completes when two of them have it.

mod outcome;
mod workload;

use std::path::Path;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use serde::Serialize;

use self::outcome::{Latency, Measurements, render};
pub use self::workload::Workload;
use crate::nodes::{Nodes, Sync};
use crate::peers::Servers;
use crate::setup::{CommonArgs, temporary_directory};
use crate::{BenchError, machine};

/// Servers have settled when they use less CPU time than this in [`SETTLE_STEP`].
const IDLE_TIME: Duration = Duration::from_millis(450);
const SETTLE_STEP: Duration = Duration::from_secs(3);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Args)]
pub struct Size {
    /// Number of keys
    #[arg(long, default_value_t = 3_000_000, value_parser = clap::value_parser!(u64).range(100..))]
    keys: u64,
    /// Value size in bytes; half of each value is random
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(16..=1 << 20))]
    value_bytes: u32,
    /// Requests per second while latency is measured
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Duration of each latency measurement
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// The systems to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "ordinary,transactional,kvrocks")]
    systems: Vec<System>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum System {
    Ordinary,
    Transactional,
    Kvrocks,
}

impl Size {
    pub async fn execute(self) -> Result<(), BenchError> {
        let mut all = vec![];
        for &system in &self.systems {
            let directory = temporary_directory(self.common.dir())?;
            let stores = directory.path();
            let below = Some(stores);
            let mut nodes = match system {
                System::Ordinary => Nodes::start(Sync::Always, toml::Table::new(), below)?,
                System::Transactional => Nodes::start_transactional(Sync::Always, below)?,
                System::Kvrocks => {
                    match Servers::kvrocks(Sync::Always, below).await {
                        Ok(other) => {
                            all.push(self.measure(system, &other.addresses, &other.process_ids(), stores).await?)
                        }
                        Err(BenchError::Unavailable(reason)) => eprintln!("skipping Kvrocks: {reason}"),
                        Err(error) => return Err(error),
                    }
                    continue;
                }
            };
            nodes.wait_until_ready().await?;
            all.push(self.measure(system, &nodes.resp_addresses(), &nodes.process_ids(), stores).await?);
        }
        match self.common.json {
            true => println!("{}", serde_json::to_string(&all).expect("measurements are plain data")),
            false => print!("{}", render(&all)),
        }
        Ok(())
    }

    async fn measure(
        &self,
        system: System,
        addresses: &[String],
        servers: &[u32],
        stores: &Path,
    ) -> Result<Measurements, BenchError> {
        let (keys, value_bytes) = (self.keys, self.value_bytes as usize);
        let workload = Workload { keys, value_bytes, needs_wait: system == System::Kvrocks };
        let load = async |from: u64, to: u64| {
            let before = machine::processor_us(servers)?;
            workload.load(addresses, from..to).await?;
            Ok::<_, BenchError>((machine::processor_us(servers)? - before) / (to - from) as f64)
        };
        workload.await_writable(addresses).await?;
        let began = Instant::now();
        let first_write_us = load(0, keys / 100).await?;
        load(keys / 100, keys - keys / 10).await?;
        let last_write_us = load(keys - keys / 10, keys).await?;
        let loaded_per_s = keys as f64 / began.elapsed().as_secs_f64();
        let after_loading = Latency::of(&workload.at_rate(addresses, self.rate, self.seconds, true).await?);
        wait_until_settled(servers).await?;
        let stored_bytes = servers.len() as u64 * keys * (workload::KEY_BYTES + value_bytes) as u64;
        let peaks = servers.iter().filter_map(|server| machine::memory_mib(Some(*server))).map(|memory| memory.peak);
        Ok(Measurements {
            system,
            loaded_per_s,
            first_write_us,
            last_write_us,
            written_per_byte: machine::total(servers, machine::written_bytes)? / stored_bytes as f64,
            after_loading,
            settled: Latency::of(&workload.at_rate(addresses, self.rate, self.seconds, false).await?),
            disk_bytes_per_key: machine::disk_usage(stores)? / (servers.len() as u64 * keys) as f64,
            peak_memory_mib: peaks.fold(0.0, f64::max),
        })
    }
}

/// Waits for the flushes and compactions that follow a load.
pub async fn wait_until_settled(servers: &[u32]) -> Result<(), BenchError> {
    for _ in 0..SETTLE_TIMEOUT.as_secs() / SETTLE_STEP.as_secs() {
        let before = machine::processor_us(servers)?;
        tokio::time::sleep(SETTLE_STEP).await;
        if machine::processor_us(servers)? - before < IDLE_TIME.as_micros() as f64 {
            break;
        }
    }
    Ok(())
}
