//! `kv-bench shards`: how nodes and shards divide the work of writes.
//!
//! Nodes that share this machine's cores cannot run faster together. On separate machines the busiest node limits the
//! rate, so this measures its CPU time.

use std::fmt::Write;
use std::time::Duration;

use clap::Args;
use serde::Serialize;

use crate::driver::run_scripts;
use crate::nodes::Nodes;
use crate::report::{self, median};
use crate::setup::CommonArgs;
use crate::size::Workload;
use crate::{BenchError, machine};

const CONNECTIONS_PER_NODE: usize = 16;
const PIPELINE: u64 = 16;
/// The time for electing and balancing the leaders.
const SETTLING_TIME: Duration = Duration::from_secs(20);

#[derive(Args)]
pub struct Shards {
    /// The clusters to compare
    #[arg(value_name = "NODESxSHARDS", value_parser = parse_layout)]
    #[arg(default_values = ["3x1", "3x3", "3x18", "9x1", "9x18"])]
    layouts: Vec<Layout>,
    /// New keys in each round
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1000..))]
    keys: u32,
    /// Value size in bytes; half of each value is random
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(16..=1 << 20))]
    value_bytes: u32,
    /// Measurements per cluster; the median is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, Serialize)]
struct Layout {
    nodes: u32,
    shards: u16,
}

fn parse_layout(text: &str) -> Result<Layout, &'static str> {
    match text.split_once('x').map(|(nodes, shards)| (nodes.parse(), shards.parse())) {
        Some((Ok(nodes @ 3..=256), Ok(shards @ 1..=256))) => Ok(Layout { nodes, shards }),
        _ => Err("expected 3 to 256 nodes and 1 to 256 shards, as in 9x18"),
    }
}

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    layout: Layout,
    /// The busiest node's CPU time for each write to the cluster.
    busiest_us: f64,
    /// Its part of all nodes' CPU time.
    busiest_percent: f64,
    peak_memory_mib: f64,
}

impl Shards {
    pub async fn execute(self) -> Result<(), BenchError> {
        let mut rows = vec![];
        for &layout in &self.layouts {
            let mut nodes = Nodes::start_sharded(layout.nodes, layout.shards, self.common.dir())?;
            nodes.wait_until_ready().await?;
            tokio::time::sleep(SETTLING_TIME).await;
            rows.push(self.measure(layout, &nodes).await?);
        }
        report::show(&rows[..], self.common.json, table);
        Ok(())
    }

    async fn measure(&self, layout: Layout, nodes: &Nodes) -> Result<Row, BenchError> {
        let keys = u64::from(self.keys);
        let workload = Workload { keys, value_bytes: self.value_bytes as usize, needs_wait: false };
        let addresses = nodes.resp_addresses();
        let connections = CONNECTIONS_PER_NODE * addresses.len();
        let mut rounds = vec![];
        for round in 0..u64::from(self.rounds) {
            let numbers = round * keys..(round + 1) * keys;
            let firsts = |index| numbers.clone().step_by(PIPELINE as usize).skip(index).step_by(connections);
            let pipeline = |first: u64| workload.writes(first..numbers.end.min(first + PIPELINE));
            let before = processor_us_of_each(nodes)?;
            run_scripts(&addresses, connections, &|index| Box::new(firsts(index).map(pipeline))).await?;
            let after = processor_us_of_each(nodes)?;
            rounds.push(Vec::from_iter(after.iter().zip(before).map(|(after, before)| after - before)));
        }
        let busiest = |used: &[f64]| used.iter().copied().fold(0.0, f64::max);
        Ok(Row {
            layout,
            busiest_us: median(rounds.iter().map(|used| busiest(used) / keys as f64)),
            busiest_percent: median(rounds.iter().map(|used| 100.0 * busiest(used) / used.iter().sum::<f64>())),
            peak_memory_mib: nodes.memory_mib().iter().map(|memory| memory.peak).fold(0.0, f64::max),
        })
    }
}

fn processor_us_of_each(nodes: &Nodes) -> Result<Vec<f64>, BenchError> {
    nodes.process_ids().into_iter().map(|process| machine::processor_us(&[process])).collect()
}

fn table(rows: &[Row]) -> String {
    let mut text = String::from("nodes shards  busiest µs  share  peak MiB\n");
    for Row { layout: Layout { nodes, shards }, busiest_us, busiest_percent, peak_memory_mib } in rows {
        let _ =
            writeln!(text, "{nodes:>5} {shards:>6} {busiest_us:>11.1} {busiest_percent:>5.0}% {peak_memory_mib:>9.0}");
    }
    text
}
