//! `kv-bench single`: the tests of `redis-benchmark` on one server each of KV, Redis and Kvrocks.
//!
//! The systems alternate, so that background noise affects them equally. The CPU time of a measurement runs until the
//! server is idle again, so that it includes checkpoints and compactions.

use std::process::Command;
use std::time::Duration;

use clap::Args;
use kv_testing::process::server_command;
use serde::Serialize;
use tokio::time::sleep;

use crate::driver::RespConnection;
use crate::machine::{memory_mib, processor_us, program_beside};
use crate::peers::Servers;
use crate::report::{self, median};
use crate::setup::CommonArgs;
use crate::{BenchError, require};

const TESTS: [&str; 11] =
    ["ping_mbulk", "set", "get", "incr", "lpush", "lpop", "sadd", "hset", "zadd", "lrange_100", "mset"];
const KEYS: u64 = 100_000;
const TURN_SECONDS: f64 = 2.0;
const REQUESTS_MAX: u64 = 1_000_000;
const IDLE_POLL: Duration = Duration::from_millis(400);
const IDLE_POLLS_MAX: usize = 30;
/// One tick of the kernel's accounting.
const IDLE_CPU_US: f64 = 10_000.0;

#[derive(Args)]
pub struct Single {
    /// Run only the rows whose names contain this text, such as lpush or x16
    #[arg(default_value = "", hide_default_value = true)]
    filter: String,
    /// Fsync once a second instead of before each reply; Kvrocks then never fsyncs
    #[arg(long)]
    everysec: bool,
    /// Measurements per system; the median is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy)]
struct Workload {
    test: &'static str,
    clients: u64,
    in_flight: u64,
}

impl Workload {
    fn all() -> impl Iterator<Item = Workload> {
        let one_client = ["set", "get"].map(|test| Workload { test, clients: 1, in_flight: 1 });
        let many_clients = TESTS.map(|test| [1, 16].map(|in_flight| Workload { test, clients: 50, in_flight }));
        one_client.into_iter().chain(many_clients.into_iter().flatten())
    }

    /// Writes data quickly.
    fn loading(test: &'static str) -> Workload {
        Workload { test, clients: 50, in_flight: 64 }
    }

    fn name(self) -> String {
        format!("{} {}x{}", self.test, self.clients, self.in_flight)
    }
}

#[derive(Serialize)]
struct Row {
    workload: String,
    system: &'static str,
    ops_per_s: f64,
    cpu_us: f64,
    /// Since the server started.
    peak_mib: Option<f64>,
}

struct System {
    name: &'static str,
    server: Servers,
}

impl Single {
    pub async fn execute(self) -> Result<(), BenchError> {
        let workloads = Vec::from_iter(Workload::all().filter(|workload| workload.name().contains(&self.filter)));
        require(!workloads.is_empty(), || {
            format!("no row matches {:?}; the tests are {}", self.filter, TESTS.join(", "))
        })?;
        let mut systems = vec![];
        for (name, command) in self.commands()? {
            match Servers::single(command, self.common.dir()).await {
                Err(BenchError::Unavailable(reason)) if name != "KV" => eprintln!("skipping {name}: {reason}"),
                started => systems.push(System { name, server: started? }),
            }
        }
        for system in &systems {
            system.run(Workload::loading("set"), 4 * KEYS)?;
        }
        let mut rows = vec![];
        for workload in workloads {
            let mut rounds = vec![vec![]; systems.len()];
            for _ in 0..self.rounds {
                for (system, results) in systems.iter().zip(&mut rounds) {
                    results.push(system.measure(workload).await?);
                }
            }
            rows.extend(systems.iter().zip(rounds).map(|(system, results)| Row {
                workload: workload.name(),
                system: system.name,
                ops_per_s: median(results.iter().map(|(ops_per_s, _)| *ops_per_s)),
                cpu_us: median(results.iter().map(|(_, cpu_us)| *cpu_us)),
                peak_mib: memory_mib(Some(system.server.process_ids()[0])).map(|memory| memory.peak),
            }));
        }
        report::show(&rows[..], self.common.json, |rows| table(rows, systems.len()));
        Ok(())
    }

    fn commands(&self) -> Result<[(&'static str, Command); 3], BenchError> {
        let (kv_sync, redis_sync, kvrocks_sync) =
            if self.everysec { ("interval", "everysec", "no") } else { ("always", "always", "yes") };
        let mut kv = server_command(&program_beside("kv-server")?);
        kv.args(["redis", "--save", "", "--kv-set", "storage.sync", kv_sync]);
        let mut redis = Command::new("redis-server");
        redis.args(["--save", "", "--appendonly", "yes", "--appendfsync", redis_sync]);
        redis.args(["--auto-aof-rewrite-percentage", "0"]);
        let mut kvrocks = Command::new("kvrocks");
        kvrocks.args(["--rocksdb.write_options.sync", kvrocks_sync]);
        Ok([("KV", kv), ("Redis", redis), ("Kvrocks", kvrocks)])
    }
}

impl System {
    /// Returns the requests per second, and the CPU time of one in microseconds.
    async fn measure(&self, workload: Workload) -> Result<(f64, f64), BenchError> {
        let together = workload.clients * workload.in_flight;
        let estimate = self.run(workload, (10 * together).max(1000))?;
        let requests = ((estimate * TURN_SECONDS) as u64).clamp(1, REQUESTS_MAX).next_multiple_of(together);
        if matches!(workload.test, "lpop" | "lrange_100") {
            RespConnection::open(&self.server.addresses[0]).await?.query("DEL mylist").await?;
            self.run(Workload::loading("lpush"), requests + KEYS / 10)?;
        }
        let before_us = self.cpu_us_once_idle().await?;
        let ops_per_s = self.run(workload, requests)?;
        Ok((ops_per_s, (self.cpu_us_once_idle().await? - before_us) / requests as f64))
    }

    /// Returns the requests per second.
    fn run(&self, workload: Workload, requests: u64) -> Result<f64, BenchError> {
        let mut command = Command::new("redis-benchmark");
        command.args(["--csv", "-u", &format!("redis://{}", self.server.addresses[0])]);
        let numbers =
            [("-n", requests), ("-c", workload.clients), ("-P", workload.in_flight), ("-r", KEYS), ("-d", 100)];
        for (flag, number) in numbers {
            command.arg(flag).arg(number.to_string());
        }
        match workload.test {
            // The test of that name would also time the pushes that fill the list.
            "lrange_100" => command.args(["LRANGE", "mylist", "0", "99"]),
            test => command.args(["-t", test]),
        };
        let output = command.output().map_err(BenchError::io("run redis-benchmark"))?;
        let rate = parse_rate(&String::from_utf8_lossy(&output.stdout)).filter(|_| output.status.success());
        rate.ok_or_else(|| {
            let errors = String::from_utf8_lossy(&output.stderr);
            BenchError::Cluster(format!("{} failed on {}: {errors}", workload.name(), self.name))
        })
    }

    async fn cpu_us_once_idle(&self) -> Result<f64, BenchError> {
        let processes = self.server.process_ids();
        for _ in 0..IDLE_POLLS_MAX {
            let before_us = processor_us(&processes)?;
            sleep(IDLE_POLL).await;
            if processor_us(&processes)? - before_us <= IDLE_CPU_US {
                break;
            }
        }
        processor_us(&processes)
    }
}

fn parse_rate(csv: &str) -> Option<f64> {
    csv.lines().last()?.split(',').nth(1)?.trim_matches('"').parse().ok()
}

/// `rows` has one row for each of the `systems` for each workload.
fn table(rows: &[Row], systems: usize) -> String {
    let mut text = format!("{:18}", "ops/s, CPU µs");
    text.extend(rows[..systems].iter().map(|row| format!("{:>18}", row.system)));
    for cells in rows.chunks(systems) {
        text += &format!("\n{:18}", cells[0].workload);
        text.extend(cells.iter().map(|cell| format!("{:>11.0}{:>7.1}", cell.ops_per_s, cell.cpu_us)));
    }
    text += &format!("\n{:18}", "mean CPU ÷ KV's");
    for system in 0..systems {
        let logarithms = rows.chunks(systems).map(|cells| (cells[system].cpu_us / cells[0].cpu_us).ln());
        text += &format!("{:>18.2}", (logarithms.sum::<f64>() / (rows.len() / systems) as f64).exp());
    }
    text += &format!("\n{:18}", "peak MiB");
    text.extend(rows[rows.len() - systems..].iter().map(|row| format!("{:>18.0}", row.peak_mib.unwrap_or(f64::NAN))));
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_in_the_last_line() {
        assert_eq!(parse_rate("\"test\",\"rps\"\n\"SET\",\"1234.50\",\"0.3\"\n"), Some(1234.5));
        assert_eq!(parse_rate("\"test\",\"rps\"\n"), None);
    }

    #[test]
    fn the_table_has_the_geometric_mean() {
        let row = |system, cpu_us| Row { workload: "set 1x1".into(), system, ops_per_s: 1.0, cpu_us, peak_mib: None };
        let text = table(&[row("KV", 2.0), row("Redis", 1.0), row("KV", 8.0), row("Redis", 1.0)], 2);
        assert!(text.lines().nth(3).unwrap().ends_with("1.00              0.25"), "{text}");
    }
}
