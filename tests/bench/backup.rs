//! `kv-bench backup`: the time of `kv-cli`'s backup, restore, RDB export and RDB import.
//!
//! Three nodes with fsync hold the data of `kv-bench size`. Each restore and each import goes into a new cluster.

use std::path::{Path, PathBuf, absolute};
use std::process::Command;
use std::time::Instant;

use clap::Args;
use serde::Serialize;

use crate::driver::RespConnection;
use crate::nodes::Nodes;
use crate::report::{self, median};
use crate::setup::{CommonArgs, temporary_directory};
use crate::size::{Workload, wait_until_settled};
use crate::{BenchError, machine, require};

/// A name, the arguments of `kv-cli`, and whether the step fills a new cluster.
const STEPS: [(&str, &str, bool); 4] = [
    ("backup", "backup backup", false),
    ("restore", "restore backup", true),
    ("RDB export", "export --format rdb --output dump.rdb", false),
    ("RDB import", "import dump.rdb", true),
];

#[derive(Args)]
pub struct Backup {
    /// Number of keys
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Value size in bytes; half of each value is random
    #[arg(long, default_value_t = 400)]
    value_bytes: u32,
    /// Measurements per step; the median is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Make the bucket transactional
    #[arg(long)]
    transactions: bool,
    /// Directory with the kv-server and kv-cli to measure [default: that of kv-bench]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Default, Serialize)]
struct Outcome {
    steps: Vec<Step>,
    /// The mean disk usage of a node, once it is idle after loading.
    store_mib: f64,
    backup_mib: f64,
    rdb_mib: f64,
}

#[derive(Serialize)]
struct Step {
    step: &'static str,
    seconds: f64,
    cli_cpu_s: f64,
    /// Of all nodes, until `kv-cli` exits.
    nodes_cpu_s: f64,
}

impl Backup {
    pub async fn execute(self) -> Result<(), BenchError> {
        let programs = self.programs.map_or_else(|| Ok(std::env::current_exe()?.with_file_name("")), absolute);
        let programs = programs.map_err(BenchError::io("locate the programs"))?;
        let start = async |below: &Path| {
            let mut nodes = Nodes::start_program(programs.join("kv-server"), self.transactions, below)?;
            nodes.wait_until_ready().await.map(|()| nodes)
        };
        let mib = |path: &Path| machine::disk_usage(path).map(|bytes| bytes / f64::from(1 << 20));
        let stores = temporary_directory(self.common.dir())?;
        let source = start(stores.path()).await?;
        let workload = Workload { keys: self.keys, value_bytes: self.value_bytes as usize, needs_wait: false };
        workload.await_writable(&source.resp_addresses()).await?;
        workload.load(&source.resp_addresses(), 0..self.keys).await?;
        wait_until_settled(&source.process_ids()).await?;

        let store_mib = mib(stores.path())? / source.addresses().len() as f64;
        let mut outcome = Outcome { store_mib, ..Outcome::default() };
        let mut samples = STEPS.map(|_| vec![]);
        for _ in 0..self.rounds {
            let files = temporary_directory(self.common.dir())?;
            for ((_, arguments, fills), samples) in STEPS.into_iter().zip(&mut samples) {
                let nodes = if fills { &start(files.path()).await? } else { &source };
                samples.push(time_cli(&programs, arguments, files.path(), nodes)?);
                workload.read(&mut RespConnection::open(&nodes.resp_addresses()[0]).await?, self.keys - 1).await?;
            }
            outcome.backup_mib = mib(&files.path().join("backup"))?;
            outcome.rdb_mib = mib(&files.path().join("dump.rdb"))?;
        }
        for ((step, ..), samples) in STEPS.into_iter().zip(samples) {
            let [seconds, cli_cpu_s, nodes_cpu_s] = std::array::from_fn(|at| median(samples.iter().map(|one| one[at])));
            outcome.steps.push(Step { step, seconds, cli_cpu_s, nodes_cpu_s });
        }
        report::show(&outcome, self.common.json, table);
        Ok(())
    }
}

/// Runs `kv-cli` in `directory`, and returns the figures of a [`Step`].
fn time_cli(programs: &Path, arguments: &str, directory: &Path, nodes: &Nodes) -> Result<[f64; 3], BenchError> {
    let mut command = Command::new(programs.join("kv-cli"));
    command.args(arguments.split(' ')).args(["--servers", &nodes.addresses().join(",")]);
    command.current_dir(directory).env_remove("KV_TLS").env_remove("KV_USER").env_remove("KV_SECRET");
    let cli_us = || machine::total(&[std::process::id()], machine::processor_us_of_exited_children);
    let nodes_us = || machine::processor_us(&nodes.process_ids());
    let cli_before = cli_us()?;
    let nodes_before = nodes_us()?;
    let began = Instant::now();
    let output = command.output().map_err(BenchError::io(format!("run kv-cli in {}", programs.display())))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    require(output.status.success(), || format!("`kv-cli {arguments}` failed: {errors}"))?;
    Ok([began.elapsed().as_secs_f64(), (cli_us()? - cli_before) / 1e6, (nodes_us()? - nodes_before) / 1e6])
}

fn table(Outcome { steps, store_mib, backup_mib, rdb_mib }: &Outcome) -> String {
    let mut text = String::from("            seconds  kv-cli CPU s  nodes CPU s\n");
    for Step { step, seconds, cli_cpu_s, nodes_cpu_s } in steps {
        text += &format!("{step:<10} {seconds:>8.2} {cli_cpu_s:>13.2} {nodes_cpu_s:>12.2}\n");
    }
    text + &format!("one node's store: {store_mib:.1} MiB; backup: {backup_mib:.1} MiB; RDB file: {rdb_mib:.1} MiB\n")
}
