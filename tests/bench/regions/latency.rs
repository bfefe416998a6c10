//! The latency of single commands, and the time until other zones see a write.

use std::time::Duration;

use kv_testing::wan::Wan;
use tokio::time::{Instant, sleep};

use super::outcome::Latency;
use super::{check_timeout, connect, until_converged};
use crate::nodes::{Nodes, ZONES};
use crate::{BenchError, require};

/// The two conditions alternate this many times, so that background noise affects both.
const TURNS: u32 = 3;
const KEYS: u32 = 50;

/// Each write is read back through the other node of its zone.
pub async fn measure(nodes: &Nodes, wan: &Wan, round_trip: Duration, samples: u32) -> Result<Vec<Latency>, BenchError> {
    const COMMANDS: [&str; 5] = ["SET", "INCR", "SADD", "HSET", "GET"];
    let (mut connections, mut times, mut serial) = (connect(nodes).await?, COMMANDS.map(|_| [vec![], vec![]]), 0);
    for is_delayed in [false, true].repeat(TURNS as usize) {
        until_converged(nodes).await?;
        wan.change(|conditions| conditions.round_trip = round_trip * u32::from(is_delayed));
        for node in (0..connections.len()).cycle().take(samples.div_ceil(TURNS) as usize * connections.len()) {
            serial += 1;
            let (key, neighbor) = (format!("{node}-{}", serial % KEYS), (node + ZONES.len()) % connections.len());
            let steps = [
                (format!("SET string{key} {serial}"), format!("GET string{key}"), Some(serial)),
                (format!("INCR counter{key}"), format!("GET counter{key}"), None),
                (format!("SADD set{key} {serial}"), format!("SISMEMBER set{key} {serial}"), Some(1)),
                (format!("HSET hash{key} field {serial}"), format!("HGET hash{key} field"), Some(serial)),
                (format!("GET string{key}"), format!("GET string{key}"), Some(serial)),
            ];
            for ((command, check, expected), times) in steps.into_iter().zip(&mut times) {
                let began = Instant::now();
                let reply = connections[node].query(&command).await?;
                times[usize::from(is_delayed)].push(began.elapsed());
                let read = connections[neighbor].query(&check).await?;
                let is_current = read == expected.map_or(reply, |number| vec![number.to_string()]);
                require(is_current, || format!("after {command}, its own zone answers {check} with {read:?}"))?;
            }
        }
    }
    let summarize = |(command, [mut near, mut far]): (_, [Vec<Duration>; 2])| Latency {
        command,
        undelayed_ms: quantile_ms(&mut near, 0.5),
        median_ms: quantile_ms(&mut far, 0.5),
        p99_ms: quantile_ms(&mut far, 0.99),
        slowest_ms: quantile_ms(&mut far, 1.0),
    };
    Ok(COMMANDS.into_iter().zip(times).map(summarize).collect())
}

/// The median time from sending a write until both other zones return it.
pub async fn visibility_ms(nodes: &Nodes, samples: u32) -> Result<f64, BenchError> {
    let (mut connections, mut times) = (connect(nodes).await?, vec![]);
    for (sample, node) in (0..samples).zip((0..connections.len()).cycle()) {
        let began = Instant::now();
        connections[node].query(&format!("SADD visible {sample}")).await?;
        for other in (1..ZONES.len()).map(|step| (node + step) % nodes.addresses().len()) {
            while connections[other].query(&format!("SISMEMBER visible {sample}")).await? != ["1"] {
                check_timeout(began)?;
                sleep(Duration::from_millis(1)).await;
            }
        }
        times.push(began.elapsed());
    }
    Ok(quantile_ms(&mut times, 0.5))
}

fn quantile_ms(times: &mut [Duration], quantile: f64) -> f64 {
    times.sort_unstable();
    times[((times.len() - 1) as f64 * quantile) as usize].as_secs_f64() * 1e3
}
