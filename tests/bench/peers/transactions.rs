//! `kv-bench peers --transactions`: a transactional bucket through its leader and through a follower, beside an
//! ordinary bucket and the other systems. Each bucket has a cluster of its own.

use std::process::Command;

use super::outcome::{ORDINARY, Outcome};
use super::servers::{self, Servers};
use super::{Peers, Workload};
use crate::driver::{Commands, Interface, Mix};
use crate::nodes::{Nodes, Sync};
use crate::{BenchError, report, require};

const SYNC: Sync = Sync::Always;

const WORKLOADS: [Workload; 4] = [
    ("SET", Mix::uniform(0, Commands::Strings), 1),
    ("SET", Mix::uniform(0, Commands::Strings), 16),
    ("GET", Mix::uniform(100, Commands::Strings), 1),
    ("GET", Mix::uniform(100, Commands::Strings), 16),
];

pub async fn execute(options: &Peers) -> Result<(), BenchError> {
    let mut nodes = Nodes::start_transactional(SYNC, options.common.dir())?;
    nodes.wait_until_ready().await?;
    let addresses = nodes.resp_addresses();
    let leadership = Leadership::wait(&addresses[0], 0).await?;
    let (leader, follower) = (leadership.leader - 1, leadership.leader % addresses.len());
    let routes = [("leader", &addresses[leader]), ("follower", &addresses[follower])];

    if let [program, arguments @ ..] = &options.program[..] {
        let redis = Servers::redis(SYNC, options.common.dir()).await?;
        for (name, address) in routes.into_iter().chain([("Redis", &redis.addresses[0])]) {
            println!("{name}:");
            run(program, arguments, address)?;
        }
        return leadership.check_unchanged(&addresses[0]).await;
    }

    let (_ordinary_nodes, ordinary) = options.start_kv(ORDINARY, SYNC).await?;
    let mut targets = vec![
        options.target("leader", Interface::Resp, &addresses[leader..=leader], nodes.process_ids()),
        options.target("follower", Interface::Resp, &addresses[follower..=follower], nodes.process_ids()),
        ordinary,
    ];
    let mut outcome = Outcome::default();
    let _others = options.start_others(SYNC, &mut targets, &mut outcome).await?;
    options.measure(SYNC, &targets, &WORKLOADS, &mut outcome).await?;
    report::show(&outcome, options.common.json, Outcome::text);
    leadership.check_unchanged(&addresses[0]).await
}

fn run(program: &str, arguments: &[String], address: &str) -> Result<(), BenchError> {
    let url = format!("redis://{address}/0");
    let arguments = arguments.iter().map(|argument| if argument == "URL" { &url } else { argument });
    let status = Command::new(program).args(arguments).status().map_err(BenchError::io(format!("run {program}")))?;
    require(status.success(), || format!("{program} failed: {status}"))
}

#[derive(PartialEq, Eq)]
pub struct Leadership {
    database: u32,
    /// A node ID.
    pub leader: usize,
    term: usize,
}

impl Leadership {
    /// Waits until the database has a leader and three voters.
    pub async fn wait(address: &str, database: u32) -> Result<Leadership, BenchError> {
        let info = servers::poll(address, "INFO transactions\r\n", &|info| Leadership::parse(info, database).is_some())
            .await?;
        Ok(Leadership::parse(&info, database).expect("polling ends when it parses"))
    }

    fn parse(info: &str, database: u32) -> Option<Leadership> {
        let line = info.lines().find_map(|line| line.strip_prefix(&format!("db{database}:")))?;
        let field = |name: &str| line.split(',').find_map(|field| field.strip_prefix(name)?.parse::<usize>().ok());
        let (leader, term) = (field("leader=")?, field("term=")?);
        (leader != 0 && field("voters=")? == 3).then_some(Leadership { database, leader, term })
    }

    pub async fn check_unchanged(self, address: &str) -> Result<(), BenchError> {
        let is_unchanged = Leadership::wait(address, self.database).await? == self;
        require(is_unchanged, || "the results are invalid: an election took place during the run".into())
    }
}
