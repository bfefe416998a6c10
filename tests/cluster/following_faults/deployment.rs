//! A Redis Cluster of two primaries, or one primary behind a Sentinel. Each has a spare server for failovers.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use ::redis::{Connection, FromRedisValue, InfoDict, RedisResult};
use kv_test_support::wait::{until, until_ok, until_true};
use kv_testing::free_addresses;

use crate::cluster::following::READER;
use crate::cluster::from_redis::{PASSWORD, Source, connect};
use crate::cluster::rdb::words;

/// The elements of each key, and whether it has a TTL.
pub type Contents = BTreeMap<String, (Vec<String>, bool)>;

pub struct Deployment {
    pub url: String,
    primaries: Vec<Server>,
    spare: Server,
    /// `None` in a cluster.
    sentinel: Option<Server>,
}

pub struct Migration {
    slot: u16,
    from: usize,
    to: usize,
}

struct Server {
    process: Option<Source>,
    connection: Option<RefCell<Connection>>,
    address: String,
    directory: PathBuf,
    arguments: String,
}

fn ask<T: FromRedisValue>(connection: &mut Connection, is_cluster: bool, line: &str) -> RedisResult<T> {
    if is_cluster {
        words("ASKING").exec(connection)?;
    }
    words(line).query(connection)
}

pub fn contents(connection: &mut Connection, is_cluster: bool) -> Contents {
    let mut contents = Contents::new();
    for key in words("KEYS *").query::<Vec<String>>(connection).unwrap() {
        let read = match &key[..1] {
            "s" => format!("GET {key}"),
            "l" => format!("LRANGE {key} 0 -1"),
            "h" => format!("HGETALL {key}"),
            _ => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        };
        let mut elements: Vec<String> = ask(connection, is_cluster, &read).unwrap();
        if key.starts_with('h') {
            elements = elements.chunks(2).map(|pair| pair.join("=")).collect();
            elements.sort();
        }
        let ttl: i64 = ask(connection, is_cluster, &format!("TTL {key}")).unwrap();
        contents.insert(key, (elements, ttl >= 0));
    }
    contents
}

impl Server {
    async fn start(parent: &Path, arguments: &str) -> Option<Server> {
        let address = free_addresses(1).unwrap().remove(0);
        let directory = parent.join(&address);
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("redis.conf"), "").unwrap();
        let mut server = Server {
            process: None,
            connection: None,
            address,
            directory,
            arguments: format!("redis.conf {arguments}"),
        };
        server.restart(true).await.map(|()| server)
    }

    async fn restart(&mut self, keeps_file: bool) -> Option<()> {
        self.process = None;
        if !keeps_file {
            _ = fs::remove_file(self.directory.join("dump.rdb"));
        }
        let arguments = Vec::from_iter(self.arguments.split_whitespace());
        self.process = Some(Source::start(&self.directory, self.address.clone(), &arguments).await?);
        self.connection = self.process.as_ref().map(|process| connect(&process.url(), 0).into());
        until_ok("the server has loaded its file", async || words("PING").exec(&mut *self.connection())).await;
        Some(())
    }

    fn connection(&self) -> RefMut<'_, Connection> {
        self.connection.as_ref().unwrap().borrow_mut()
    }

    fn query<T: FromRedisValue>(&self, line: &str) -> T {
        words(line).query(&mut *self.connection()).expect(line)
    }

    fn run(&self, line: &str) {
        self.query(line)
    }

    fn field(&self, command: &str, name: &str) -> String {
        self.query::<InfoDict>(command).get(name).unwrap_or_default()
    }

    fn id(&self) -> String {
        self.query("CLUSTER MYID")
    }

    fn host_and_port(&self) -> String {
        self.address.replace(':', " ")
    }

    /// The ID, epoch and slots of each node that has slots.
    fn assignment(&self) -> BTreeSet<String> {
        let nodes: String = self.query("CLUSTER NODES");
        let owners = nodes.lines().map(|line| Vec::from_iter(line.split(' '))).filter(|fields| fields.len() > 8);
        owners.map(|fields| format!("{} {} {:?}", fields[0], fields[6], &fields[8..])).collect()
    }
}

impl Deployment {
    pub async fn start(directory: &Path, is_cluster: bool) -> Option<Deployment> {
        // Without pings, a replica in sync has exactly the offset of its primary.
        let user = READER.replace("ACL SETUSER", "--user");
        let common = format!("--repl-diskless-sync-delay 0 --repl-ping-replica-period 3600 --repl-timeout 7200 {user}");
        if !is_cluster {
            let primary = Server::start(directory, &common).await?;
            let spare = Server::start(directory, &common).await?;
            let sentinel = Server::start(directory, "--sentinel").await?;
            sentinel.run(&format!("SENTINEL MONITOR main {} 2", primary.host_and_port()));
            sentinel.run("ACL SETUSER reader on >p +info +sentinel|sentinels");
            let url = format!("redis://reader:p@{}", sentinel.address);
            return Some(Deployment { url, primaries: vec![primary], spare, sentinel: Some(sentinel) });
        }
        let mut servers: Vec<Server> = vec![];
        for (index, bus) in free_addresses(3).unwrap().iter().enumerate() {
            let (_, bus) = bus.rsplit_once(':').unwrap();
            let cluster = format!("--cluster-enabled yes --cluster-port {bus} --cluster-replica-no-failover yes");
            let server = Server::start(directory, &format!("{common} {cluster}")).await?;
            server.run(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1));
            if let Some(slots) = ["0 8191", "8192 16383"].get(index) {
                server.run(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
            }
            for other in &servers {
                other.run(&format!("CLUSTER MEET {} {bus}", server.host_and_port()));
            }
            servers.push(server);
        }
        let url = format!("redis://reader:p@{}", servers[0].address);
        let deployment = Deployment { url, spare: servers.pop()?, primaries: servers, sentinel: None };
        deployment.settle().await;
        Some(deployment)
    }

    pub fn shards(&self) -> usize {
        self.primaries.len()
    }

    fn is_cluster(&self) -> bool {
        self.sentinel.is_none()
    }

    async fn settle(&self) {
        let state = |server: &Server| (server.assignment(), server.field("CLUSTER INFO", "cluster_current_epoch"));
        let agrees = |server: &Server| {
            server.field("CLUSTER INFO", "cluster_state") == "ok" && state(server) == state(&self.spare)
        };
        if self.is_cluster() {
            until_true("the nodes agree", async || self.primaries.iter().all(agrees)).await;
        }
    }

    pub fn command(&self, shard: usize, line: &str) {
        self.primaries[shard].run(line);
    }

    /// Uses `ASKING` only if no primary accepts the command without it.
    pub fn write(&self, line: &str) {
        let is_accepted = |is_asking| {
            self.primaries.iter().any(|server| ask::<()>(&mut server.connection(), is_asking, line).is_ok())
        };
        assert!(is_accepted(false) || is_accepted(true), "{line}");
    }

    pub fn contents(&self) -> Contents {
        self.primaries.iter().flat_map(|server| contents(&mut server.connection(), self.is_cluster())).collect()
    }

    pub async fn restart(&mut self, shard: usize, keeps_file: bool) {
        self.primaries[shard].restart(keeps_file).await;
        self.settle().await;
    }

    /// A replica can synchronize only while it has the password.
    pub async fn fail_over(&mut self, shard: usize, is_in_sync: bool) {
        self.spare.restart(false).await;
        let old = &self.primaries[shard];
        let new = &self.spare;
        if is_in_sync {
            new.run(&format!("CONFIG SET masterauth {PASSWORD}"));
        }
        if self.is_cluster() {
            new.run(&format!("CLUSTER REPLICATE {}", old.id()));
        } else {
            new.run(&format!("REPLICAOF {}", old.host_and_port()));
        }
        if is_in_sync {
            let is_up = async || (new.field("INFO", "master_link_status") == "up").then_some(());
            until("the replica is in sync", is_up).await;
            new.run("CONFIG SET masterauth wrong");
        }
        if let Some(sentinel) = &self.sentinel {
            new.run("REPLICAOF NO ONE");
            sentinel.run("SENTINEL REMOVE main");
            sentinel.run(&format!("SENTINEL MONITOR main {} 2", new.host_and_port()));
        } else {
            new.run("CLUSTER FAILOVER TAKEOVER");
        }
        std::mem::swap(&mut self.primaries[shard], &mut self.spare);
        self.settle().await;
    }

    /// Leaves the slot open.
    pub fn migrate_half(&self, tag: &str) -> Migration {
        let slot = self.spare.query(&format!("CLUSTER KEYSLOT {tag}"));
        let count = |server: &Server| server.query::<usize>(&format!("CLUSTER COUNTKEYSINSLOT {slot}"));
        let from = self.primaries.iter().position(|server| count(server) > 0).unwrap();
        let to = 1 - from;
        self.command(to, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", self.primaries[from].id()));
        self.command(from, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", self.primaries[to].id()));
        let migration = Migration { slot, from, to };
        self.move_keys(&migration, count(&self.primaries[from]).div_ceil(2));
        migration
    }

    pub async fn finish(&self, migration: Migration) {
        self.move_keys(&migration, 1_000_000);
        let Migration { slot, from, to } = migration;
        for shard in [to, from] {
            self.command(shard, &format!("CLUSTER SETSLOT {slot} NODE {}", self.primaries[to].id()));
        }
        self.settle().await;
    }

    fn move_keys(&self, &Migration { slot, from, to }: &Migration, count: usize) {
        for key in self.primaries[from].query::<Vec<String>>(&format!("CLUSTER GETKEYSINSLOT {slot} {count}")) {
            self.command(
                from,
                &format!("MIGRATE {} {key} 0 60000 AUTH {PASSWORD}", self.primaries[to].host_and_port()),
            );
        }
    }
}
