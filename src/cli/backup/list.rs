//! `kv-cli backups`: lists a series.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::manifest::{MANIFEST, Manifest};
use super::place::Place;
use super::series::{Series, State, rfc3339};
use crate::exit::{CliError, Exit};
use crate::options::path;
use crate::output::{Output, note};
use crate::table::{Table, bytes};

const AFTER_HELP: &str = "\
Lists the complete backups, oldest first. It needs neither a cluster nor the encryption key. KEYS includes tombstones, \
and STORED is the size of the backup's own objects. The exit code is 1 if there is no backup, and 2 if one lacks a \
file or its base. `kv-cli restore PLACE/NAME --check` also verifies the contents.

Examples:
  kv-cli backups /backups/shop
  kv-cli backups s3://backups/shop --json";

/// List the backups of a series
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Backups {
    /// Directory or s3://BUCKET/PREFIX
    #[arg(value_parser = path())]
    place: PathBuf,
}

impl Backups {
    pub async fn run(self, output: &mut Output) -> Result<Exit, CliError> {
        let place = Place::open(&self.place)?;
        let single = place.read(MANIFEST, None).await?.map(|text| Manifest::parse(&text)).transpose();
        let (single, series) = (single.map_err(|reason| place.error(reason))?, Series::list(&place).await?);
        let backups = Vec::from_iter(single.iter().map(|manifest| (".", manifest)).chain(series.complete()));
        let mut damaged = vec![];
        for member in &series.members {
            match &member.state {
                State::Unfinished => note(format_args!("note: {} is in progress or was interrupted", member.name)),
                State::Unreadable(reason) | State::Damaged(reason) => {
                    note(format_args!("error: {}: {reason}", member.name));
                    damaged.push(json!({ "name": member.name, "reason": reason }));
                }
                State::Complete(_) => {}
            }
        }
        if output.is_json() {
            output.json(&json!({ "backups": Vec::from_iter(backups.iter().map(as_json)), "damaged": damaged }));
        } else if backups.is_empty() {
            note(format_args!("{} has no complete backup", self.place.display()));
        } else {
            let mut table = Table::new(["NAME", "KIND", "KEYS", "STORED"]).optional([("ENCRYPTED", 2), ("TAKEN", 1)]);
            for (name, backup) in &backups {
                let (keys, stored) = (backup.keys.to_string(), bytes(backup.stored_bytes()));
                let encrypted = if backup.is_encrypted() { "yes" } else { "no" };
                table
                    .row([name, backup.kind(), &keys, &stored, encrypted, &rfc3339(backup.taken_ms)].map(String::from));
            }
            output.table(&table);
        }
        Ok(match (damaged.is_empty(), backups.is_empty()) {
            (false, _) => Exit::Usage,
            (true, true) => Exit::NotFound,
            (true, false) => Exit::Done,
        })
    }
}

fn as_json((name, backup): &(&str, &Manifest)) -> serde_json::Value {
    json!({
        "name": name, "kind": backup.kind(), "base": backup.base(), "cluster": backup.cluster, "keys": backup.keys,
        "taken_ms": backup.taken_ms, "stored_bytes": backup.stored_bytes(), "encrypted": backup.is_encrypted(),
    })
}
