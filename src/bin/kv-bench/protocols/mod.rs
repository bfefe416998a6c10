//! `kv-bench protocols`: CPU time per operation for the native, Redis and HTTP protocols.
//!
//! Each protocol gets the same workload. The protocols alternate, so that background noise affects them equally. Each
//! connection goes to a primary of its keys and uses the bucket's quorums. The result is the user and system CPU time
//! of all nodes. The load generator is pinned to its own core if there are several.
//!
//! With `--tls`, a second cluster alternates with the first. It encrypts all connections, and requests authenticate
//! with a secret and are authorized by a prefix grant.

mod outcome;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kv_core::request::Options;
use outcome::{Cost, Outcome};

use crate::BenchError;
use crate::driver::{Data, Driver, Interface};
use crate::machine;
use crate::measure::Load;
use crate::nodes::{Nodes, Sync};

const KEYS: usize = 10_000;
const IN_FLIGHT: [usize; 2] = [1, 16];

#[derive(Args)]
pub struct Protocols {
    /// Number of connections, spread over all nodes
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Value size in bytes
    #[arg(long, default_value_t = 100)]
    value_bytes: u32,
    /// Measurements per protocol; the median is reported
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of one measurement in milliseconds
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(100..))]
    turn_ms: u32,
    /// Fsync policy of the nodes; `never` shows the protocols' cost most clearly
    #[arg(long, value_enum, default_value_t = Sync::Never)]
    sync: Sync,
    /// Data directory [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Also measure each protocol with TLS and authentication, relative to the same without
    #[arg(long)]
    tls: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl Protocols {
    pub async fn execute(self) -> Result<(), BenchError> {
        let (clusters, has_own_core) = machine::isolate_cores(|| {
            let secured = self.tls.then(|| Nodes::start_with_tls(self.sync, self.dir.as_deref()));
            [Nodes::start(self.sync, toml::Table::new(), self.dir.as_deref())]
                .into_iter()
                .chain(secured)
                .collect::<Result<Vec<_>, _>>()
        });
        let (mut clusters, clients, mut natives) = (clusters?, self.clients.into(), vec![]);
        for nodes in &mut clusters {
            nodes.wait_until_ready().await?;
            nodes.add_user().await?;
            let data = Data { keys: KEYS, value_bytes: self.value_bytes as usize, options: Options::default() };
            let native = Driver::new(nodes.addresses(), nodes.credentials(), clients, data).await?;
            native.load(clients).await?;
            natives.push(native);
        }
        let mut drivers = vec![];
        for interface in Interface::ALL {
            for (nodes, native) in clusters.iter().zip(&natives) {
                drivers.push((nodes, interface, native.through(interface, |node| nodes.address_for(interface, node))));
            }
        }

        let mut outcome = Outcome::new(has_own_core);
        for in_flight in IN_FLIGHT {
            for read_percent in [100, 0] {
                let measured = Duration::from_millis(self.turn_ms.into());
                let load = Load { clients, in_flight, warmup: Duration::ZERO, measured };
                let mut rounds = vec![];
                for _ in 0..self.rounds {
                    let mut round = vec![];
                    for (nodes, interface, driver) in &drivers {
                        round.push(turn(nodes, *interface, driver, &load, read_percent).await?);
                    }
                    rounds.push(round);
                }
                let operation = if read_percent == 0 { "writes" } else { "reads" };
                outcome.add(operation, &load, &rounds);
            }
        }
        outcome.print(self.json);
        Ok(())
    }
}

async fn turn(
    nodes: &Nodes,
    interface: Interface,
    driver: &Driver,
    load: &Load,
    read_percent: u8,
) -> Result<Cost, BenchError> {
    let processor = || {
        let time = nodes.processor_time();
        time.ok_or_else(|| BenchError::Cluster("cannot read the nodes' CPU time from /proc".into()))
    };
    let before = processor()?;
    let measured = driver.run(load, read_percent).await?;
    let taken = processor()? - before;
    if let Some((kind, count)) = measured.errors.iter().next() {
        return Err(BenchError::Cluster(format!("{count} {interface} requests failed: {kind}")));
    }
    let processor_us = taken.as_secs_f64() * 1e6 / measured.ops.max(1) as f64;
    Ok(Cost { interface, tls: nodes.credentials().transport.has_tls(), processor_us, ops_per_s: measured.ops_per_s })
}
