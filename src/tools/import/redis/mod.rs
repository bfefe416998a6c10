//! Reads running Redis or Valkey servers, and never modifies them.
//!
//! Requests fit the memory that a server can spare (`budget`), and reading fails if its state shows that keys may be
//! missing ([`info`]).

mod bloom;
mod budget;
pub mod error;
mod field_ttls;
mod flush_check;
mod functions;
mod indexes;
pub mod info;
pub mod primaries;
pub mod reader;
mod sentinels;
pub mod server;
pub mod slots;
mod stream;
pub mod topology;
mod types;
mod values;

use kv_cli_runtime::CliError;

use self::error::Error;
use self::flush_check::FlushCheck;
use self::primaries::Primaries;
use self::reader::{Reader, Scan};
use self::topology::Topology;
use crate::dataset::{Emit, Found, Overview, ReadKeys};

const UNSERVED: &str =
    "its node does not serve its slot; see `redis-cli --cluster fix --cluster-search-multiple-owners`";

pub fn open(mut topology: Topology) -> Result<(Overview, ReadKeys), CliError> {
    let mut primaries = topology.connect()?;
    primaries.other_databases().try_for_each(|database| topology.mapping.check_unambiguous(database))?;
    let mut overview = Overview::new(topology.mapping.clone());
    for primary in &mut primaries.all {
        primary.reader.flush_check = topology.mapping.only().map(FlushCheck::new);
        primary.run(|reader| survey(reader, &mut overview))?;
    }
    overview.libraries = primaries.libraries()?;
    overview.indexes = primaries.indexes()?;
    let databases = overview.databases.clone();
    let read = move |emit: Emit| {
        for index in 0..primaries.all.len() {
            for database in &databases {
                if !read_database(&mut primaries, index, *database, emit)? {
                    return Ok(());
                }
            }
        }
        primaries.check()?;
        // Within an open slot, a key can move to a node that has already been scanned.
        for primary in primaries.all.iter().filter(|primary| primary.view.is_some()) {
            if primary.reader.latest.received_keys() != primary.reader.initial.received_keys() {
                return Err(primary.fatal(Error::moved()));
            }
        }
        topology.check_unchanged(&mut primaries, true)
    };
    Ok((overview, Box::new(read)))
}

fn survey(reader: &mut Reader, overview: &mut Overview) -> Result<(), Error> {
    let Reader { server, latest: info, .. } = reader;
    let only = overview.mapping.only();
    overview.databases.extend(info.databases(only).map(|(database, _)| database));
    // `INFO` is not in the ACL category `@read`.
    overview.keys += match info.refusal.as_deref().unwrap_or("INFO lists no databases") {
        _ if info.has_keyspace => info.databases(only).map(|(_, keys)| keys).sum(),
        _ if overview.mapping.database.is_some() => server.query::<u64>(redis::cmd("DBSIZE"))?,
        reason => {
            return Err(Error::Reply(format!("{reason}; without INFO, the URL must name a database, such as /0")));
        }
    };
    overview.servers.push(info.clone());
    Ok(())
}

/// Returns whether `emit` took all keys.
fn read_database(primaries: &mut Primaries, index: usize, database: u32, emit: Emit) -> Result<bool, CliError> {
    // If the server does not report evictions, only a decrease in its keys can show them.
    let count_keys = |reader: &mut Reader| match reader.latest.evicted_keys() {
        Some(_) => Ok(0),
        None => reader.server.select(database).and_then(|()| reader.server.query::<u64>(redis::cmd("DBSIZE"))),
    };
    let keys_before = primaries.all[index].run(count_keys)?;
    let mut scan = Scan::default();
    while let Some(names) = primaries.all[index].run(|reader| reader.scan(database, &mut scan))? {
        let keys = names.into_iter().map(|name| primaries.mapping.key_of(database, name));
        let (served, unserved): (Vec<_>, Vec<_>) = keys.partition(|key| primaries.all[index].serves(&key.name));
        if !unserved.into_iter().all(|key| emit(key, Found::Skipped(UNSERVED.into())))
            || !primaries.read(&served, emit)?
        {
            return Ok(false);
        }
    }
    primaries.all[index].run(Reader::check)?;
    primaries.all[index].run(|reader| match keys_before.saturating_sub(count_keys(reader)?) {
        0 => Ok(true),
        lost => Err(Error::unusable(
            format!("it lost {lost} of its keys during the import, and may have evicted them"),
            "Only INFO can tell eviction from expiry: allow it (the ACL rule +info), and run the same command again.",
        )),
    })
}
