//! `kv-bench cluster`: runs the standard read and write workloads on a temporary three-node cluster.

use std::time::Duration;

use clap::Args;
use kv_core::bucket::QuorumSize;
use kv_core::request::{Options, ReplicaChoice};

use crate::BenchError;
use crate::driver::{Data, Driver};
use crate::measure::Load;
use crate::nodes::{Nodes, Sync};
use crate::setup::CommonArgs;
use crate::{report, run};

const CLIENTS: usize = 50;
const VALUE_BYTES: usize = 100;
const KEYS: usize = 10_000;

#[derive(Args)]
pub struct Cluster {
    /// Fsync policy of the nodes (`storage.sync`)
    #[arg(long, value_enum, default_value_t = Sync::Always)]
    sync: Sync,
    /// Seconds to measure each workload
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    #[command(flatten)]
    common: CommonArgs,
}

impl Cluster {
    pub async fn execute(self) -> Result<(), BenchError> {
        let mut nodes = Nodes::start(self.sync, toml::Table::new(), self.common.dir())?;
        nodes.wait_until_ready().await?;
        let quorum = Some(QuorumSize::Count(2));
        let options = Options { replicas: ReplicaChoice::First(3), r: quorum, w: quorum, ..Options::default() };
        let data = Data { keys: KEYS, value_bytes: VALUE_BYTES, options };
        let driver = Driver::new(nodes.addresses(), nodes.credentials(), CLIENTS, data).await?;
        driver.load(CLIENTS).await?;
        let mut rows = Vec::new();
        for in_flight in [1, 16] {
            for read_percent in [0, 100] {
                let measured = Duration::from_secs(self.seconds.into());
                let load = Load { clients: CLIENTS, in_flight, warmup: Duration::from_secs(1), measured };
                let mut row = run::step(&driver, &load, read_percent, true).await?;
                row.what += &format!(", sync {}", self.sync);
                rows.push(row);
            }
        }
        report::print(&rows, self.common.json);
        Ok(())
    }
}
