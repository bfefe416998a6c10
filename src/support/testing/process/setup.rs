//! Generates the configuration of a temporary cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use tempfile::TempDir;

use super::ProcessCluster;
use crate::ports::free_address;
use crate::relay::{Relays, Site};

pub const CLUSTER_NAME: &str = "test";

pub struct Setup {
    /// The number of nodes. IDs start at 1.
    pub nodes: u32,
    pub partitions: u32,
    /// The nodes belong to these in turn. With zones, every node has a replica; otherwise three do.
    pub zones: &'static [&'static str],
    /// Extra keys for the `[coordination]` table, which already has `bootstrap = true`.
    pub coordination: String,
    /// The `[buckets]` tables.
    pub buckets: &'static str,
    /// With the default, every Redis database is an ordinary bucket unless `buckets` says otherwise, and database 0 is
    /// the bucket `default`. With `false`, the databases are those of any new cluster.
    pub has_ordinary_databases: bool,
    /// Event loops on each node. With the default of two, a key can belong to another thread than the connection.
    pub arbiters: u16,
    /// The nodes' certificate file, in the cluster's directory.
    pub tls: Option<&'static str>,
    /// `storage.sync`.
    pub sync: &'static str,
    /// TOML that follows `storage.sync` in each node's file, such as a `[timing]` table.
    pub own: String,
    /// Whether the nodes also listen for Redis and HTTP. Those connections never pass through a relay.
    pub all_protocols: bool,
    /// Whether the nodes are behind [`ProcessCluster::relays`].
    pub relayed: bool,
    /// Network placement by node. Other nodes get a free port.
    pub sites: BTreeMap<u32, Site>,
    /// Parent directories for the data of nodes that need their own disk.
    pub disks: BTreeMap<u32, PathBuf>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            nodes: 3,
            partitions: 64,
            zones: &[],
            coordination: String::new(),
            buckets: "",
            has_ordinary_databases: true,
            arbiters: 2,
            tls: None,
            sync: "always",
            own: String::new(),
            all_protocols: false,
            relayed: false,
            sites: BTreeMap::new(),
            disks: BTreeMap::new(),
        }
    }
}

impl ProcessCluster {
    /// Writes the configuration files without starting any node.
    pub fn prepare(mut setup: Setup, directory: TempDir) -> io::Result<ProcessCluster> {
        let mut cluster = ProcessCluster::open(directory.path());
        cluster._temporary = Some(directory);
        let replication = if setup.zones.is_empty() { setup.nodes.min(3) } else { setup.nodes };
        let databases = if setup.has_ordinary_databases { "transactional_databases = false\n" } else { "" };
        let mut shared = format!(
            "name = \"{CLUSTER_NAME}\"\n{databases}partitions = {}\nreplication = {replication}\n\
             [coordination]\nbootstrap = true\n{}",
            setup.partitions, setup.coordination
        );
        let mut zones = setup.zones.iter().copied().cycle();
        for id in 1..=setup.nodes {
            let zone = zones.next();
            if setup.relayed {
                setup.sites.insert(id, Site::relayed(zone.map(String::from))?);
            }
            let address = setup.sites.get(&id).map_or_else(free_address, |site| Ok(site.address.clone()))?;
            shared += &format!("[[nodes]]\nid = {id}\naddress = \"{address}\"\n");
            shared.extend(zone.map(|zone| format!("zone = \"{zone}\"\n")));
            cluster.addresses.insert(id, address);
        }
        fs::write(cluster.path("cluster.toml"), shared + setup.buckets)?;
        fs::create_dir(cluster.root())?;
        cluster.relays = setup.relayed.then(|| Relays::start(setup.sites.clone())).transpose()?;
        cluster.setup = setup;
        for id in cluster.ids() {
            cluster.write_config(id, &format!("cluster = \"cluster.toml\"\nid = {id}\n"))?;
        }
        Ok(cluster)
    }

    /// Prepares another node, which joins through node 1 and has no relay. Returns its ID.
    pub fn prepare_joiner(&mut self) -> io::Result<u32> {
        let id = self.addresses.len() as u32 + 1;
        let address = free_address()?;
        self.write_config(id, &format!("join = [\"{}\"]\nlisten = \"{address}\"\n", self.addresses[&1]))?;
        self.addresses.insert(id, address);
        Ok(id)
    }

    fn write_config(&mut self, id: u32, membership: &str) -> io::Result<()> {
        let Setup { arbiters, tls, sync, own, .. } = &self.setup;
        let data = toml::Value::from(self.data(id).display().to_string());
        let mut text = format!("{membership}data_dir = {data}\narbiters = {arbiters}\n");
        text.extend(tls.map(|file| format!("tls = \"{file}\"\n")));
        let mut host = "127.0.0.1";
        if let Some(Site { listen, namespace, .. }) = self.setup.sites.get(&id) {
            // `insecure` is safe here: the namespace is isolated.
            text += &format!("listen = \"{listen}\"\ninsecure = {}\n", namespace.is_some());
            host = listen.rsplit_once(':').map_or(host, |(host, _)| host);
        }
        text += &format!("[storage]\nsync = \"{sync}\"\n{own}");
        if self.setup.all_protocols {
            for (table, addresses) in [("resp", &mut self.redis_addresses), ("http", &mut self.http_addresses)] {
                let address = free_address()?.replace("127.0.0.1", host);
                text += &format!("\n[{table}]\nlisten = \"{address}\"\n");
                addresses.insert(id, address);
            }
        }
        fs::write(self.config(id), text)
    }

    /// The parent of the nodes' data directories.
    pub fn root(&self) -> PathBuf {
        self.path("data")
    }

    pub fn data(&self, id: u32) -> PathBuf {
        self.setup.disks.get(&id).unwrap_or(&self.root()).join(format!("node{id}"))
    }

    pub fn sites(&self) -> &BTreeMap<u32, Site> {
        &self.setup.sites
    }

    pub fn relays(&self) -> &Relays {
        self.relays.as_ref().expect("`Setup::relayed` is set")
    }
}
