//! The connections to all servers that have keys. Each key is read where a client of the source would find it.

use std::collections::BTreeMap;
use std::time::Instant;

use kv_cli_runtime::CliError;
use kv_core::key::Key;
use kv_core::shard::hash_slot;
use kv_rdb::Version;

use super::error::{Error, reply};
use super::reader::Reader;
use super::slots::View;
use super::types::command;
use super::{functions, indexes};
use crate::dataset::{Emit, Libraries};
use crate::indexes::Indexes;
use crate::mapping::Mapping;

pub const FIX_CLUSTER: &str = "Repair the cluster with `redis-cli --cluster fix HOST:PORT \
    --cluster-search-multiple-owners`, and run the same command again.";
const PAGE_KEYS: usize = 500;

pub struct Primary {
    pub reader: Reader,
    /// `None` unless a whole cluster is imported.
    pub view: Option<View>,
}

pub struct Primaries {
    /// Never empty.
    pub all: Vec<Primary>,
    pub mapping: Mapping,
    /// When the views were last known to be current.
    pub confirmed: Instant,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    primary: usize,
    is_asking: bool,
}

impl Primary {
    /// Names this server in the error.
    pub fn run<T>(&mut self, work: impl FnOnce(&mut Reader) -> Result<T, Error>) -> Result<T, CliError> {
        work(&mut self.reader).map_err(|error| self.fatal(error))
    }

    pub fn fatal(&self, error: Error) -> CliError {
        error.fatal(&self.reader.server.address)
    }

    /// An aborted migration can leave keys on a node that does not serve their slot.
    pub fn serves(&self, name: &[u8]) -> bool {
        self.view.as_ref().is_none_or(|view| view.own.serves(hash_slot(name)))
    }
}

impl Primaries {
    /// Each server's number of keys in each imported database.
    pub fn sizes(&self) -> impl Iterator<Item = (u32, u64)> {
        self.all.iter().flat_map(|primary| primary.reader.latest.databases(self.mapping.only()))
    }

    /// The databases that have keys but are not imported.
    pub fn other_databases(&self) -> impl Iterator<Item = u32> {
        let all = self.all.iter().flat_map(|primary| primary.reader.latest.databases(None));
        all.map(|(database, _)| database).filter(|database| !self.mapping.includes(*database))
    }

    /// See [`super::info::Info::calls`].
    pub fn calls(&self, prefixes: &[&str]) -> u64 {
        self.all.iter().map(|primary| primary.reader.latest.calls(prefixes)).sum()
    }

    pub fn check(&mut self) -> Result<(), CliError> {
        self.all.iter_mut().try_for_each(|primary| primary.run(Reader::check))
    }

    pub fn has_database(&mut self, database: u32) -> Result<bool, CliError> {
        self.all[0].run(|reader| match reader.server.select(database) {
            Err(Error::Reply(refusal)) if refusal.starts_with("ERR") => Ok(false),
            selected => selected.map(|()| true),
        })
    }

    /// Every primary of a cluster has all of them.
    pub fn indexes(&mut self) -> Result<Indexes, CliError> {
        self.all[0].run(|reader| indexes::read(&mut reader.server, &reader.latest, &self.mapping))
    }

    pub fn rdb_version(&self) -> Option<Version> {
        self.all[0].reader.latest.rdb_version()
    }

    pub fn libraries(&mut self) -> Result<Libraries, CliError> {
        let mut libraries = Libraries::default();
        for primary in &mut self.all {
            primary.run(|reader| functions::read(&mut reader.server, &reader.latest, &mut libraries))?;
        }
        Ok(libraries)
    }

    /// Returns whether `emit` took all keys.
    pub fn read(&mut self, keys: &[Key], emit: Emit) -> Result<bool, CliError> {
        let mut is_wanted = true;
        self.for_each_page(keys, |reader, page| {
            let names = page.iter().map(|key| key.name.to_vec()).collect();
            let key = |name: Vec<u8>| Key { bucket: page[0].bucket.clone(), name: name.into() };
            is_wanted = is_wanted && reader.read_keys(names, &mut |name, found| emit(key(name), found))?;
            Ok(())
        })?;
        Ok(is_wanted)
    }

    /// The keys whose existence the source does not confirm.
    pub fn unconfirmed(&mut self, keys: &[Key]) -> Result<Vec<Key>, CliError> {
        let mut unconfirmed = vec![];
        self.for_each_page(keys, |reader, page| {
            reader.server.send(page.iter().map(|key| command("EXISTS", &key.name)))?;
            for key in page {
                if reply(reader.server.receive())? != Ok(true) {
                    unconfirmed.push(Key::clone(key));
                }
            }
            Ok(())
        })?;
        Ok(unconfirmed)
    }

    /// Groups the keys by database and server, and prepares the connection for each group.
    fn for_each_page(
        &mut self,
        keys: &[Key],
        mut work: impl FnMut(&mut Reader, &[&Key]) -> Result<(), Error>,
    ) -> Result<(), CliError> {
        for keys in keys.chunk_by(|one, other| one.bucket == other.bucket) {
            let database = self.mapping.database_of(&keys[0].bucket).expect("the mapping has made the key");
            let mut routes = BTreeMap::<Route, Vec<&Key>>::new();
            for key in keys {
                routes.entry(self.route(database, &key.name)?).or_default().push(key);
            }
            for (route, keys) in routes {
                self.all[route.primary].run(|reader| {
                    reader.server.select(database)?;
                    reader.server.is_asking = route.is_asking;
                    let result = keys.chunks(PAGE_KEYS).try_for_each(|page| work(reader, page));
                    reader.server.is_asking = false;
                    result
                })?;
            }
        }
        Ok(())
    }

    /// While a slot migrates, its owner serves the keys that it still has, and the importing node all others.
    fn route(&mut self, database: u32, name: &[u8]) -> Result<Route, CliError> {
        if self.all[0].view.is_none() {
            return Ok(Route { primary: 0, is_asking: false });
        }
        let slot = hash_slot(name);
        let views = || self.all.iter().flat_map(|primary| &primary.view);
        let Some(owner) = views().position(|view| view.own.owns(slot)) else {
            return Err(self.all[0].fatal(Error::unusable(format!("no primary serves slot {slot}"), FIX_CLUSTER)));
        };
        let has_left = |reader: &mut Reader| {
            reader.server.select(database)?;
            match reply(reader.server.query(command("EXISTS", name))) {
                Err(Error::Ask) => Ok(true),
                exists => Ok(exists? == Ok(false)),
            }
        };
        let importer = views().position(|view| view.own.importing.contains(&slot));
        Ok(match importer {
            Some(importer) if self.all[owner].run(has_left)? => Route { primary: importer, is_asking: true },
            _ => Route { primary: owner, is_asking: false },
        })
    }
}
