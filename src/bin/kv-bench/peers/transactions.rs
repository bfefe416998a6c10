//! `kv-bench peers --transactions`: a transactional bucket through its leader and through a follower, beside an
//! ordinary bucket and Redis. Each bucket has a cluster of its own.

use std::process::Command;
use std::rc::Rc;

use super::outcome::{ORDINARY, Outcome};
use super::servers::{self, Servers};
use super::{Peer, Peers, Workload};
use crate::BenchError;
use crate::driver::{Commands, Driver, Interface, Mix};
use crate::nodes::{Nodes, Sync};

const SYNC: Sync = Sync::Always;

const WORKLOADS: [Workload; 4] = [
    ("SET", Mix::uniform(0, Commands::Strings), 1),
    ("SET", Mix::uniform(0, Commands::Strings), 16),
    ("GET", Mix::uniform(100, Commands::Strings), 1),
    ("GET", Mix::uniform(100, Commands::Strings), 16),
];

pub async fn execute(options: &Peers) -> Result<(), BenchError> {
    let mut nodes = Nodes::start_transactional(SYNC, options.dir.as_deref())?;
    let redis = Servers::redis(SYNC, options.dir.as_deref()).await?.map_err(BenchError::Cluster)?;
    nodes.wait_until_ready().await?;
    let addresses = Vec::from_iter(nodes.addresses().iter().map(|node| nodes.address_for(Interface::Resp, node)));
    let leadership = Leadership::wait(&addresses[0]).await?;
    let (leader, follower) = (leadership.leader - 1, leadership.leader % addresses.len());
    let routes = [("leader", &addresses[leader]), ("follower", &addresses[follower])];

    if let [program, arguments @ ..] = &options.program[..] {
        for (name, address) in routes.into_iter().chain([("Redis", &redis.addresses()[0])]) {
            println!("{name}:");
            run(program, arguments, address)?;
        }
        return leadership.check_unchanged(&addresses[0]).await;
    }

    let nodes = Rc::new(nodes);
    let mut targets = Vec::from(routes.map(|(name, address)| {
        (name, Peer::Kv(nodes.clone()), Driver::to(Interface::Resp, std::slice::from_ref(address), options.data()))
    }));
    targets.push(options.start_kv(ORDINARY, SYNC).await?);
    let driver = Driver::to(Interface::RedisWait, redis.addresses(), options.data());
    targets.push(("Redis", Peer::Other(redis), driver));
    let mut outcome = Outcome::default();
    options.measure(SYNC, &targets, &WORKLOADS, &mut outcome).await?;
    outcome.print(options.json);
    leadership.check_unchanged(&addresses[0]).await
}

fn run(program: &str, arguments: &[String], address: &str) -> Result<(), BenchError> {
    let url = format!("redis://{address}/0");
    let arguments = arguments.iter().map(|argument| if argument == "URL" { &url } else { argument });
    let status = Command::new(program).args(arguments).status().map_err(BenchError::io(format!("run {program}")))?;
    if status.success() { Ok(()) } else { Err(BenchError::Cluster(format!("{program} failed: {status}"))) }
}

#[derive(PartialEq, Eq)]
struct Leadership {
    /// A node ID.
    leader: usize,
    term: usize,
}

impl Leadership {
    /// Waits until database 0 has a leader and three voters.
    async fn wait(address: &str) -> Result<Leadership, BenchError> {
        servers::poll(address, "INFO transactions\r\n", Leadership::parse).await
    }

    fn parse(info: &str) -> Option<Leadership> {
        let line = info.lines().find_map(|line| line.strip_prefix("db0:"))?;
        let field = |name: &str| line.split(',').find_map(|field| field.strip_prefix(name)?.parse::<usize>().ok());
        let (leader, term) = (field("leader=")?, field("term=")?);
        (leader != 0 && field("voters=")? == 3).then_some(Leadership { leader, term })
    }

    async fn check_unchanged(self, address: &str) -> Result<(), BenchError> {
        if Leadership::wait(address).await? != self {
            return Err(BenchError::Cluster("the results are invalid: an election took place during the run".into()));
        }
        Ok(())
    }
}
