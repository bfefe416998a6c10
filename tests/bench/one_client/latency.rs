//! `kv-bench latency`: what a request waits for.
//!
//! Each round trip between nodes and each fsync takes one *unit*, which is so long that the CPU time hardly counts.

use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use tokio::time::sleep;

use super::{Cluster, Route};
use crate::setup::CommonArgs;
use crate::{BenchError, report};

const UNIT: Duration = Duration::from_millis(20);
/// The clients that write other keys during a busy measurement.
const WRITERS: u64 = 8;

#[derive(Args)]
pub struct Latency {
    /// Requests per figure; the mean is reported
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    requests: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Row {
    system: &'static str,
    idle: Units,
    busy: Units,
}

#[derive(Default, Serialize)]
struct Units {
    get: f64,
    set: f64,
}

impl Latency {
    pub async fn execute(self) -> Result<(), BenchError> {
        let cluster = Cluster::start(&self.common, 1, Some(UNIT)).await?;
        let mut rows = vec![];
        for route in &cluster.routes {
            let idle = self.measure(route).await?;
            let busy = tokio::select! {
                units = self.measure(route) => units?,
                Err(error) = try_join_all((1..=WRITERS).map(|writer| keep_writing(route, writer))) => return Err(error),
            };
            rows.push(Row { system: route.name, idle, busy });
            // The writers' last requests are still in flight.
            sleep(10 * UNIT).await;
        }
        report::show(&rows[..], self.common.json, table);
        cluster.check_leaders_unchanged().await
    }

    async fn measure(&self, route: &Route) -> Result<Units, BenchError> {
        let mut connection = route.connect().await?;
        let mut rng = SmallRng::seed_from_u64(0);
        let mut mean = Units::default();
        for key in 0..self.requests {
            for (command, mean) in [(format!("SET {key} v"), &mut mean.set), (format!("GET {key}"), &mut mean.get)] {
                // A request must not arrive in step with the batches.
                sleep(rng.random_range(UNIT..3 * UNIT)).await;
                let sent = Instant::now();
                connection.query(&command).await?;
                *mean += sent.elapsed().div_duration_f64(UNIT * self.requests);
            }
        }
        Ok(mean)
    }
}

async fn keep_writing(route: &Route, writer: u64) -> Result<(), BenchError> {
    let mut connection = route.connect().await?;
    let mut rng = SmallRng::seed_from_u64(writer);
    loop {
        connection.query(&format!("SET other{} v", rng.random::<u64>())).await?;
        sleep(rng.random_range(Duration::ZERO..2 * UNIT)).await;
    }
}

fn table(rows: &[Row]) -> String {
    let mut text =
        format!("{:18}{:>6}{:>10}{:>6}{:>10}\n", format!("units of {UNIT:?}"), "GET", "busy GET", "SET", "busy SET");
    for Row { system, idle, busy } in rows {
        text += &format!("{system:18}{:6.1}{:10.1}{:6.1}{:10.1}\n", idle.get, busy.get, idle.set, busy.set);
    }
    text
}
