//! Finds the servers that have the keys: the one in the URL, a Sentinel's primary, or all primaries of a cluster.

use redis::cmd;

use super::info::{Info, item};
use super::reader::Reader;
use super::server::{Endpoint, Error, Server, reply};
use crate::exit::{CliError, Exit};

/// The address and the slots of each primary.
type Primaries = Vec<(String, String)>;

pub struct Topology {
    pub endpoint: Endpoint,
    /// The name under which a Sentinel monitors the primary.
    pub master: Option<String>,
    is_one_shard: bool,
    /// As of the last [`Topology::connect`]. Empty if the URL names the only server.
    primaries: Primaries,
}

impl Topology {
    pub fn new(endpoint: Endpoint, master: Option<String>, is_one_shard: bool) -> Topology {
        Topology { endpoint, master, is_one_shard, primaries: vec![] }
    }

    pub fn connect(&mut self) -> Result<Vec<Reader>, CliError> {
        let seed;
        (seed, self.primaries) = self.discover()?;
        let readers = match &self.primaries[..] {
            [] => vec![seed],
            primaries => {
                primaries.iter().map(|(address, _)| open(&self.endpoint, address)).collect::<Result<_, _>>()?
            }
        };
        readers.iter().try_for_each(|it| it.latest.check().map_err(|error| error.fatal(&it.server.address)))?;
        Ok(readers)
    }

    pub fn check_unchanged(&self) -> Result<(), CliError> {
        if self.primaries.is_empty() || self.discover()?.1 == self.primaries {
            return Ok(());
        }
        let changed = Error::unusable("it failed over or moved slots during the import", "Run the same command again.");
        Err(changed.fatal(&self.endpoint.address()))
    }

    fn discover(&self) -> Result<(Reader, Primaries), CliError> {
        let address = self.endpoint.address();
        let mut seed = open(&self.endpoint, &address).or_else(|error| {
            let mut shards = self.primaries.iter().filter(|(_, slots)| !slots.is_empty());
            match error.exit() {
                // A Sentinel often has no password, although its primary has one.
                Exit::Denied => {
                    open(&self.endpoint.without_credentials(), &address).ok().filter(|it| it.latest.is_sentinel())
                }
                _ => shards.find_map(|(other, _)| open(&self.endpoint, other).ok()),
            }
            .ok_or(error)
        })?;
        let primaries = match &seed.latest {
            info if info.is_sentinel() => self.monitored_primary(info),
            _ if self.master.is_some() => Err(Error::unusable("it is not a Sentinel", "Omit --redis-master.")),
            info if info.is_cluster_node() && !self.is_one_shard => cluster_primaries(&mut seed.server),
            _ => Ok(vec![]),
        };
        Ok((seed, primaries.map_err(|error| error.fatal(&address))?))
    }

    fn monitored_primary(&self, info: &Info) -> Result<Primaries, Error> {
        let all =
            Vec::from_iter(info.numbered("master").filter_map(|(_, it)| item(it, "name").zip(item(it, "address"))));
        match Vec::from_iter(all.iter().filter(|(name, _)| self.master.as_ref().is_none_or(|it| it == name)))[..] {
            [(_, address)] => Ok(vec![(address.to_string(), String::new())]),
            _ if all.is_empty() => {
                Err(Error::unusable("it is a Sentinel that reports no primary", "Allow INFO, or name the primary."))
            }
            _ => {
                let names = Vec::from_iter(all.iter().map(|(name, _)| *name)).join(", ");
                Err(Error::unusable(format!("it is a Sentinel that monitors {names}"), "Choose with --redis-master."))
            }
        }
    }
}

fn open(endpoint: &Endpoint, address: &str) -> Result<Reader, CliError> {
    let mut server = endpoint.connect(address)?;
    let info = Info::read(&mut server).map_err(|error| error.fatal(address))?;
    Ok(Reader::new(server, info))
}

fn cluster_primaries(server: &mut Server) -> Result<Primaries, Error> {
    let mut primaries = parse_nodes(
        &reply(server.query::<String>(cmd("CLUSTER").arg("NODES").take()))?.unwrap_or_default(),
        &server.address,
    );
    primaries.sort();
    if primaries.is_empty() {
        return Err(Error::unusable(
            "it is a node of a Redis Cluster, and CLUSTER NODES lists no primary with slots",
            "Allow that command, or import each primary with --redis-shard.",
        ));
    }
    Ok(primaries)
}

/// The node that replied keeps the address at which it was reached. A certificate names a host rather than its IP.
fn parse_nodes(nodes: &str, own_address: &str) -> Primaries {
    const FIRST_SLOT: usize = 8;
    let primary = |line: &str| {
        let fields = Vec::from_iter(line.split(' '));
        let slots = fields.get(FIRST_SLOT..).filter(|slots| !slots.is_empty())?.join(" ");
        let (ip, port) = fields[1].split(['@', ',']).next()?.rsplit_once(':')?;
        let host = fields[1].split(',').nth(1).filter(|name| !name.is_empty()).unwrap_or(ip);
        Some((if fields[2].contains("myself") { own_address.into() } else { format!("{host}:{port}") }, slots))
    };
    nodes.lines().filter_map(primary).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_primaries_of_a_cluster_are_the_nodes_with_slots() {
        let nodes = "a :1@2 myself,master - 0 0 1 connected 0-9\nb 10.0.0.2:1@2 slave a 0 0 1 connected\n\
                     c 10.0.0.3:1@2,db3 master - 0 0 2 connected 10 12\nd ::4:1@2,,a=b master - 0 0 3 connected 11\n";
        let expected = [("db1:1", "0-9"), ("db3:1", "10 12"), ("::4:1", "11")];
        assert_eq!(parse_nodes(nodes, "db1:1"), expected.map(|(address, slots)| (address.into(), slots.into())));
    }
}
