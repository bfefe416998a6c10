//! `kv-server demo`: runs a local three-node cluster, with each node in a child process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use kv_common::signals;
use kv_testing::free_addresses;
use rustix::process::{Pid, Signal, kill_process};

use crate::health;

/// The default native, HTTP and Redis ports of node 1. Nodes 2 and 3 use the following ports.
const PORTS: [u16; 3] = [8000, 8098, 6380];
const BUCKETS: &str = "buckets.db1 = { transactions = true }\n";
const NODES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of log lines shown for a node that fails to start.
const LOG_TAIL_LINES: usize = 5;

/// The native, HTTP and Redis addresses of each node.
type Addresses = Vec<Vec<String>>;

#[derive(Args, Debug)]
pub struct Demo {
    /// Directory for configuration, data and logs; reuse it to resume [default: a temporary directory]
    folder: Option<PathBuf>,
    /// Use nine ports from PORT: three native, three HTTP, then three Redis [default: 8000-8002, 8098-8100 and
    /// 6380-6382, or free ports if any of those is in use]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65527))]
    base_port: Option<u16>,
}

impl Demo {
    /// Runs the nodes until this process is signalled to stop.
    pub fn run(self) -> ExitCode {
        let result = match &self.folder {
            Some(folder) => run_in(folder, self.base_port, "is kept; run the same command to resume"),
            None => tempfile::Builder::new()
                .prefix("kv-demo-")
                .tempdir()
                .and_then(|folder| run_in(folder.path(), self.base_port, "is deleted on exit")),
        };
        result.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
    }
}

fn run_in(folder: &Path, base_port: Option<u16>, retention: &str) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let requested = base_port.map(|base| loopback_addresses([base, base + 3, base + 6]));
    let error = |reason| Err(io::Error::other(format!("{} {reason}", folder.display())));
    let addresses = match read_addresses(folder) {
        Some(existing) if requested.as_ref().is_some_and(|requested| *requested != existing) => {
            return error("contains a demo that uses other ports; omit --base-port or use another directory");
        }
        Some(existing) => existing,
        None if fs::read_dir(folder)?.next().is_some() => {
            return error("is not empty and does not contain a demo; use a new or empty directory");
        }
        None => write_files(folder, choose_addresses(requested)?)?,
    };
    let mut nodes = Nodes { folder: folder.into(), running: Vec::new() };
    for id in 1..=NODES {
        nodes.start(id)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut stop = std::pin::pin!(signals::told_to_stop());
        let mut announced = false;
        loop {
            tokio::select! {
                biased;
                stopped = &mut stop => return stopped,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            nodes.check_exits(announced)?;
            if !announced
                && addresses
                    .iter()
                    .all(|node| health::ask(&node[1], health::CLUSTER).is_ok_and(|(is_ready, _)| is_ready))
            {
                print!("{}", welcome(folder, &addresses, retention));
                io::stdout().flush()?;
                announced = true;
            }
        }
    })
}

/// The child processes. Dropping this shuts them down gracefully.
struct Nodes {
    folder: PathBuf,
    running: Vec<(usize, Child)>,
}

impl Nodes {
    fn start(&mut self, id: usize) -> io::Result<()> {
        let log = File::create(self.log(id))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--config").arg(self.folder.join(format!("node{id}.toml")));
        // These would give all three nodes the same settings.
        for (variable, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"KV_")) {
            command.env_remove(variable);
        }
        // A separate process group keeps the terminal's Ctrl-C from reaching the children.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        self.running.push((id, command.spawn()?));
        Ok(())
    }

    fn log(&self, id: usize) -> PathBuf {
        self.folder.join(format!("node{id}.log"))
    }

    /// Reports nodes that have exited. That is an error only during startup; afterwards the other nodes keep serving.
    fn check_exits(&mut self, is_ready: bool) -> io::Result<()> {
        let mut ended: Vec<(usize, ExitStatus)> = vec![];
        for (id, child) in &mut self.running {
            ended.extend(child.try_wait()?.map(|status| (*id, status)));
        }
        self.running.retain(|(id, _)| ended.iter().all(|(gone, _)| gone != id));
        for (id, status) in ended {
            if !is_ready {
                let log = fs::read_to_string(self.log(id)).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let last = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
                return Err(io::Error::other(format!("node {id} failed to start:\n{last}")));
            }
            let how = status
                .signal()
                .map_or(format!("exited with {status}"), |signal| format!("was killed (signal {signal})"));
            let file = self.folder.join(format!("node{id}.toml"));
            println!(
                "node {id} {how}; the other nodes keep running. To restart it: kv-server --config {}",
                file.display()
            );
        }
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for (_, child) in &self.running {
            // The child may have just exited.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        for (_, child) in &mut self.running {
            let _ = child.wait();
        }
    }
}

/// Reads the addresses of an existing demo in `folder`.
fn read_addresses(folder: &Path) -> Option<Addresses> {
    let node = |id: usize| {
        let config = kv_config::Config::load(&folder.join(format!("node{id}.toml")), &Default::default()).ok()?;
        Some(vec![config.node.listen, config.node.http.listen?, config.node.resp.listen?])
    };
    (1..=NODES).map(node).collect()
}

/// Gives node 1 `first_ports`, and each further node the following ports.
fn loopback_addresses(first_ports: [u16; 3]) -> Addresses {
    (0..NODES as u16).map(|node| first_ports.map(|port| format!("127.0.0.1:{}", port + node)).into()).collect()
}

/// Requested addresses must be free. Without a request, random ports replace the defaults if any of those is in use.
fn choose_addresses(requested: Option<Addresses>) -> io::Result<Addresses> {
    let is_requested = requested.is_some();
    let addresses = requested.unwrap_or_else(|| loopback_addresses(PORTS));
    let unusable = addresses.iter().flatten().find_map(|address| Some((address, TcpListener::bind(address).err()?)));
    match unusable {
        None => Ok(addresses),
        Some((address, error)) if is_requested => {
            Err(io::Error::other(format!("cannot listen on {address}: {error}; choose another --base-port")))
        }
        Some(_) => Ok(free_addresses(NODES * PORTS.len())?.chunks(PORTS.len()).map(Into::into).collect()),
    }
}

/// Writes the shared cluster file and one file per node.
fn write_files(folder: &Path, addresses: Addresses) -> io::Result<Addresses> {
    let nodes =
        addresses.iter().zip(1..).map(|(node, id)| format!("    {{ id = {id}, address = \"{}\" }},\n", node[0]));
    let nodes: String = nodes.collect();
    fs::write(
        folder.join("cluster.toml"),
        format!("name = \"demo\"\nnodes = [\n{nodes}]\ncoordination = {{ bootstrap = true }}\n{BUCKETS}"),
    )?;
    for (node, id) in addresses.iter().zip(1..) {
        let [listen, http, resp] = &node[..] else { unreachable!("three ports each") };
        let text = format!(
            "cluster = \"cluster.toml\"\nid = {id}\nlisten = \"{listen}\"\ndata_dir = \"node{id}\"\narbiters = 1\n\
             http = {{ listen = \"{http}\" }}\nresp = {{ listen = \"{resp}\" }}\n"
        );
        fs::write(folder.join(format!("node{id}.toml")), text)?;
    }
    Ok(addresses)
}

fn welcome(folder: &Path, addresses: &Addresses, retention: &str) -> String {
    let own: Vec<&str> = addresses.iter().map(|node| node[0].as_str()).collect();
    let is_usual = own[0].ends_with(&format!(":{}", PORTS[0]));
    let servers = if is_usual { String::new() } else { format!("  export KV_SERVERS={}\n", own.join(",")) };
    let (http, redis) = (&addresses[0][1], addresses[0][2].rsplit(':').next().unwrap_or_default());
    // A resumed demo may not have this bucket.
    let transactional = match health::ask(http, "/buckets/db1/props") {
        Ok((true, properties)) if properties.contains("\"transactions\":true") => {
            format!("Transactional Redis database, for job queues: redis://{}/1\n", addresses[0][2])
        }
        _ => String::new(),
    };
    format!(
        "Three nodes are ready at {}. In another terminal:\n\n{servers}  kv-cli set foo bar\n  kv-cli get foo\n  \
         curl {http}/buckets/default/keys/foo\n  redis-cli -p {redis} get foo\n\nWeb console: http://{http}/ui\n\
         {transactional}\nCtrl-C stops them. Their data and logs are in {}, which {retention}.\n",
        own.join(", "),
        folder.display(),
    )
}
