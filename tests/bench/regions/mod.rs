//! `kv-bench regions`: a merging bucket with local quorums, on two nodes in each of three distant zones.
//!
//! Each node has one Redis connection with one command in flight. Any error or wrong result ends the benchmark.

mod latency;
mod outcome;
mod writers;

use std::time::Duration;

use clap::Args;
use kv_testing::wan::{Conditions, Wan};
use kv_wire::report::{Inspect, Inspection};
use tokio::time::{Instant, sleep};

use self::outcome::{Contention, Outcome, Partition};
use self::writers::Writers;
use crate::driver::RespConnection;
use crate::measure::Measured;
use crate::nodes::{Nodes, Sync, ZONES};
use crate::setup::CommonArgs;
use crate::{BenchError, require};

const SMALL_MEMBERS: u32 = 10;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Args)]
pub struct Regions {
    /// Round trip between zones in milliseconds
    #[arg(long, default_value_t = 80)]
    delay_ms: u16,
    /// Bandwidth between each two zones in Mbit/s
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    mbit: u32,
    /// Latency samples for each command and node, with and without the delay
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    samples: u32,
    /// Members of the large set
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(10..))]
    members: u32,
    /// Seconds for which all zones write one set and one counter, for each size of the set
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Seconds for which one zone is cut off
    #[arg(long, default_value_t = 300)]
    cut_seconds: u32,
    /// Commands per second of all clients together, at most
    #[arg(long, default_value_t = 1200, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Fsync policy of the nodes
    #[arg(long, value_enum, default_value_t = Sync::Always)]
    sync: Sync,
    #[command(flatten)]
    common: CommonArgs,
}

impl Regions {
    pub async fn execute(self) -> Result<(), BenchError> {
        let round_trip = Duration::from_millis(self.delay_ms.into());
        let conditions = Conditions { round_trip, bits_per_s: Some(u64::from(self.mbit) * 1_000_000), isolated: None };
        let (mut nodes, wan) = Nodes::start_in_zones(self.sync, self.common.dir(), conditions)?;
        nodes.wait_until_ready().await?;
        let latency = latency::measure(&nodes, &wan, round_trip, self.samples).await?;
        let visible_ms = latency::visibility_ms(&nodes, self.samples.min(60)).await?;
        let (small, _) = self.contend(&nodes, &wan, SMALL_MEMBERS).await?;
        let (large, load) = self.contend(&nodes, &wan, self.members).await?;
        let partition = self.partition(&nodes, &wan, load).await?;
        Outcome { delay_ms: self.delay_ms, latency, visible_ms, contention: [small, large], partition }
            .print(self.common.json);
        Ok(())
    }

    async fn contend(&self, nodes: &Nodes, wan: &Wan, members: u32) -> Result<(Contention, Writers), BenchError> {
        let mut load = Writers::fill(nodes, members, self.rate).await?;
        until_converged(nodes).await?;
        let total_cpu_us = || nodes.processor_time().unwrap_or_default().as_secs_f64() * 1e6;
        let cpu_before = total_cpu_us();
        let bytes_before = wan.bytes();
        let Measured { ops: writes, max_us, .. } = load.run(Duration::from_secs(self.seconds.into()), false).await?;
        until_converged(nodes).await?;
        let cpu_us = (total_cpu_us() - cpu_before) / writes as f64;
        let bytes = (wan.bytes() - bytes_before) as f64 / writes as f64;
        load.verify(nodes).await?;
        Ok((Contention { members, writes, cpu_us, bytes, slowest_ms: max_us as f64 / 1e3 }, load))
    }

    /// The load continues until the zones have converged.
    async fn partition(&self, nodes: &Nodes, wan: &Wan, mut load: Writers) -> Result<Partition, BenchError> {
        let memory = || nodes.memory_mib().iter().map(|memory| memory.now).fold(0.0, f64::max);
        let mut result = Partition { seconds: self.cut_seconds, memory_mib: vec![memory()], ..Partition::default() };
        wan.change(|conditions| conditions.isolated = Some(ZONES[0].into()));
        for _ in 0..Partition::MEMORY_SAMPLES {
            let duration = Duration::from_secs(self.cut_seconds.into()) / Partition::MEMORY_SAMPLES;
            result.count(load.run(duration, true).await?);
            result.memory_mib.push(memory());
        }
        wan.change(|conditions| conditions.isolated = None);
        let healed = Instant::now();
        // The writes of the continuing load are always in transit.
        while lag(nodes).await?
            >= healed.elapsed().min(Duration::from_secs(1)) + 2 * Duration::from_millis(self.delay_ms.into())
        {
            check_timeout(healed)?;
            result.count(load.run(Duration::from_millis(500), true).await?);
        }
        until_converged(nodes).await?;
        result.converged_s = healed.elapsed().as_secs_f64();
        result.memory_mib.push(memory());
        load.verify(nodes).await.map(|()| result)
    }
}

/// One connection for each node, in the order of their IDs.
async fn connect(nodes: &Nodes) -> Result<Vec<RespConnection>, BenchError> {
    let mut connections = vec![];
    for address in nodes.resp_addresses() {
        connections.push(RespConnection::open(&address).await?);
    }
    Ok(connections)
}

/// The highest replication lag that any node reports.
async fn lag(nodes: &Nodes) -> Result<Duration, BenchError> {
    let (client, mut lag_ms) = (nodes.client().connect().await?, 0);
    for member in client.ring().ring.members() {
        if let Inspection::Stats(stats) = client.inspect(member.node, Inspect::Stats).await? {
            lag_ms = stats.zones.iter().map(|link| link.lag_ms).fold(lag_ms, u64::max);
        }
    }
    Ok(Duration::from_millis(lag_ms))
}

async fn until_converged(nodes: &Nodes) -> Result<(), BenchError> {
    let began = Instant::now();
    while !lag(nodes).await?.is_zero() {
        check_timeout(began)?;
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

fn check_timeout(began: Instant) -> Result<(), BenchError> {
    require(began.elapsed() < CONVERGENCE_TIMEOUT, || "the zones do not converge".into())
}
