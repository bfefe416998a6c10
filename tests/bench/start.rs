//! `kv-bench start`: how soon `kv-server redis` accepts a write, and what it uses while idle.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use clap::Args;
use kv_testing::free_addresses;
use kv_testing::process::server_command;

use crate::BenchError;
use crate::machine::{Process, memory_mib};
use crate::report::median;

const SETTLING_TIME: Duration = Duration::from_secs(3);
const IDLE_TIME: Duration = Duration::from_secs(5);

#[derive(Args)]
pub struct Start {
    /// Parent of the temporary data directories
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    dir: PathBuf,
    /// The figures are the medians of this many runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
}

impl Start {
    pub fn execute(self) -> Result<(), BenchError> {
        let runs: io::Result<Vec<_>> = (0..self.runs).map(|_| measure(&self.dir)).collect();
        let runs = runs.map_err(BenchError::io("cannot measure kv-server redis"))?;
        let names = ["first start, s", "start after a kill, s", "idle memory, MiB", "idle CPU, % of a core"];
        for (column, name) in names.into_iter().enumerate() {
            println!("{name:<24}{:>6.2}", median(runs.iter().map(|run| run[column])));
        }
        Ok(())
    }
}

fn measure(parent: &Path) -> io::Result<[f64; 4]> {
    let directory = tempfile::tempdir_in(parent)?;
    let (server, first_s) = Server::start(directory.path())?;
    thread::sleep(SETTLING_TIME);
    let before = server.thread_times()?;
    thread::sleep(IDLE_TIME);
    let earlier = |id: &PathBuf| before.iter().find(|(known, _)| known == id).map_or(0, |(_, ns)| *ns);
    let used_ns: u64 = server.thread_times()?.iter().map(|(id, ns)| ns - earlier(id)).sum();
    let memory = memory_mib(Some(server.process.0.id())).ok_or(io::ErrorKind::Unsupported)?;
    drop(server);
    let (_server, again_s) = Server::start(directory.path())?;
    Ok([first_s, again_s, memory.now, 100.0 * used_ns as f64 / IDLE_TIME.as_nanos() as f64])
}

pub struct Server {
    pub process: Process,
    pub address: String,
}

impl Server {
    /// Also returns the seconds until the first write was acknowledged.
    pub fn start(directory: &Path) -> io::Result<(Server, f64)> {
        let address = free_addresses(1)?.remove(0);
        let (host, port) = address.split_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = server_command(&env::current_exe()?.with_file_name("kv-server"));
        command.args(["redis", "--bind", host, "--port", port, "--logfile", "log", "--dir"]).arg(directory);
        let began = Instant::now();
        let mut server = Server { process: Process(command.spawn()?), address };
        while server.process.0.try_wait()?.is_none() {
            if write(&server.address).is_ok_and(|reply| reply.starts_with("+OK")) {
                return Ok((server, began.elapsed().as_secs_f64()));
            }
            thread::sleep(Duration::from_millis(2));
        }
        Err(io::Error::other("it has exited"))
    }

    /// In nanoseconds. The clock ticks of the whole process are too coarse for an idle one.
    fn thread_times(&self) -> io::Result<Vec<(PathBuf, u64)>> {
        let time = |path: PathBuf| {
            let ns = fs::read_to_string(path.join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
            Some((path, ns))
        };
        Ok(fs::read_dir(format!("/proc/{}/task", self.process.0.id()))?
            .filter_map(|task| time(task.ok()?.path()))
            .collect())
    }
}

fn write(address: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(b"SET key value\r\n")?;
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply)?;
    Ok(reply)
}
