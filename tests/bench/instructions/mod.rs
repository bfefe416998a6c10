//! `kv-bench instructions`: the instructions that three nodes, or a [`single`] one, execute for one pipelined request.
//!
//! Unlike a time, this count repeats on a busy machine, so it shows changes of one percent. To make it repeat:
//!
//! - One connection sends a batch and waits for all replies, so the nodes form the same batches in every run.
//! - Each node is the first primary of a third of the keys, whatever the ring.
//! - Background threads do not count, and the run writes too little to start a flush.
//! - What the event loops execute while idle is subtracted. The result is the median of several samples, which leaves
//!   out occasional work.

pub mod callgrind;
mod single;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use kv_core::key::Key;
use kv_core::request::Options;
use serde::Serialize;

use self::callgrind::Callgrind;
use crate::BenchError;
use crate::driver::{self, Commands, Credentials, Interface, Line};
use crate::nodes::Nodes;
use crate::report::{self, median};

const KEYS_PER_NODE: usize = 101;
const BATCH: usize = 99;
const BATCHES_PER_SAMPLE: usize = 10;
const SAMPLES: usize = 5;
const IDLE_SAMPLES: usize = 3;
const IDLE_TIME: Duration = Duration::from_millis(500);
/// A primary skips claims only once its links have been stable for two seconds.
const SETTLING_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Request {
    Get,
    Set,
    NativeGet,
    NativePut,
    Incr,
    Hset,
    Zadd,
    SingleLpush,
    SingleHset,
}

impl Request {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().into()).unwrap_or_default()
    }

    fn is_for_single_node(self) -> bool {
        matches!(self, Request::SingleLpush | Request::SingleHset)
    }

    /// The size of the value; `None` for a read.
    fn value_bytes(self) -> Option<usize> {
        match self {
            Request::Get | Request::NativeGet => None,
            Request::Set | Request::NativePut | Request::SingleLpush | Request::SingleHset => Some(100),
            Request::Incr | Request::Hset | Request::Zadd => Some(10),
        }
    }

    fn commands(self) -> Commands {
        match self {
            Request::Incr => Commands::Incr,
            Request::Hset => Commands::Hset,
            Request::Zadd => Commands::Zadd,
            _ => Commands::Strings,
        }
    }

    /// The passes over all keys that bring them to their final state.
    fn warmup_passes(self) -> usize {
        if matches!(self, Request::Hset | Request::Zadd) { driver::ELEMENTS as usize } else { 2 }
    }
}

#[derive(Args)]
pub struct Instructions {
    /// The requests to count [default: all, or those with a budget]
    requests: Vec<Request>,
    /// Fail if a request takes more instructions, as in get=20000,set=60000
    #[arg(long, value_delimiter = ',', value_parser = parse_budget)]
    budget: Vec<(Request, u64)>,
    /// The kv-server to measure [default: the one next to kv-bench]
    #[arg(long)]
    server: Option<PathBuf>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

fn parse_budget(text: &str) -> Result<(Request, u64), String> {
    let budget =
        text.split_once('=').and_then(|(name, count)| Request::from_str(name, true).ok().zip(count.parse().ok()));
    budget.ok_or_else(|| "expected a request and a number, as in get=20000".into())
}

#[derive(Serialize)]
struct Row {
    request: Request,
    instructions: u64,
}

impl Instructions {
    pub async fn execute(self) -> Result<(), BenchError> {
        let is_chosen = |request: &Request| {
            let has_budget = self.budget.iter().any(|(limited, _)| limited == request);
            self.requests.is_empty() && self.budget.is_empty() || self.requests.contains(request) || has_budget
        };
        let chosen = Request::value_variants().iter().copied().filter(is_chosen);
        let (for_single, for_cluster): (Vec<_>, Vec<_>) = chosen.partition(|request| request.is_for_single_node());
        let mut rows = vec![];
        if !for_cluster.is_empty() {
            rows.extend(count_on_cluster(self.server.clone(), &for_cluster).await?);
        }
        if !for_single.is_empty() {
            rows.extend(single::count_all(self.server, &for_single).await?);
        }
        let line = |row: &Row| format!("{:<12} {:>10}\n", row.request.name(), row.instructions);
        report::show(&rows, self.json, |rows| {
            format!("request    instructions\n{}", rows.iter().map(line).collect::<String>())
        });
        check_budget(&rows, &self.budget)
    }
}

fn check_budget(rows: &[Row], budget: &[(Request, u64)]) -> Result<(), BenchError> {
    for Row { request, instructions } in rows {
        if let Some((_, most)) = budget.iter().find(|(limited, most)| limited == request && instructions > most) {
            let name = request.name();
            return Err(BenchError::Cluster(format!("{name} takes {instructions} instructions; its budget is {most}")));
        }
    }
    Ok(())
}

async fn count_on_cluster(server: Option<PathBuf>, requests: &[Request]) -> Result<Vec<Row>, BenchError> {
    let mut nodes = Nodes::start_under_callgrind(server)?;
    nodes.wait_until_ready().await?;
    tokio::time::sleep(SETTLING_TIME).await;
    let keys = driver::balanced_keys(nodes.addresses(), KEYS_PER_NODE).await?;
    Load::open(&nodes, Request::Set, &keys).await?.warm_up().await?;
    let mut rows = vec![];
    for &request in requests {
        let mut load = Load::open(&nodes, request, &keys).await?;
        load.warm_up().await?;
        let send = async |batches| load.send(batches).await;
        rows.push(Row { request, instructions: count(&nodes.callgrind(), &nodes.process_ids(), send).await? });
    }
    Ok(rows)
}

/// The instructions for one of the requests in the batches that `send` sends.
async fn count(
    callgrind: &Callgrind,
    processes: &[u32],
    mut send: impl AsyncFnMut(usize) -> Result<(), BenchError>,
) -> Result<u64, BenchError> {
    callgrind.control(processes, &["instrumentation", "on"])?;
    callgrind.control(processes, &["zero"])?;
    let mut started = Instant::now();
    let mut take_sample = || {
        let count = callgrind.take_count(processes)? as f64;
        Ok::<_, BenchError>((count, std::mem::replace(&mut started, Instant::now()).elapsed().as_secs_f64()))
    };
    let (mut samples, mut idle) = (vec![], vec![]);
    for _ in 0..SAMPLES {
        send(BATCHES_PER_SAMPLE).await?;
        samples.push(take_sample()?);
    }
    for _ in 0..IDLE_SAMPLES {
        tokio::time::sleep(IDLE_TIME).await;
        idle.push(take_sample()?);
    }
    callgrind.control(processes, &["instrumentation", "off"])?;
    let idle_per_s = median(idle.into_iter().map(|(count, seconds)| count / seconds));
    let count = median(samples.into_iter().map(|(count, seconds)| count - idle_per_s * seconds));
    Ok(count as u64 / (BATCHES_PER_SAMPLE * BATCH) as u64)
}

/// A connection to the first node that sends one kind of request for each key in turn.
struct Load<'a> {
    line: Line,
    request: Request,
    keys: &'a [Key],
    sent: usize,
}

impl<'a> Load<'a> {
    async fn open(nodes: &Nodes, request: Request, keys: &'a [Key]) -> Result<Load<'a>, BenchError> {
        let is_native = matches!(request, Request::NativeGet | Request::NativePut);
        let interface = if is_native { Interface::Native } else { Interface::Resp };
        let address = nodes.address_for(interface, &nodes.addresses()[0]);
        let mut line = Line::open(interface, &address, &Credentials::default(), Options::default()).await?;
        if let Line::Text(text) = &mut line {
            text.commands = request.commands();
        }
        Ok(Load { line, request, keys, sent: 0 })
    }

    async fn warm_up(&mut self) -> Result<(), BenchError> {
        self.send((self.request.warmup_passes() * self.keys.len()).div_ceil(BATCH)).await
    }

    async fn send(&mut self, batches: usize) -> Result<(), BenchError> {
        let value = self.request.value_bytes().map(|bytes| Bytes::from(vec![b'v'; bytes]));
        for _ in 0..batches {
            for number in self.sent..self.sent + BATCH {
                self.line.ask(number as u64, &self.keys[number % self.keys.len()], value.as_ref());
            }
            self.sent += BATCH;
            self.line.complete(BATCH).await.map_err(BenchError::io(self.request.name()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_above_its_budget_fails() {
        let rows = [Row { request: Request::Get, instructions: 100 }, Row { request: Request::Set, instructions: 300 }];
        let check = |budget| check_budget(&rows, &[parse_budget(budget).unwrap()]).map_err(|error| error.to_string());
        assert_eq!(check("get=100"), Ok(()));
        assert_eq!(check("SET=299"), Err("set takes 300 instructions; its budget is 299".into()));
        assert!(["get", "get=", "put=1", "get=-1"].into_iter().all(|budget| parse_budget(budget).is_err()));
    }
}
