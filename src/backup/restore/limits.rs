//! Compares a backup with the size limits of the target's nodes, before anything is written.

use kv_client::{Client, ClientError, Failure};
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_wire::capabilities::Capabilities;
use kv_wire::compat::ReportAnswer;

use super::refusal;
use crate::backup::NameLengths;
use crate::backup::objects::Chunk;
use crate::backup::stored::StoredBackup;
use crate::exit::CliError;
use crate::import::entry::{Data, Entry};
use crate::output::note;
use crate::text::count;

/// A restore stops after this many refusals, whose cause is then unlikely to be the keys.
const REFUSED_KEYS_MAX: u64 = 100;

/// `None` if the node is older than release 0.1.4.
pub async fn read_limits(client: &Client, is_transactional: bool) -> Result<Option<Limits>, CliError> {
    let node = Capabilities::from_inspection(&client.inspect_any(Capabilities::REQUEST).await?);
    Ok(node.map(|node| if is_transactional { node.transactional } else { node.ordinary }))
}

/// A merge is exempt from the limits on values, but not from those on names.
pub async fn check_names(client: &Client, backup: &StoredBackup) -> Result<(), CliError> {
    let Some(limits) = read_limits(client, false).await? else { return Ok(()) };
    let longest = match backup.manifest.longest_names {
        Some(longest) => longest,
        None => measure_names(backup).await?,
    };
    require("bucket_bytes_max", longest.bucket_bytes, limits.bucket_bytes_max)
        .and(require("key_bytes_max", longest.key_bytes, limits.key_bytes_max))
        .map_err(|reason| refusal(format!("the backup {reason}. Raise it on every node.")))
}

async fn measure_names(backup: &StoredBackup) -> Result<NameLengths, CliError> {
    let mut reader = backup.objects().await?;
    let mut longest = NameLengths::default();
    while let Some(chunk) = reader.next().await? {
        if let Chunk::Intact(entries, _) = chunk {
            longest.include(&entries);
        }
    }
    Ok(longest)
}

/// Checks an entry that becomes a new write. The error continues a sentence that starts with its key.
pub fn check_write(entry: &Entry, limits: &Limits, is_transactional: bool) -> Result<(), String> {
    require("key_bytes_max", entry.key.name.len(), limits.key_bytes_max)?;
    require("siblings_max", entry.values.len(), limits.siblings_max)?;
    let mut object_bytes = 0;
    for value in &entry.values {
        match &value.data {
            Data::String { bytes, metadata } => {
                let metadata_bytes = metadata.as_ref().map_or(0, |metadata| metadata.len());
                require("value_bytes_max", bytes.len(), limits.value_bytes_max)?;
                require("metadata_bytes_max", metadata_bytes, limits.metadata_bytes_max)?;
                object_bytes += bytes.len() + metadata_bytes;
            }
            Data::Collection(contents) => {
                let longest = contents.strings().map(|element| element.len()).max().unwrap_or(0);
                require("value_bytes_max", longest, limits.value_bytes_max)?;
                if !is_transactional {
                    object_bytes += contents.to_collection().map_err(|error| format!("is malformed: {error}"))?.bytes();
                }
            }
            // Its segments are merged.
            Data::Large(_) => {}
        }
    }
    require("object_bytes_max", object_bytes, limits.object_bytes_max)
}

fn require(setting: &str, needed: usize, limit: u32) -> Result<(), String> {
    if needed <= limit as usize { Ok(()) } else { Err(format!("needs limits.{setting} = {needed}, but it is {limit}")) }
}

/// Counts the keys that the cluster refuses although the checks passed. Stopping at the first would keep every attempt
/// from reaching the keys after it.
#[derive(Default)]
pub struct RefusedKeys(u64);

impl RefusedKeys {
    /// Returns the error if the restore cannot continue.
    pub fn add(&mut self, key: &Key, error: ClientError) -> Result<(), CliError> {
        let concerns_key = matches!(
            error,
            ClientError::Failure(Failure::Invalid(_) | Failure::TooLarge { .. } | Failure::TooMany { .. })
        );
        if !concerns_key || error.is_denied() || self.0 >= REFUSED_KEYS_MAX {
            return Err(error.into());
        }
        note(format_args!("error: cannot restore {key}: {error}"));
        self.0 += 1;
        Ok(())
    }

    pub fn finish(&self) -> Result<(), CliError> {
        match self.0 {
            0 => Ok(()),
            keys => {
                Err(CliError::Usage(format!("the cluster refused {}; the others were restored", count(keys, "key"))))
            }
        }
    }
}
