//! `kv-bench size`: both kinds of bucket beside Kvrocks, with far more data than the cache holds.
//!
//! Each system runs alone, on three servers with fsync. A write completes when two of them have it.

mod outcome;
mod workload;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use serde::Serialize;

use self::outcome::{Measurements, render};
use self::workload::Workload;
use crate::driver::Interface;
use crate::nodes::{Nodes, Sync};
use crate::peers::Servers;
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
    /// Data directory, on the disk to measure [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print JSON instead of a table and a plot
    #[arg(long)]
    json: bool,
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
        let (mut all, below) = (vec![], self.dir.as_deref());
        for &system in &self.systems {
            let mut nodes = match system {
                System::Ordinary => Nodes::start(Sync::Always, toml::Table::new(), below)?,
                System::Transactional => Nodes::start_transactional(Sync::Always, below)?,
                System::Kvrocks => {
                    match Servers::kvrocks(Sync::Always, below).await? {
                        Ok(servers) => {
                            all.push(self.measure(system, servers.addresses(), &servers.process_ids()).await?)
                        }
                        Err(reason) => eprintln!("skipping Kvrocks: {reason}"),
                    }
                    continue;
                }
            };
            nodes.wait_until_ready().await?;
            let addresses = Vec::from_iter(nodes.addresses().iter().map(|own| nodes.address_for(Interface::Resp, own)));
            all.push(self.measure(system, &addresses, &nodes.process_ids()).await?);
        }
        match self.json {
            true => println!("{}", serde_json::to_string(&all).expect("measurements are plain data")),
            false => print!("{}", render(&all)),
        }
        Ok(())
    }

    async fn measure(&self, system: System, addresses: &[String], servers: &[u32]) -> Result<Measurements, BenchError> {
        let (keys, value_bytes) = (self.keys, self.value_bytes as usize);
        let workload = Workload { addresses, value_bytes, needs_wait: system == System::Kvrocks };
        let total = |read: fn(u32) -> Option<u64>| {
            let total: Option<u64> = servers.iter().map(|server| read(*server)).sum();
            total.ok_or_else(|| BenchError::Cluster("cannot read the servers' statistics from /proc".into()))
        };
        let processor_us = || total(|server| Some(machine::processor_time_of(server)?.as_micros() as u64));
        let load = |from, to| {
            let before = processor_us()?;
            workload.load(from..to)?;
            Ok::<_, BenchError>((processor_us()? - before) as f64 / (to - from) as f64)
        };
        workload.await_writable().await?;
        let began = Instant::now();
        let first_write_us = load(0, keys / 100)?;
        load(keys / 100, keys - keys / 10)?;
        let last_write_us = load(keys - keys / 10, keys)?;
        let loaded_per_s = keys as f64 / began.elapsed().as_secs_f64();
        let after_loading = workload.at_rate(keys, self.rate, self.seconds, true)?;
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIMEOUT {
            let before = processor_us()?;
            tokio::time::sleep(SETTLE_STEP).await;
            if Duration::from_micros(processor_us()? - before) < IDLE_TIME {
                break;
            }
        }
        let stored_bytes = servers.len() as u64 * keys * (workload::KEY_BYTES + value_bytes) as u64;
        let peaks = servers.iter().filter_map(|server| machine::memory_mib(Some(*server))).map(|memory| memory.peak);
        Ok(Measurements {
            system,
            loaded_per_s,
            first_write_us,
            last_write_us,
            written_per_byte: total(machine::written_bytes)? as f64 / stored_bytes as f64,
            after_loading,
            settled: workload.at_rate(keys, self.rate, self.seconds, false)?,
            peak_memory_mib: peaks.fold(0.0, f64::max),
        })
    }
}
