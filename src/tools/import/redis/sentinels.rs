//! Asks Sentinels for their primary. The one in the URL names the others, so it may fail afterwards.

use std::collections::HashMap;

use kv_cli_runtime::CliError;
use redis::cmd;

use super::error::Error;
use super::info::{Info, item};
use super::reader::Reader;
use super::server::Endpoint;

pub struct Sentinels {
    endpoint: Endpoint,
    /// The first one has answered last.
    addresses: Vec<String>,
    pub primary: MonitoredPrimary,
}

pub struct MonitoredPrimary {
    name: String,
    pub address: String,
    replicas: Option<u64>,
}

impl Sentinels {
    pub fn new(endpoint: Endpoint, first: &mut Reader, name: Option<&str>) -> Result<Sentinels, CliError> {
        let primary = MonitoredPrimary::of(first, name)?;
        let mut sentinels = Sentinels { endpoint, addresses: vec![], primary };
        sentinels.learn_addresses(first);
        Ok(sentinels)
    }

    /// Updates `primary`. Fails if no Sentinel reports it.
    pub fn refresh(&mut self) -> Result<(), CliError> {
        let addresses = self.addresses.clone();
        let first = self.ask(&addresses[0]);
        first.or_else(|error| addresses[1..].iter().find_map(|other| self.ask(other).ok()).ok_or(error))
    }

    fn ask(&mut self, address: &str) -> Result<(), CliError> {
        let mut sentinel = Reader::open(&self.endpoint.for_probes(), address)?;
        self.primary = MonitoredPrimary::of(&sentinel, Some(&self.primary.name))?;
        self.learn_addresses(&mut sentinel);
        Ok(())
    }

    fn learn_addresses(&mut self, Reader { server, .. }: &mut Reader) {
        self.addresses.retain(|address| *address != server.address);
        self.addresses.insert(0, server.address.clone());
        let request = cmd("SENTINEL").arg("SENTINELS").arg(&self.primary.name).take();
        let others: Vec<HashMap<String, String>> = server.query(request).unwrap_or_default();
        for address in others.iter().filter_map(|other| Some(format!("{}:{}", other.get("ip")?, other.get("port")?))) {
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
    }
}

impl MonitoredPrimary {
    fn of(sentinel: &Reader, name: Option<&str>) -> Result<MonitoredPrimary, CliError> {
        let parse = |(_, list)| {
            let replicas = item(list, "slaves").and_then(|count| count.parse().ok());
            Some(MonitoredPrimary {
                name: item(list, "name")?.into(),
                address: item(list, "address")?.into(),
                replicas,
            })
        };
        let mut all = Vec::from_iter(sentinel.latest.numbered("master").filter_map(parse));
        let names = Vec::from_iter(all.iter().map(|primary| &*primary.name)).join(", ");
        all.retain(|primary| name.is_none_or(|name| name == primary.name));
        let error = match all.len() {
            1 => return Ok(all.remove(0)),
            _ if names.is_empty() => {
                Error::unusable("it is a Sentinel that reports no primary", "Allow INFO, or name the primary.")
            }
            _ => Error::unusable(format!("it is a Sentinel that monitors {names}"), "Choose with --redis-master."),
        };
        Err(error.fatal(&sentinel.server.address))
    }

    /// Whether the primary's own `INFO` shows that none of its replicas has been promoted.
    pub fn has_all_replicas(&self, info: &Info) -> bool {
        self.replicas.is_some() && info.number("connected_slaves") >= self.replicas
    }
}
