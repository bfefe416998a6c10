//! `kv-bench protocols`: CPU time per operation for the native, Redis and HTTP protocols.
//!
//! Each protocol gets the same workload. The protocols alternate, so that background noise affects them equally. Each
//! connection goes to a primary of its keys and uses the bucket's quorums. The result is the user and system CPU time
//! of all nodes. The load generator is pinned to its own core if there are several.
//!
//! With `--tls`, a second cluster alternates with the first. It encrypts all connections, and requests authenticate
//! with a secret and are authorized by a prefix grant.

mod outcome;

use std::time::Duration;

use clap::Args;
use kv_core::request::Options;
use outcome::{Cost, Outcome};

use crate::driver::{Commands, Data, Driver, Interface, Mix};
use crate::measure::Load;
use crate::nodes::{Nodes, Sync};
use crate::setup::CommonArgs;
use crate::turns::{self, Target, Turn};
use crate::{BenchError, machine, report};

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
    /// Also measure each protocol with TLS and authentication, relative to the same without
    #[arg(long)]
    tls: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl Protocols {
    pub async fn execute(self) -> Result<(), BenchError> {
        let (clusters, has_own_core) = machine::isolate_cores(|| {
            let secured = self.tls.then(|| Nodes::start_with_tls(self.sync, self.common.dir()));
            [Nodes::start(self.sync, toml::Table::new(), self.common.dir())]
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
        let mut targets = vec![];
        let mut columns = vec![];
        for interface in Interface::ALL {
            for (nodes, native) in clusters.iter().zip(&natives) {
                let driver = native.through(interface, |node| nodes.address_for(interface, node));
                targets.push(Target { name: interface.name(), processes: nodes.process_ids(), driver });
                columns.push((interface, nodes.credentials().transport.has_tls()));
            }
        }

        let mut outcome = Outcome::new(has_own_core);
        for in_flight in IN_FLIGHT {
            for (operation, read_percent) in [("reads", 100), ("writes", 0)] {
                let measured = Duration::from_millis(self.turn_ms.into());
                let load = Load { clients, in_flight, warmup: Duration::ZERO, measured };
                let mix = Mix::uniform(read_percent, Commands::Strings);
                let rounds = turns::run(&targets, &load, mix, self.rounds).await?;
                let costs = rounds.iter().map(|round| round.iter().zip(&columns).map(cost).collect());
                outcome.add(operation, &load, &Vec::from_iter(costs));
            }
        }
        report::show(&outcome, self.common.json, Outcome::text);
        Ok(())
    }
}

fn cost((turn, &(interface, tls)): (&Turn, &(Interface, bool))) -> Cost {
    Cost { interface, tls, processor_us: turn.processor_us, ops_per_s: turn.ops_per_s }
}
