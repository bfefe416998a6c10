//! Compares targets under the same closed loop. They take turns, so that background noise affects them equally.

use serde::Serialize;

use crate::driver::{Driver, Mix};
use crate::measure::Load;
use crate::{BenchError, machine};

pub struct Target {
    pub name: &'static str,
    /// The servers' process IDs.
    pub processes: Vec<u32>,
    pub driver: Driver,
}

/// One measurement of one target.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Turn {
    pub name: &'static str,
    pub ops_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// CPU time of all servers per operation.
    pub processor_us: f64,
}

/// Returns `count` rounds, each with a turn of every target that supports `mix`.
pub async fn run(targets: &[Target], load: &Load, mix: Mix, count: u32) -> Result<Vec<Vec<Turn>>, BenchError> {
    let mut rounds = vec![vec![]; count as usize];
    for round in &mut rounds {
        for Target { name, processes, driver } in targets.iter().filter(|target| target.driver.supports(mix)) {
            let before = machine::processor_us(processes)?;
            let measured = driver.run(load, mix).await?.require_success(&format!("{name} requests"))?;
            round.push(Turn {
                name,
                ops_per_s: measured.ops_per_s,
                p50_us: measured.p50_us as f64,
                p99_us: measured.p99_us as f64,
                processor_us: (machine::processor_us(processes)? - before) / measured.ops.max(1) as f64,
            });
        }
    }
    Ok(rounds)
}
