//! `kv-server demo`: runs a local cluster, with each node in a child process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use kv_config::Config;
use kv_termination::signals;
use kv_testing::free_addresses;
use kv_testing::process::{ProcessCluster, server_command};
use kv_testing::relay::{Relays, Site};
use kv_testing::wan::{Conditions, Wan};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::health;

/// The default native, HTTP and Redis ports of node 1. The other nodes use the following ports.
const PORTS: [u16; 3] = [8000, 8098, 6380];
const ZONED_BUCKETS: &str = "buckets.default = { collections = \"merge\", locality = \"zone\" }\n\
    buckets.db1 = { transactions = true, collections = \"atomic\", locality = \"cluster\" }\n";
const NODES: usize = 3;
const NODES_PER_ZONE: usize = 2;
/// The nodes' default timeouts allow no more.
const DELAY_MAX: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of log lines shown for a node that fails to start.
const LOG_TAIL_LINES: usize = 5;

/// The native, HTTP and Redis addresses of each node.
type Addresses = Vec<Vec<String>>;

#[derive(Args, Debug)]
pub struct Demo {
    /// Directory for configuration, data and logs; reuse it to resume [default: a temporary directory]
    folder: Option<PathBuf>,
    /// Use consecutive ports from PORT: each node's native port, then HTTP, then Redis [default: from 8000, 8098 and
    /// 6380, or free ports if any of those is in use]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65527))]
    base_port: Option<u16>,
    /// Run two nodes in each of this many zones, with local quorums and data types that merge in database 0
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=5))]
    zones: Option<u8>,
    /// Round trip between zones, such as 80ms; at most 400ms [default: none]
    #[arg(long, value_name = "DURATION", requires = "zones", value_parser = parse_delay)]
    delay: Option<Duration>,
}

impl Demo {
    /// Runs the nodes until this process is signalled to stop.
    pub fn run(self) -> io::Result<()> {
        match &self.folder {
            Some(folder) => run_in(folder, &self, "is kept; run the same command to resume"),
            None => run_in(TempDir::with_prefix("kv-demo-")?.path(), &self, "is deleted on exit"),
        }
    }
}

fn parse_delay(text: &str) -> Result<Duration, &'static str> {
    kv_config::parse_duration(text).filter(|delay| *delay <= DELAY_MAX).ok_or("expected a duration from 0ms to 400ms")
}

fn run_in(folder: &Path, demo: &Demo, retention: &str) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let count = demo.zones.map_or(NODES, |zones| NODES_PER_ZONE * usize::from(zones)) as u16;
    if demo.base_port.is_some_and(|base| base.checked_add(3 * count - 1).is_none()) {
        return Err(io::Error::other(format!("the demo needs {} ports; choose a lower --base-port", 3 * count)));
    }
    let requested = demo.base_port.map(|base| loopback_addresses([base, base + count, base + 2 * count], count));
    let error = |reason| Err(io::Error::other(format!("{} {reason}", folder.display())));
    let addresses = match read_addresses(folder) {
        Some(existing) if existing.len() != usize::from(count) => {
            return error("contains a demo with other zones; repeat its --zones or use another directory");
        }
        Some(existing) if requested.as_ref().is_some_and(|requested| *requested != existing) => {
            return error("contains a demo that uses other ports; omit --base-port or use another directory");
        }
        Some(existing) => existing,
        None if fs::read_dir(folder)?.next().is_some() => {
            return error("is not empty and does not contain a demo; use a new or empty directory");
        }
        None => write_files(folder, choose_addresses(requested, count)?, demo.zones)?,
    };
    let round_trip = demo.delay.unwrap_or_default();
    let sites = demo.zones.map(|_| read_sites(folder));
    let relays = sites.clone().map(|sites| Relays::start((1..).zip(sites).collect())).transpose()?;
    let _wan = relays.map(|relays| Wan::new(relays, Conditions { round_trip, ..Conditions::default() }));
    let mut nodes = ProcessCluster::open(folder);
    for id in 1..=u32::from(count) {
        let mut command = node_command()?;
        // A separate process group keeps the terminal's Ctrl-C from reaching the children.
        command.process_group(0);
        nodes.spawn_with_output(id, command, File::create(nodes.log_path(id))?.into())?;
    }
    let is_ready = |node: &Vec<String>| matches!(health::ask(&node[1], health::CLUSTER), Ok((true, _)));
    let mut announced = false;
    supervise(nodes, &mut |nodes| {
        report_exits(nodes, announced)?;
        if !announced && addresses.iter().all(is_ready) {
            let zones = sites.as_ref().map(|sites| describe_zones(sites, &addresses, round_trip));
            print!("{}", welcome(folder, &addresses, zones, retention));
            io::stdout().flush()?;
            announced = true;
        }
        Ok(true)
    })
}

/// A command that runs this program as a node.
pub fn node_command() -> io::Result<Command> {
    let mut command = server_command(&std::env::current_exe()?);
    // The nodes of a parent that was killed would keep their ports.
    // SAFETY: the closure only makes a system call.
    unsafe {
        command.pre_exec(|| Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?));
    }
    Ok(command)
}

/// Calls `poll` regularly, while it returns true and this process is not signalled. Then stops the nodes gracefully.
pub fn supervise(
    mut nodes: ProcessCluster,
    poll: &mut dyn FnMut(&mut ProcessCluster) -> io::Result<bool>,
) -> io::Result<()> {
    let polling = async {
        while poll(&mut nodes)? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let result = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::select! {
            biased;
            result = signals::told_to_stop() => result,
            result = polling => result,
        }
    });
    nodes.stop_all(Signal::TERM);
    result
}

/// An exit is an error only during startup; afterwards the other nodes keep serving.
fn report_exits(nodes: &mut ProcessCluster, is_ready: bool) -> io::Result<()> {
    while let Some((id, status)) = nodes.take_exited() {
        if !is_ready {
            return Err(io::Error::other(format!(
                "node {id} failed to start:\n{}",
                nodes.log_tail(id, LOG_TAIL_LINES)
            )));
        }
        let how =
            status.signal().map_or(format!("exited with {status}"), |signal| format!("was killed (signal {signal})"));
        let file = nodes.config(id);
        println!("node {id} {how}; the other nodes keep running. To restart it: kv-server --config {}", file.display());
    }
    Ok(())
}

fn read_configs(folder: &Path) -> impl Iterator<Item = Config> {
    (1..).map_while(|id| Config::load(&folder.join(format!("node{id}.toml")), &Default::default()).ok())
}

/// Reads the addresses of an existing demo in `folder`.
fn read_addresses(folder: &Path) -> Option<Addresses> {
    let count = read_configs(folder).next()?.cluster.nodes.len();
    let addresses = |Config { node, .. }| Some(vec![node.advertise, node.http.listen?, node.resp.listen?]);
    read_configs(folder).take(count).map(addresses).collect::<Option<Addresses>>().filter(|all| all.len() == count)
}

fn read_sites(folder: &Path) -> Vec<Site> {
    let site = |Config { node, cluster, .. }| {
        let zone = Some(cluster.node(node.id)?.zone.clone());
        Some(Site { zone, address: node.advertise, listen: node.listen, namespace: None })
    };
    read_configs(folder).map_while(site).collect()
}

/// Gives node 1 `first_ports`, and each further node the following ports.
fn loopback_addresses(first_ports: [u16; 3], nodes: u16) -> Addresses {
    (0..nodes).map(|node| first_ports.map(|port| format!("127.0.0.1:{}", port + node)).into()).collect()
}

/// Requested addresses must be free. Without a request, random ports replace the defaults if any of those is in use.
fn choose_addresses(requested: Option<Addresses>, nodes: u16) -> io::Result<Addresses> {
    let is_requested = requested.is_some();
    let addresses = requested.unwrap_or_else(|| loopback_addresses(PORTS, nodes));
    let unusable = addresses.iter().flatten().find_map(|address| Some((address, TcpListener::bind(address).err()?)));
    match unusable {
        None => Ok(addresses),
        Some((address, error)) if is_requested => {
            Err(io::Error::other(format!("cannot listen on {address}: {error}; choose another --base-port")))
        }
        Some(_) => Ok(free_addresses(usize::from(nodes) * PORTS.len())?.chunks(PORTS.len()).map(Into::into).collect()),
    }
}

/// Writes the shared cluster file and one file per node.
fn write_files(folder: &Path, addresses: Addresses, zones: Option<u8>) -> io::Result<Addresses> {
    // The first three nodes are the voters, so the zones take turns.
    let zone =
        |id: u8| zones.map(|zones| format!(", zone = \"{}\"", char::from(b'a' + (id - 1) % zones))).unwrap_or_default();
    let entry =
        |(node, id): (&Vec<String>, _)| format!("    {{ id = {id}, address = \"{}\"{} }},\n", node[0], zone(id));
    let nodes: String = addresses.iter().zip(1..).map(entry).collect();
    let rest = zones.map_or(String::new(), |_| format!("replication = {}\n{ZONED_BUCKETS}", addresses.len()));
    fs::write(
        folder.join("cluster.toml"),
        format!("name = \"demo\"\nnodes = [\n{nodes}]\ncoordination = {{ bootstrap = true }}\n{rest}"),
    )?;
    // With zones, a relay has each node's public port.
    let mut private = free_addresses(zones.map_or(0, |_| (PORTS.len() + 1) * addresses.len()))?;
    private.retain(|address| !addresses.iter().flatten().any(|public| public == address));
    for (node, id) in addresses.iter().zip(1..) {
        let [public, http, resp] = &node[..] else { unreachable!("three ports each") };
        let (listen, advertise) =
            private.pop().map_or((public.clone(), String::new()), |own| (own, format!("advertise = \"{public}\"\n")));
        let text = format!(
            "cluster = \"cluster.toml\"\nid = {id}\nlisten = \"{listen}\"\ndata_dir = \"node{id}\"\narbiters = 1\n\
             {advertise}http = {{ listen = \"{http}\" }}\nresp = {{ listen = \"{resp}\" }}\n"
        );
        fs::write(folder.join(format!("node{id}.toml")), text)?;
    }
    Ok(addresses)
}

fn describe_zones(sites: &[Site], addresses: &Addresses, round_trip: Duration) -> String {
    let mut text =
        format!("\nThe zones are {} ms apart. Each reads and writes database 0 locally:\n", round_trip.as_millis());
    for (zone, node) in sites.iter().flat_map(|site| &site.zone).zip(addresses).take(sites.len() / NODES_PER_ZONE) {
        text += &format!("  redis-cli -u redis://{} incr visits   # zone {zone}\n", node[2]);
    }
    text
}

fn welcome(folder: &Path, addresses: &Addresses, zones: Option<String>, retention: &str) -> String {
    let own: Vec<&str> = addresses.iter().map(|node| node[0].as_str()).collect();
    let is_usual = own[0].ends_with(&format!(":{}", PORTS[0]));
    let servers = if is_usual { String::new() } else { format!("  export KV_SERVERS={}\n", own.join(",")) };
    let (http, redis) = (&addresses[0][1], addresses[0][2].rsplit(':').next().unwrap_or_default());
    let (count, zones) = zones.map_or(("Three".into(), String::new()), |zones| (own.len().to_string(), zones));
    format!(
        "{count} nodes are ready at {}. In another terminal:\n\n{servers}  kv-cli set foo bar\n  kv-cli get foo\n  \
         curl {http}/buckets/default/keys/foo\n  redis-cli -p {redis} incr visits\n\nWeb console: http://{http}/ui\n\
         {zones}\nCtrl-C stops them. Their data and logs are in {}, which {retention}.\n",
        own.join(", "),
        folder.display(),
    )
}
