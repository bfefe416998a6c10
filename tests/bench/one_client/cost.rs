//! `kv-bench cost`: the latency of a request, and the CPU time and thread wake-ups of all three servers.
//!
//! The systems take turns, so that background noise affects them equally. Redis gets `WAIT 1` with each write.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use super::{Cluster, Route};
use crate::driver::words;
use crate::nodes::Sync;
use crate::peers::Servers;
use crate::report::{self, median};
use crate::setup::CommonArgs;
use crate::{BenchError, machine};

const KEYS: usize = 1000;
const VALUE_BYTES: usize = 100;
const REDIS: &str = "Redis";

#[derive(Args)]
pub struct Cost {
    /// Measurements per system; the median is reported
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of one measurement in milliseconds
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(100..))]
    turn_ms: u64,
    /// Event loops on each node
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    loops: u16,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Row {
    system: &'static str,
    command: &'static str,
    p50_us: f64,
    cpu_us: f64,
    wake_ups: f64,
}

impl Cost {
    pub async fn execute(self) -> Result<(), BenchError> {
        let redis = match Servers::redis(Sync::Always, self.common.dir()).await {
            Ok(redis) => Some((Route { name: REDIS, address: redis.addresses[0].clone(), database: 0 }, redis)),
            Err(BenchError::Unavailable(reason)) => {
                eprintln!("kv-bench: Redis is left out: {reason}");
                None
            }
            Err(error) => return Err(error),
        };
        let cluster = Cluster::start(&self.common, self.loops, None).await?;
        let mut targets = Vec::from_iter(cluster.routes.iter().map(|route| (route, cluster.nodes.process_ids())));
        targets.extend(redis.iter().map(|(route, servers)| (route, servers.process_ids())));
        for (route, _) in &targets {
            let writes = Vec::from_iter((0..KEYS).map(|key| words(&set(key))));
            route.connect().await?.pipeline(&writes, &mut |_| {}).await?;
        }
        let mut rows = vec![];
        for command in ["GET", "SET"] {
            let mut turns = vec![];
            for _ in 0..self.rounds {
                for (route, processes) in &targets {
                    turns.push(self.measure(route, processes, command).await?);
                }
            }
            for (route, _) in &targets {
                let own = || turns.iter().filter(|turn| turn.system == route.name);
                rows.push(Row {
                    system: route.name,
                    command,
                    p50_us: median(own().map(|turn| turn.p50_us)),
                    cpu_us: median(own().map(|turn| turn.cpu_us)),
                    wake_ups: median(own().map(|turn| turn.wake_ups)),
                });
            }
        }
        report::show(&rows[..], self.common.json, table);
        cluster.check_leaders_unchanged().await
    }

    async fn measure(&self, route: &Route, processes: &[u32], command: &'static str) -> Result<Row, BenchError> {
        let mut connection = route.connect().await?;
        let cpu_before = machine::processor_us(processes)?;
        let wake_ups_before = machine::total(processes, machine::wake_ups)?;
        let end = Instant::now() + Duration::from_millis(self.turn_ms);
        let mut latencies = vec![];
        while latencies.is_empty() || Instant::now() < end {
            let key = latencies.len() % KEYS;
            let request = match (command, route.name) {
                ("GET", _) => vec![words(&format!("GET key{key}"))],
                (_, REDIS) => vec![words(&set(key)), words("WAIT 1 100")],
                _ => vec![words(&set(key))],
            };
            let sent = Instant::now();
            connection.pipeline(&request, &mut |_| {}).await?;
            latencies.push(sent.elapsed().as_secs_f64() * 1e6);
        }
        let requests = latencies.len() as f64;
        Ok(Row {
            system: route.name,
            command,
            cpu_us: (machine::processor_us(processes)? - cpu_before) / requests,
            wake_ups: (machine::total(processes, machine::wake_ups)? - wake_ups_before) / requests,
            p50_us: median(latencies.into_iter()),
        })
    }
}

fn set(key: usize) -> String {
    format!("SET key{key} {}", "v".repeat(VALUE_BYTES))
}

fn table(rows: &[Row]) -> String {
    let mut text = format!("{:22}{:>8}{:>8}{:>10}\n", "", "p50 µs", "CPU µs", "wake-ups");
    for Row { system, command, p50_us, cpu_us, wake_ups } in rows {
        text += &format!("{command} {system:18}{p50_us:8.0}{cpu_us:8.0}{wake_ups:10.1}\n");
    }
    text
}
