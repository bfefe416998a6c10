//! One network namespace per node and one for all clients, connected by a bridge in a further namespace.
//!
//! Filter rules on the bridge drop packets. Connections then hang and the kernel retransmits with backoff, as between
//! real machines. This requires root and kernel support for bridges and bridge filtering. Nothing outside the
//! namespaces is changed. Their names include this process's ID, so that leftovers of a killed run can be removed.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use kv_test_support::process::enter;
use kv_testing::relay::{Party, Site};

use super::{Carrier, link};
use crate::chaos::hosts::Filter;
use crate::chaos::schedule::Fault;

/// The directory of named network namespaces.
const NAMED: &str = "/run/netns";
/// The prefix of every namespace name.
const PREFIX: &str = "kv-chaos";
/// Every node's port, on a network private to these namespaces.
const PORT: u16 = 8000;

/// On drop, the namespaces are removed with their contents.
pub struct Namespaces {
    sites: BTreeMap<u32, Site>,
    bridge: Namespace,
    _members: Vec<Namespace>,
}

struct Namespace(String);

impl Namespaces {
    /// Creates the namespaces and moves the calling thread into the clients' namespace.
    ///
    /// # Errors
    /// A one-line reason why namespaces are unavailable.
    pub fn of(nodes: u32) -> Result<Namespaces, String> {
        static NETWORKS: AtomicU32 = AtomicU32::new(0);
        remove_leftovers();
        let network = format!("{PREFIX}-{}-{}", std::process::id(), NETWORKS.fetch_add(1, Ordering::Relaxed));
        let bridge = Namespace::make(format!("{network}-bridge"))?;
        bridge.ip("link add bridge type bridge")?;
        bridge.ip("link set bridge up")?;
        let (mut members, mut sites) = (vec![], BTreeMap::new());
        for party in (1..=nodes).map(Party::Node).chain([Party::Client]) {
            let (ip, name) = (ip(party), format!("{network}-{}", host(party)));
            members.push(bridge.join(name.clone(), party)?);
            if let Party::Node(node) = party {
                let address = format!("{ip}:{PORT}");
                let namespace = Some(Path::new(NAMED).join(name));
                sites.insert(node, Site { listen: address.clone(), address, zone: None, namespace });
            }
        }
        let namespaces = Namespaces { sites, bridge, _members: members };
        namespaces.strike(vec![]).map_err(|error| error.to_string())?;
        let clients = Path::new(NAMED).join(format!("{network}-{}", host(Party::Client)));
        enter(&clients).map_err(|error| format!("{}: {error}", clients.display()))?;
        Ok(namespaces)
    }
}

impl Carrier for Namespaces {
    fn sites(&self) -> &BTreeMap<u32, Site> {
        &self.sites
    }

    /// Adding latency needs a kernel feature that is often missing.
    fn delays(&self) -> bool {
        false
    }

    fn strike(&self, faults: Vec<Fault>) -> io::Result<()> {
        let parties: Vec<Party> = self.sites.keys().copied().map(Party::Node).chain([Party::Client]).collect();
        let mut rules = "table bridge faults\ndelete table bridge faults\ntable bridge faults {\n\
                         chain forward {\ntype filter hook forward priority 0;\n"
            .to_string();
        for (from, to) in parties.iter().flat_map(|from| parties.iter().map(move |to| (*from, *to))) {
            if link(&faults, from, to).cut.is_some() {
                rules += &format!("ip saddr {} ip daddr {} drop\n", ip(from), ip(to));
            }
        }
        for fault in &faults {
            if let Fault::Filter(node, filter) = fault {
                rules += &filter_rules(*node, *filter);
            }
        }
        rules += "}\n}\n";
        // `nft -f` applies all rules atomically.
        let mut nft = Command::new("ip");
        run(nft.args(["netns", "exec", &self.bridge.0, "nft", "-f", "-"]), &rules).map_err(io::Error::other)
    }
}

impl Namespace {
    fn make(name: String) -> Result<Namespace, String> {
        run(Command::new("ip").args(["netns", "add", &name]), "")?;
        let made = Namespace(name);
        made.ip("link set lo up")?;
        Ok(made)
    }

    /// Creates a namespace with its own address and attaches it to this namespace's bridge.
    fn join(&self, name: String, party: Party) -> Result<Namespace, String> {
        let made = Namespace::make(name)?;
        let port = format!("port{}", host(party));
        self.ip(&format!("link add {port} type veth peer name eth0 netns {}", made.0))?;
        self.ip(&format!("link set {port} master bridge up"))?;
        made.ip(&format!("address add {}/24 dev eth0", ip(party)))?;
        // Packets then have their real size on the bridge.
        made.ip("link set dev eth0 up gso_max_segs 1")?;
        Ok(made)
    }

    fn ip(&self, arguments: &str) -> Result<(), String> {
        run(Command::new("ip").args(["-n", &self.0]).args(arguments.split(' ')), "")
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Err(trouble) = run(Command::new("ip").args(["netns", "delete", &self.0]), "") {
            println!("chaos: the network namespace {} stays: {trouble}", self.0);
        }
    }
}

fn filter_rules(node: u32, filter: Filter) -> String {
    let client = ip(Party::Client);
    let node = ip(Party::Node(node));
    let incoming = format!("ip saddr != {client} ip daddr {node}");
    let outgoing = format!("ip saddr {node} ip daddr != {client}");
    match filter {
        Filter::IncomingConnections => format!("{incoming} tcp dport {PORT} drop\n"),
        Filter::NewIncomingConnections => format!("{incoming} tcp flags & (syn | ack) == syn drop\n"),
        Filter::OutgoingConnections => format!("{outgoing} tcp dport {PORT} drop\n"),
        Filter::LargePackets => format!("{incoming} meta length > 1400 drop\n{outgoing} meta length > 1400 drop\n"),
        Filter::All => format!("{incoming} drop\n{outgoing} drop\n"),
    }
}

/// The last byte of a party's IP address.
fn host(party: Party) -> u32 {
    match party {
        Party::Node(node) => node,
        Party::Client => 100,
    }
}

fn ip(party: Party) -> String {
    format!("10.0.0.{}", host(party))
}

/// Kills the nodes and removes the namespaces that killed runs left behind.
fn remove_leftovers() {
    let names = std::fs::read_dir(NAMED).into_iter().flatten().flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        let process = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').nth(1));
        if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
            let nodes = Command::new("ip").args(["netns", "pids", &name]).output();
            let nodes = nodes.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
            // They may have exited already.
            let _ = Command::new("kill").arg("-KILL").args(nodes.split_whitespace()).output();
            drop(Namespace(name));
        }
    }
}

/// Runs a command to completion. On failure, returns its error output.
fn run(command: &mut Command, input: &str) -> Result<(), String> {
    let output =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().and_then(|mut child| {
            // A command that exits without reading its input explains why on stderr.
            let _ = child.stdin.take().expect("it is piped").write_all(input.as_bytes());
            child.wait_with_output()
        });
    let complaint = match output {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!("{command:?}: {complaint}"))
}
