//! Finds the servers that have the keys: the one in the URL, a Sentinel's primary, or all primaries of a cluster.

use std::collections::BTreeMap;
use std::time::Instant;

use kv_cli_runtime::{CliError, Exit};
use kv_core::sort::ColdSort;

use super::error::Error;
use super::primaries::{FIX_CLUSTER, Primaries, Primary};
use super::reader::Reader;
use super::sentinels::Sentinels;
use super::server::Endpoint;
use super::slots::View;
use crate::mapping::Mapping;

const SENTINEL_PASSWORDS: &str =
    "If a Sentinel and its primary have different passwords, put one in the URL and the other in REDISCLI_AUTH.";

pub struct Topology {
    /// Has the credentials that the primaries accept.
    pub endpoint: Endpoint,
    /// The name under which a Sentinel monitors the primary.
    pub master: Option<String>,
    pub mapping: Mapping,
    is_one_shard: bool,
    discovery: Discovery,
}

/// Whom to ask for the primaries.
enum Discovery {
    Url,
    Sentinels(Box<Sentinels>),
    /// The addresses of all nodes.
    Cluster(Vec<String>),
}

impl Topology {
    pub fn new(endpoint: Endpoint, master: Option<String>, mapping: Mapping, is_one_shard: bool) -> Topology {
        Topology { endpoint, master, mapping, is_one_shard, discovery: Discovery::Url }
    }

    pub fn connect(&mut self) -> Result<Primaries, CliError> {
        let confirmed = Instant::now();
        let mut all = match &mut self.discovery {
            Discovery::Url => self.connect_to_url()?,
            Discovery::Sentinels(sentinels) => {
                // While no Sentinel answers, the last known primary is used.
                _ = sentinels.refresh();
                vec![Primary { reader: Reader::open(&self.endpoint, &sentinels.primary.address)?, view: None }]
            }
            Discovery::Cluster(nodes) => {
                let nodes = nodes.clone();
                let probe = self.endpoint.for_probes();
                let ask = |address: &String| read_assignment(&mut Reader::open(&probe, address)?);
                let view = nodes.iter().find_map(|node| ask(node).ok()).map_or_else(|| ask(&probe.address()), Ok)?;
                self.connect_to_cluster(&view)?
            }
        };
        for primary in &mut all {
            primary.run(|reader| reader.latest.check())?;
            primary.run(|reader| reader.server.select(self.mapping.only().unwrap_or(0)))?;
        }
        Ok(Primaries { all, mapping: self.mapping.clone(), confirmed })
    }

    /// Fails if other servers have the keys by now. A check that `is_final` also fails if that is unknown.
    pub fn check_unchanged(&mut self, primaries: &mut Primaries, is_final: bool) -> Result<(), CliError> {
        let began = Instant::now();
        if let Discovery::Sentinels(sentinels) = &mut self.discovery {
            let primary = &primaries.all[0];
            let before = sentinels.primary.address.clone();
            match sentinels.refresh() {
                Ok(()) if sentinels.primary.address != before => return Err(primary.fatal(Error::moved())),
                Err(error) if is_final && !sentinels.primary.has_all_replicas(&primary.reader.latest) => {
                    return Err(with_advice(&error, "No Sentinel confirms which server is the primary; start one."));
                }
                _ => {}
            }
        }
        for primary in &mut primaries.all {
            let Some(before) = &primary.view else { continue };
            let now = View::read(&mut primary.reader.server).map_err(|error| primary.fatal(error))?;
            if now.own != before.own || !now.own.owned.is_empty() && now.owners != before.owners {
                return Err(primary.fatal(Error::moved()));
            }
        }
        primaries.confirmed = began;
        Ok(())
    }

    fn connect_to_url(&mut self) -> Result<Vec<Primary>, CliError> {
        let address = self.endpoint.address();
        let (endpoint, mut reader) = self.log_in(&address, |reader| reader.latest.is_sentinel())?;
        if reader.latest.is_sentinel() {
            let sentinels = Sentinels::new(endpoint, &mut reader, self.master.as_deref())?;
            (self.endpoint, reader) = self.log_in(&sentinels.primary.address, |_| true)?;
            self.discovery = Discovery::Sentinels(sentinels.into());
        } else if self.master.is_some() {
            return Err(Error::unusable("it is not a Sentinel", "Omit --redis-master.").fatal(&address));
        } else if reader.latest.is_cluster_node() && !self.is_one_shard {
            return self.connect_to_cluster(&read_assignment(&mut reader)?);
        }
        Ok(vec![Primary { reader, view: None }])
    }

    /// Uses the credentials of the URL, or the others if the server is one whose credentials `may_differ`.
    fn log_in(&self, address: &str, may_differ: fn(&Reader) -> bool) -> Result<(Endpoint, Reader), CliError> {
        let open = |endpoint| Reader::open(&endpoint, address).map(|reader| (endpoint, reader));
        match open(self.endpoint.clone()) {
            Err(error) if error.exit() == Exit::Denied => {
                let mut accepted = self.endpoint.with_other_credentials().into_iter().flat_map(open);
                accepted.find(|(_, reader)| may_differ(reader)).ok_or_else(|| with_advice(&error, SENTINEL_PASSWORDS))
            }
            result => result,
        }
    }

    /// Includes the primaries without slots, because a new one has keys before it owns their slot.
    fn connect_to_cluster(&mut self, first: &View) -> Result<Vec<Primary>, CliError> {
        if let Discovery::Cluster(nodes) = &mut self.discovery {
            // If this view is outdated, the next attempt starts with another node.
            nodes.rotate_left(1);
        }
        let mut primaries = BTreeMap::new();
        for (id, address) in &first.primaries {
            let has_slots = first.owners.contains_key(id);
            let mut reader = match Reader::open(&self.endpoint, address) {
                Err(_) if !has_slots => continue,
                reader => reader?,
            };
            let view = View::read(&mut reader.server).map_err(|error| error.fatal(address))?;
            let expected = first.owners.get(id).map_or(&[][..], Vec::as_slice);
            if view.own.owned != expected || has_slots && view.owners != first.owners {
                let advice = "Wait until `redis-cli --cluster check` passes, and run the same command again.";
                return Err(Error::unusable("it disagrees with another node about the slots", advice).fatal(address));
            }
            if !reader.latest.is_replica() {
                primaries.insert(id, Primary { reader, view: Some(view) });
            } else if has_slots {
                return Err(Error::moved().fatal(address));
            }
        }
        for primary in primaries.values() {
            let mut migrations = primary.view.iter().flat_map(|view| &view.own.migrating);
            if let Some((slot, id)) = migrations.find(|(_, id)| !primaries.contains_key(id)) {
                let reason = format!("it is moving slot {slot} to node {id}, which is down or refuses this user");
                return Err(primary.fatal(Error::unusable(reason, FIX_CLUSTER)));
            }
        }
        self.discovery = Discovery::Cluster(first.primaries.values().chain(&first.replicas).cloned().collect());
        let mut primaries = Vec::from_iter(primaries.into_values());
        primaries.cold_sort_by_key(|primary| primary.reader.server.address.clone());
        Ok(primaries)
    }
}

fn read_assignment(Reader { server, .. }: &mut Reader) -> Result<View, CliError> {
    let view = View::read(server).map_err(|error| error.fatal(&server.address))?;
    if view.owners.is_empty() {
        let reason = "it is a node of a Redis Cluster, and CLUSTER NODES lists no primary with slots";
        let advice = "Name another node, or import only this one with --redis-shard.";
        return Err(Error::unusable(reason, advice).fatal(&server.address));
    }
    Ok(view)
}

fn with_advice(error: &CliError, advice: &str) -> CliError {
    CliError::Redis { message: format!("{error}\n{advice}"), exit: error.exit() }
}
