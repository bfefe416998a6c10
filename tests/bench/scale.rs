//! `kv-bench nodes`: how the cost of a command grows with the number of nodes and event loops.
//!
//! All nodes share this machine's cores, so the results are costs and not rates. Requests between nodes show the
//! design's share of the growth, and wake-ups the share of smaller batches.

use std::array::from_fn;
use std::fmt::Write;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::{FutureExt, LocalBoxFuture};
use kv_client::Client;
use serde::Serialize;
use tokio::time::sleep;

use crate::driver::{run_scripts, words};
use crate::nodes::{Nodes, Shape};
use crate::setup::{CommonArgs, counter};
use crate::{BenchError, machine, report};

const CONNECTIONS: usize = 50;
const KEYS: usize = 20_000;
/// New nodes compare their partitions first.
const SETTLING_TIME: Duration = Duration::from_secs(15);
const IDLE_TIME: Duration = Duration::from_secs(10);
/// The name, the command with `#` for a key, the number of commands and the depth of a pipeline.
const LOADS: [(&str, &str, usize, usize); 5] = [
    ("SET", "SET key:# value", KEYS, 1),
    ("pipelined SET", "SET key:# value", 80_000, 16),
    ("GET", "GET key:#", 30_000, 1),
    ("RPUSH", "RPUSH list:# job", 6_000, 1),
    ("PUBLISH", "PUBLISH channel:# message", 60_000, 1),
];

#[derive(Args)]
pub struct Scale {
    /// The clusters to compare
    #[arg(value_name = "NODESxLOOPS", value_parser = parse_shape, default_values = ["5x1", "30x1", "5x8"])]
    shapes: Vec<Shape>,
    #[command(flatten)]
    common: CommonArgs,
}

fn parse_shape(text: &str) -> Result<Shape, &'static str> {
    match text.split_once('x').map(|(nodes, loops)| (nodes.parse(), loops.parse())) {
        Some((Ok(nodes @ 3..=256), Ok(loops @ 1..=256))) => Ok(Shape { nodes, loops }),
        _ => Err("expected 3 to 256 nodes and 1 to 256 event loops, as in 30x1"),
    }
}

/// The cost of one command on all nodes, beyond that of idling. For idling, the cost of one second on one node.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    shape: Shape,
    load: &'static str,
    processor_us: f64,
    peer_requests: f64,
    wake_ups: f64,
}

impl Scale {
    pub async fn execute(self) -> Result<(), BenchError> {
        let mut rows = vec![];
        for shape in self.shapes {
            let mut nodes = Nodes::start_shaped(shape, self.common.dir())?;
            nodes.wait_until_ready().await?;
            rows.extend(measure(shape, &nodes).await?);
        }
        report::show(&rows[..], self.common.json, table);
        Ok(())
    }
}

async fn measure(shape: Shape, nodes: &Nodes) -> Result<Vec<Row>, BenchError> {
    let client = nodes.client().connect().await?;
    let last_node = &nodes.resp_addresses()[shape.nodes as usize - 1..];
    let row = |load, [processor_us, peer_requests, wake_ups]: [f64; 3]| Row {
        shape,
        load,
        processor_us,
        peer_requests,
        wake_ups,
    };
    sleep(SETTLING_TIME).await;
    let (used, seconds) = usage_during(nodes, &client, sleep(IDLE_TIME).map(|()| Ok(0)).boxed_local()).await?;
    let idle = used.map(|used| used / seconds);
    let mut rows = vec![row("idle second", idle.map(|used| used / f64::from(shape.nodes)))];
    for (name, template, count, depth) in LOADS {
        let command = |number: usize| words(&template.replace('#', &(number % KEYS).to_string()));
        let pipeline = |first: usize| Vec::from_iter((first..first + depth).map(command));
        let firsts = |connection: usize| (connection * depth..count).step_by(CONNECTIONS * depth);
        let send = async { run_scripts(last_node, CONNECTIONS, &|index| Box::new(firsts(index).map(pipeline))).await };
        let (used, seconds) = usage_during(nodes, &client, send.boxed_local()).await?;
        rows.push(row(name, from_fn(|at| (used[at] - idle[at] * seconds).max(0.0) / count as f64)));
    }
    Ok(rows)
}

/// The figures of a [`Row`] for all nodes, and the seconds that `work` took.
async fn usage_during(
    nodes: &Nodes,
    client: &Client,
    work: LocalBoxFuture<'_, Result<u64, BenchError>>,
) -> Result<([f64; 3], f64), BenchError> {
    let processes = nodes.process_ids();
    let requests = peer_requests(client).await?;
    let processor_us = machine::processor_us(&processes)?;
    let wake_ups = machine::total(&processes, machine::wake_ups)?;
    let began = Instant::now();
    work.await?;
    let seconds = began.elapsed().as_secs_f64();
    let processor_us = machine::processor_us(&processes)? - processor_us;
    let wake_ups = machine::total(&processes, machine::wake_ups)? - wake_ups;
    Ok(([processor_us, peer_requests(client).await? - requests, wake_ups], seconds))
}

async fn peer_requests(client: &Client) -> Result<f64, BenchError> {
    let mut total = 0;
    for member in client.ring().ring.members() {
        total += counter(client, member.node, "peer_requests").await?;
    }
    Ok(total as f64)
}

fn table(rows: &[Row]) -> String {
    let mut text = String::from("nodes loops load             CPU µs  ratio  requests  wake-ups\n");
    for (row, first) in rows.iter().zip(rows.iter().take(1 + LOADS.len()).cycle()) {
        let Row { shape: Shape { nodes, loops }, load, processor_us, peer_requests, wake_ups } = row;
        let ratio = processor_us / first.processor_us;
        let _ = writeln!(
            text,
            "{nodes:>5} {loops:>5} {load:<14} {processor_us:>8.0} {ratio:>6.2} {peer_requests:>9.2} {wake_ups:>9.2}"
        );
    }
    text
}
