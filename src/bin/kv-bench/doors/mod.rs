//! `kv-bench doors`: what an operation costs the nodes, by the interface through which it comes.
//!
//! The same reads and writes of the same keys, over as many connections with as many requests in flight, come by native frames, by Redis's
//! protocol and over HTTP, in turns, so that whatever else happens on the machine meets all of them. Each connection asks an owner of
//! its keys, with the quorums of the bucket. Counted is the processor time of all nodes, in their own code and in the system's.
//!
//! With `--tls` a second cluster takes turns with the first: all its links are encrypted, and requests are those of a user with a secret and a
//! grant for a prefix.
//!
//! The load has a core to itself where there is more than one, so that nothing but the interface differs.

mod outcome;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kv::core::request::Options;

use crate::BenchError;
use crate::driver::{Data, Driver, Interface};
use crate::machine;
use crate::measure::Load;
use crate::nodes::{Nodes, Sync};
use outcome::{Cost, Outcome};

/// How many keys are read and written.
const KEYS: usize = 10_000;
/// Requests in flight on a connection: one after the other, and pipelined.
const IN_FLIGHT: [usize; 2] = [1, 16];

/// `kv-bench doors`.
#[derive(Args)]
pub struct Doors {
    /// Connections, spread over all nodes.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Bytes of a value.
    #[arg(long, default_value_t = 100)]
    value_bytes: u32,
    /// How often each interface has its turn; the median counts.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Milliseconds of a turn.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(100..))]
    turn_ms: u32,
    /// When the nodes sync. A write costs less if they never do, so that the interface's part of it shows the more.
    #[arg(long, value_enum, default_value_t = Sync::Never)]
    sync: Sync,
    /// Where to put the data; the default is the system's temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Measures a locked cluster beside the open one: each door with TLS and a user, as a multiple of the same without.
    #[arg(long)]
    tls: bool,
    /// JSON instead of a table.
    #[arg(long)]
    json: bool,
}

impl Doors {
    /// Runs the command.
    pub async fn execute(self) -> Result<(), BenchError> {
        let (clusters, has_own_core) = machine::apart(|| {
            let locked = self.tls.then(|| Nodes::start_locked(self.sync, self.dir.as_deref()));
            [Nodes::start(self.sync, toml::Table::new(), self.dir.as_deref())]
                .into_iter()
                .chain(locked)
                .collect::<Result<Vec<_>, _>>()
        });
        let (mut clusters, clients, mut natives) = (clusters?, self.clients.into(), vec![]);
        for nodes in &mut clusters {
            nodes.wait_until_ready().await?;
            nodes.add_user().await?;
            let data = Data { keys: KEYS, value_bytes: self.value_bytes as usize, options: Options::default() };
            let native = Driver::new(nodes.addresses(), nodes.pass(), clients, data).await?;
            native.load(clients).await?;
            natives.push(native);
        }
        let mut doors = vec![];
        for interface in Interface::ALL {
            for (nodes, native) in clusters.iter().zip(&natives) {
                doors.push((nodes, interface, native.through(interface, |node| nodes.address_for(interface, node))));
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
                    for (nodes, interface, driver) in &doors {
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

/// One interface's turn.
async fn turn(
    nodes: &Nodes,
    interface: Interface,
    driver: &Driver,
    load: &Load,
    read_percent: u8,
) -> Result<Cost, BenchError> {
    let processor = || {
        let told = nodes.processor_time();
        told.ok_or_else(|| BenchError::Cluster("this system does not tell the processor time of the nodes".into()))
    };
    let before = processor()?;
    let measured = driver.run(load, read_percent).await?;
    let taken = processor()? - before;
    if let Some((kind, count)) = measured.errors.iter().next() {
        return Err(BenchError::Cluster(format!("{count} requests by {interface} failed: {kind}")));
    }
    let processor_us = taken.as_secs_f64() * 1e6 / measured.ops.max(1) as f64;
    Ok(Cost { interface, tls: nodes.pass().transport.has_tls(), processor_us, ops_per_s: measured.ops_per_s })
}
