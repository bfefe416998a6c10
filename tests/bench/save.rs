//! `kv-bench save`: what `BGSAVE` costs the clients of `kv-server redis`.
//!
//! Requests are sent on a fixed schedule, and their latency counts from the time at which they were due.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::driver::{RespConnection, words};
use crate::machine::{memory_mib, sleep_precisely_until};
use crate::start::Server;
use crate::{BenchError, require};

const CONNECTIONS: u32 = 20;
const PIPELINE_KEYS: u64 = 1000;
const SETTLING_TIME: Duration = Duration::from_secs(10);
const BASELINE_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct Save {
    /// Number of keys, each with 100 bytes
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Requests per second; half of them are writes
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Parent of the temporary data directory
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    dir: PathBuf,
}

impl Save {
    pub async fn execute(self) -> Result<(), BenchError> {
        let directory = tempfile::tempdir_in(&self.dir).map_err(BenchError::io("create a temporary directory"))?;
        let (server, _) = Server::start(directory.path()).map_err(BenchError::io("start kv-server redis"))?;
        let mut admin = RespConnection::open(&server.address).await?;
        // The last word is empty.
        admin.query("CONFIG SET save ").await?;
        let mut rng = SmallRng::seed_from_u64(0);
        for first in (0..self.keys).step_by(PIPELINE_KEYS as usize) {
            let keys = first..self.keys.min(first + PIPELINE_KEYS);
            admin.pipeline(&Vec::from_iter(keys.map(|key| words(&set(key, &mut rng)))), &mut |_| ()).await?;
        }
        sleep(SETTLING_TIME).await;

        println!("{:<10}{:>9}{:>9}{:>9}{:>18}", "", "seconds", "p50 ms", "p99 ms", "peak memory, MiB");
        let baseline = async {
            sleep(BASELINE_TIME).await;
            Ok(())
        };
        self.measure("no save", &server, baseline).await?;
        self.measure("BGSAVE", &server, save(&mut admin)).await
    }

    /// Sends requests until `event` ends, and prints a row.
    async fn measure(
        &self,
        name: &str,
        server: &Server,
        event: impl Future<Output = Result<(), BenchError>>,
    ) -> Result<(), BenchError> {
        let connections = try_join_all((0..CONNECTIONS).map(|_| RespConnection::open(&server.address))).await?;
        let is_over = Cell::new(false);
        let began = Instant::now();
        let interval = Duration::from_secs(1) / self.rate;
        let send = async |(index, mut connection): (u32, RespConnection)| {
            let mut rng = SmallRng::seed_from_u64(index.into());
            let mut latencies = vec![];
            let mut due = began + interval * index;
            while !is_over.get() {
                let key = rng.random_range(0..self.keys);
                let command = if rng.random() { set(key, &mut rng) } else { format!("GET key:{key}") };
                sleep_precisely_until(due).await;
                connection.query(&command).await?;
                latencies.push(due.elapsed());
                due += interval * CONNECTIONS;
            }
            Ok(latencies)
        };
        let until_over = async { event.await.map(|()| is_over.set(true)) };
        let (latencies, ()) = tokio::try_join!(try_join_all((0..).zip(connections).map(send)), until_over)?;
        let mut latencies = latencies.concat();
        latencies.sort();
        let [p50, p99] = [50, 99].map(|percent| latencies[latencies.len() * percent / 100].as_secs_f64() * 1000.0);
        let peak = memory_mib(Some(server.process.0.id())).map_or(f64::NAN, |memory| memory.peak);
        println!("{name:<10}{:>9.1}{p50:>9.2}{p99:>9.2}{peak:>18.0}", began.elapsed().as_secs_f64());
        Ok(())
    }
}

fn set(key: u64, rng: &mut SmallRng) -> String {
    format!("SET key:{key} {:050x}{:050x}", rng.random::<u128>(), rng.random::<u128>())
}

async fn save(admin: &mut RespConnection) -> Result<(), BenchError> {
    admin.query("BGSAVE").await?;
    loop {
        sleep(POLL_INTERVAL).await;
        let info = admin.query("INFO persistence").await?.concat();
        if info.contains("rdb_bgsave_in_progress:0") {
            return require(info.contains("rdb_last_bgsave_status:ok"), || "the save has failed".into());
        }
    }
}
