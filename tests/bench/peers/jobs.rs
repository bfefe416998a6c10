//! `kv-bench peers --jobs`: the CPU time and the written bytes of what applications do besides `SET` and `GET`.
//!
//! KV has a transactional bucket, and is the only system that waits for a replica.

mod definitions;

use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::Serialize;
use tokio::time::sleep;

use self::definitions::{GROUPS, request};
use super::{Leadership, Peers, Servers};
use crate::driver::run_scripts;
use crate::machine::{processor_us, total, written_bytes};
use crate::nodes::{Nodes, Sync};
use crate::{BenchError, report, require};

const CLIENTS: usize = 16;
/// KV begins a checkpoint at most this long after the last write.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(3600);
/// Servers that write less than this in one poll have ended their background work.
const IDLE_BYTES: f64 = 1e6;
const POLL: Duration = Duration::from_millis(500);
const POLLS_MAX: usize = 60;

struct System {
    name: &'static str,
    address: String,
    processes: Vec<u32>,
}

/// For one request and all three servers.
#[derive(Serialize)]
struct Row {
    job: &'static str,
    system: &'static str,
    cpu_us: f64,
    written_kb: f64,
}

pub async fn execute(options: &Peers, filter: &str) -> Result<(), BenchError> {
    let is_selected = |(name, _): &&(&str, &str)| name.contains(filter);
    let all = || GROUPS.iter().flat_map(|group| group.jobs);
    require(all().any(|job| is_selected(&job)), || {
        format!("no job matches {filter:?}; the jobs are {}", Vec::from_iter(all().map(|(name, _)| *name)).join(", "))
    })?;
    let directory = options.common.dir();
    let mut nodes = Nodes::start_transactional(Sync::Always, directory)?;
    nodes.wait_until_ready().await?;
    let leadership = Leadership::wait(&nodes.resp_addresses()[0], 0).await?;
    let address = nodes.resp_addresses()[leadership.leader - 1].clone();
    let mut systems = vec![System { name: "KV", address, processes: nodes.process_ids() }];
    let mut running = vec![];
    for (name, started) in [
        ("Kvrocks", Servers::kvrocks(Sync::Always, directory).await),
        ("Redis", Servers::redis(Sync::Always, directory).await),
    ] {
        if let Err(BenchError::Unavailable(reason)) = &started {
            eprintln!("skipping {name}: {reason}");
            continue;
        }
        let servers = running.push_mut(started?);
        systems.push(System { name, address: servers.addresses[0].clone(), processes: servers.process_ids() });
    }
    let mut rows = vec![];
    for group in GROUPS.iter().filter(|group| group.jobs.iter().any(|job| is_selected(&job))) {
        let systems = match systems.split_last() {
            Some((System { name: "Redis", .. }, others)) if group.needs_module() => others,
            _ => &systems,
        };
        let data = group.data(&mut SmallRng::seed_from_u64(u64::MAX));
        for system in systems.iter().filter(|_| !data.is_empty()) {
            run_scripts(std::slice::from_ref(&system.address), 1, &|_| Box::new(data.chunks(20).map(Vec::from)))
                .await?;
        }
        sleep(CHECKPOINT_DELAY).await;
        for (job, commands) in group.jobs.iter().filter(is_selected) {
            rows.extend(measure(job, commands, systems, options).await?);
        }
    }
    report::show(&rows[..], options.common.json, text);
    leadership.check_unchanged(&systems[0].address).await
}

async fn measure(
    job: &'static str,
    commands: &str,
    systems: &[System],
    options: &Peers,
) -> Result<Vec<Row>, BenchError> {
    let mut rounds = vec![];
    let mut before = settled_usage(systems).await?;
    for round in 0..options.rounds as usize {
        let turn = Duration::from_millis(options.turn_ms.into());
        let checkpoint = sleep(turn + CHECKPOINT_DELAY);
        let mut counts = vec![];
        for system in systems {
            let end = Instant::now() + turn;
            let count = run_scripts(std::slice::from_ref(&system.address), CLIENTS, &|client| {
                let mut rng = SmallRng::seed_from_u64((round * CLIENTS + client) as u64);
                Box::new(std::iter::from_fn(move || (Instant::now() < end).then(|| request(commands, &mut rng))))
            })
            .await?;
            counts.push(count as f64);
        }
        checkpoint.await;
        let after = settled_usage(systems).await?;
        let cost = |system: usize| [0, 1].map(|kind| (after[system][kind] - before[system][kind]) / counts[system]);
        rounds.push(Vec::from_iter((0..systems.len()).map(cost)));
        before = after;
    }
    let rows = systems.iter().enumerate().map(|(index, system)| {
        let median = |kind: usize| report::median(rounds.iter().map(|round| round[index][kind]));
        Row { job, system: system.name, cpu_us: median(0), written_kb: median(1) / 1000.0 }
    });
    Ok(rows.collect())
}

/// Each system's CPU time in microseconds and its written bytes, once its background work has ended.
async fn settled_usage(systems: &[System]) -> Result<Vec<[f64; 2]>, BenchError> {
    let all = Vec::from_iter(systems.iter().flat_map(|system| system.processes.clone()));
    for _ in 0..POLLS_MAX {
        let before = total(&all, written_bytes)?;
        sleep(POLL).await;
        if total(&all, written_bytes)? - before < IDLE_BYTES {
            break;
        }
    }
    let usage = |System { processes, .. }: &System| Ok([processor_us(processes)?, total(processes, written_bytes)?]);
    systems.iter().map(usage).collect()
}

fn text(rows: &[Row]) -> String {
    let jobs = || rows.chunk_by(|one, other| one.job == other.job);
    let mut text = format!("{:18}", "CPU µs, written kB");
    text.extend(jobs().take(1).flatten().map(|row| format!("{:>18}", row.system)));
    for job in jobs() {
        text += &format!("\n{:18}", job[0].job);
        text.extend(job.iter().map(|row| format!("{:10.0}{:8.1}", row.cpu_us, row.written_kb)));
    }
    text + "\n"
}
