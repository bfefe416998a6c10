//! Reads running Redis or Valkey servers, and never modifies them.
//!
//! Requests fit the memory that a server can spare ([`budget`]), and reading fails if its state shows that keys may be
//! missing ([`info`]).

mod budget;
mod field_ttls;
pub mod functions;
pub mod info;
pub mod reader;
pub mod server;
mod stream;
pub mod topology;
mod types;

use self::reader::{Reader, Scan};
use self::server::Error;
use self::topology::Topology;
use super::dataset::{Emit, Overview, ReadKeys};
use crate::exit::CliError;

pub fn open(mut topology: Topology) -> Result<(Overview, ReadKeys), CliError> {
    let (only, mut readers) = (topology.endpoint.database, topology.connect()?);
    let mut overview = Overview { is_one_database: only.is_some(), ..Overview::default() };
    for reader in &mut readers {
        survey(reader, only, &mut overview).map_err(|error| error.fatal(&reader.server.address))?;
    }
    let databases = overview.databases.clone();
    let read = move |emit: Emit| {
        for reader in &mut readers {
            for database in &databases {
                if !read_database(reader, *database, emit).map_err(|error| error.fatal(&reader.server.address))? {
                    return Ok(());
                }
            }
        }
        topology.check_unchanged()
    };
    Ok((overview, Box::new(read)))
}

fn survey(reader: &mut Reader, only: Option<u32>, overview: &mut Overview) -> Result<(), Error> {
    let Reader { server, latest: info, .. } = reader;
    server.select(only.unwrap_or(0))?;
    overview.databases.extend(info.databases(only).map(|(database, _)| database).chain(only));
    // `INFO` is not in the ACL category `@read`.
    overview.keys += match info.refusal.as_deref().unwrap_or("INFO lists no databases") {
        _ if info.has_keyspace => info.databases(only).map(|(_, keys)| keys).sum(),
        _ if only.is_some() => server.query::<u64>(redis::cmd("DBSIZE"))?,
        reason if reason.starts_with("NOAUTH") => return Err(Error::Reply(reason.into())),
        reason => {
            return Err(Error::Reply(format!("{reason}; without INFO, the URL must name a database, such as /0")));
        }
    };
    overview.servers.push(info.clone());
    functions::read(server, info, &mut overview.libraries)
}

/// Returns whether `emit` took all keys.
fn read_database(reader: &mut Reader, database: u32, emit: Emit) -> Result<bool, Error> {
    reader.server.select(database)?;
    // If the server does not report evictions, only a decrease in its keys can show them.
    let count_keys = |reader: &mut Reader| match reader.latest.evicted_keys() {
        Some(_) => Ok(0),
        None => reader.server.query::<u64>(redis::cmd("DBSIZE")),
    };
    let (keys_before, mut scan) = (count_keys(reader)?, Scan::default());
    while let Some(keys) = reader.scan(&mut scan)? {
        if !reader.read_keys(keys, emit)? {
            return Ok(false);
        }
    }
    reader.check()?;
    match keys_before.saturating_sub(count_keys(reader)?) {
        0 => Ok(true),
        lost => Err(Error::Unusable {
            reason: format!("it lost {lost} of its keys during the import, and may have evicted them"),
            advice: "Only INFO can tell eviction from expiry: allow it (the ACL rule +info), and run the same \
                         command again."
                .into(),
        }),
    }
}
