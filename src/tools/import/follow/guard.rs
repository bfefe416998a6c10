//! Decides, before a session writes anything, whether the buckets may be made equal to the source.

use std::collections::BTreeSet;

use kv_cli_runtime::{CliError, Exit, note};
use kv_core::shard::hash_slot;

use super::differences::{self, Difference};
use super::history::{Checkpoint, Evidence};
use super::target::{Target, occupied_error};
use crate::databases::describe;
use crate::libraries;
use crate::redis::primaries::Primaries;
use crate::redis::reader::Reader;
use crate::redis::server::Endpoint;

/// What the user allows at the start. Neither flag covers a later loss.
#[derive(Clone, Copy)]
pub struct Consent {
    pub overwrite: bool,
    pub accept_loss: bool,
}

/// Why a session cannot start or continue.
pub enum SessionError {
    /// Describes what only the cluster has.
    PossibleLoss(String),
    Other(CliError),
}

pub struct Guard<'a> {
    pub primaries: &'a mut Primaries,
    pub endpoint: &'a Endpoint,
    pub target: &'a mut Target,
}

impl Guard<'_> {
    /// Claims the buckets that have keys or an unfinished import.
    pub fn start(&mut self, consent: Consent) -> Result<(), SessionError> {
        let mapping = self.primaries.mapping.clone();
        self.primaries.other_databases().try_for_each(|database| mapping.check_unambiguous(database))?;
        let now = Checkpoint::of(self.primaries);
        let filled = BTreeSet::from_iter(self.primaries.sizes().map(|(database, _)| database));
        let importers = self.target.importers()?;
        let mut covered = self.target.request(async |client| mapping.covered_databases(client).await)?;
        covered.extend(filled.iter().chain(importers.keys()));
        let mut databases = &filled | &[mapping.only().unwrap_or(0)].into();
        let mut occupied = vec![];
        let mut only_in_kv = vec![];
        for database in covered {
            let bucket = mapping.bucket_of(database);
            let importer = importers.get(&database);
            let has_keys = !self.target.is_empty(database)?;
            if importer.is_none() && !has_keys {
                continue;
            }
            if !self.primaries.has_database(database)? {
                note(format_args!("note: the source has no database {database}, so bucket {bucket} is left as it is"));
                continue;
            }
            let earlier = importer.map(|_| self.target.load_state(database)).transpose()?.unwrap_or_default();
            let is_resumed =
                importer.is_some_and(|id| self.target.has_same_url(id)) || earlier.source.shares_server_with(&now);
            if !is_resumed && !consent.overwrite {
                occupied.push(bucket);
                continue;
            }
            if !is_resumed && !databases.contains(&database) {
                only_in_kv.push(format!("bucket {bucket}"));
            }
            // Repeating a command is no decision about what has happened since its first run.
            let is_overwrite_added = consent.overwrite && !earlier.overwrite;
            let is_accepted = consent.accept_loss || is_overwrite_added && (is_resumed || filled.contains(&database));
            if !is_accepted && has_keys && filled.is_empty() {
                return Err(SessionError::PossibleLoss("it has no keys left".into()));
            }
            if !is_accepted && importer.is_some() {
                self.check(&earlier.source, &[database].into(), &earlier.libraries)?;
            }
            self.target.state.libraries.extend(earlier.libraries);
            let bucket = self.primaries.mapping.bucket_of(database);
            self.target.state.indexes.extend(earlier.indexes.into_iter().filter(|(own, _)| *own == bucket));
            self.target.state.overwrite |= earlier.overwrite;
            databases.insert(database);
        }
        if !occupied.is_empty() {
            return Err(occupied_error(&occupied).into());
        }
        if consent.overwrite && mapping.only().is_none() {
            let (stored, _) = self.target.request(libraries::read)?;
            let found = self.primaries.libraries()?;
            for name in stored.into_iter().map(|library| library.name) {
                let is_absent = found.is_complete() && found.loaded.iter().all(|library| library.name != name);
                if is_absent && !self.target.state.libraries.contains(&name) {
                    only_in_kv.push(format!("function library {name}"));
                }
                self.target.state.libraries.insert(name);
            }
        }
        if !only_in_kv.is_empty() && !consent.accept_loss {
            return Err(only_in_kv_error(&only_in_kv).into());
        }
        self.target.state.overwrite |= consent.overwrite;
        self.target.state.source = now;
        Ok(self.target.claim(&databases)?)
    }

    /// Accepts the current primaries as the successors of those of the last session.
    pub fn resume(&mut self) -> Result<(), SessionError> {
        let earlier = self.target.state.clone();
        self.check(&earlier.source, &self.target.databases.clone(), &earlier.libraries)?;
        self.target.state.source = Checkpoint::of(self.primaries);
        Ok(self.target.save_state()?)
    }

    /// Where writes may have been lost since the checkpoint, the source must have everything that the cluster has.
    fn check(
        &mut self,
        earlier: &Checkpoint,
        databases: &BTreeSet<u32>,
        libraries: &BTreeSet<String>,
    ) -> Result<(), SessionError> {
        let run_id_at = |address: &str| Reader::open(&self.endpoint.for_probes(), address).ok()?.latest.run_id();
        let evidence = earlier.evidence(&Checkpoint::of(self.primaries), run_id_at);
        if evidence.iter().any(|slot| *slot != Evidence::Continuous) {
            databases.iter().try_for_each(|database| self.check_keys(*database, &evidence))?;
            self.check_libraries(libraries)?;
        }
        Ok(())
    }

    fn check_keys(&mut self, database: u32, evidence: &[Evidence]) -> Result<(), SessionError> {
        let evidence_for = |name: &[u8]| evidence[usize::from(hash_slot(name))];
        let mut listing = self.target.keys(database);
        while let Some(page) = self.target.request(async |_| listing.next_page().await)? {
            let names = page.items.into_iter().filter(|name| evidence_for(name) != Evidence::Continuous);
            let keys = Vec::from_iter(names.map(|name| self.primaries.mapping.key_of(database, name)));
            for (key, difference) in differences::find(self.primaries, self.target, &keys)? {
                let finding = match difference {
                    Difference::OnlyInKv => "lacks",
                    Difference::Value if evidence_for(&key.name) == Evidence::None => "has another value of",
                    _ => continue,
                };
                return Err(replaced(&format!("{finding} {}", describe(&key))));
            }
        }
        Ok(())
    }

    fn check_libraries(&mut self, names: &BTreeSet<String>) -> Result<(), SessionError> {
        let found = self.primaries.libraries()?.loaded;
        let (stored, _) = self.target.request(libraries::read)?;
        let mut copies = stored.iter().filter(|copy| names.contains(&copy.name));
        match copies.find(|copy| found.iter().all(|library| library.source != copy.source)) {
            Some(copy) => Err(replaced(&format!("lacks the copied version of function library {}", copy.name))),
            None => Ok(()),
        }
    }
}

/// The source cannot show whether such data is left from a rehearsal or belongs to another application.
fn only_in_kv_error(names: &[String]) -> CliError {
    CliError::Usage(format!(
        "nothing was changed, because KV has data that the source lacks entirely: {}. If that is left from a \
         rehearsal, add --accept-loss to delete it. If it is another application's, choose a --database",
        names.join(", ")
    ))
}

fn replaced(finding: &str) -> SessionError {
    SessionError::PossibleLoss(format!("after a restart or a change of primaries, it {finding}"))
}

impl From<CliError> for SessionError {
    fn from(error: CliError) -> SessionError {
        SessionError::Other(error)
    }
}

impl From<SessionError> for CliError {
    fn from(error: SessionError) -> CliError {
        match error {
            SessionError::Other(error) => error,
            SessionError::PossibleLoss(finding) => CliError::Redis {
                message: format!(
                    "the source may have lost data: {finding}. KV may have the only copy, which is kept unchanged\n\
                     --verify lists all differences. Restore the source, or choose a side:\n  \
                     to keep KV's data: kv-cli bucket set BUCKET importer=none\n  \
                     to replace it with the source's: run the same command with --accept-loss"
                ),
                exit: Exit::Usage,
            },
        }
    }
}
