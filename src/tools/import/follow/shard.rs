//! Finds the keys of one primary that must be copied: first all of them, and then those that change.

use std::collections::VecDeque;

use kv_cli_runtime::CliError;
use kv_core::key::Key;

use super::changes::Changes;
use crate::mapping::Mapping;
use crate::redis::error::Error;
use crate::redis::primaries::{FIX_CLUSTER, Primary};
use crate::redis::reader::Scan;
use crate::redis::server::Endpoint;

pub struct Shard {
    pub changes: Changes,
    pub scans: VecDeque<(u32, Scan)>,
}

impl Shard {
    pub fn new(primary: &mut Primary, endpoint: &Endpoint) -> Result<Shard, CliError> {
        let subscriber = endpoint.connect(&primary.reader.server.address)?;
        primary.reader.confirms_reads = true;
        primary.run(|reader| reader.check())?;
        let changes = primary.run(|reader| match &reader.latest {
            info if let Some(refusal) = &info.refusal => Err(Error::Reply(refusal.clone())),
            info if info.is_replica() => Err(Error::unusable("it is a replica, which may lag", "Follow its primary.")),
            info if !info.has_keyspace || info.commands().next().is_none() => Err(Error::unusable(
                "its INFO lacks the sections keyspace and commandstats, without which changes could be missed",
                "Stop its writers, and import without --follow.",
            )),
            _ => Changes::listen(subscriber),
        })?;
        Ok(Shard { changes, scans: VecDeque::new() })
    }

    /// The next keys of the scans. `None` after the last.
    pub fn scan(&mut self, primary: &mut Primary, mapping: &Mapping) -> Result<Option<Vec<Key>>, CliError> {
        while let Some((database, scan)) = self.scans.front_mut() {
            let Some(names) = primary.run(|reader| reader.scan(*database, scan))? else {
                self.scans.pop_front();
                continue;
            };
            if !names.iter().all(|name| primary.serves(name)) {
                return Err(primary.fatal(Error::unusable("it has keys in a slot of another node", FIX_CLUSTER)));
            }
            return Ok(Some(names.into_iter().map(|name| mapping.key_of(*database, name)).collect()));
        }
        Ok(None)
    }
}
