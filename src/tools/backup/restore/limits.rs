//! Compares a backup with the size limits of the target's nodes, before anything is written.

use kv_cli_runtime::{CliError, CliFuture, count, note};
use kv_client::{Client, ClientError, Failure};
use kv_core::key::Key;
use kv_core::limits::Limits;

use super::refusal;
use crate::manifest::NameLengths;
use crate::objects::Chunk;
use crate::stored::StoredBackup;

/// A restore stops after this many refusals, whose cause is then unlikely to be the keys.
const REFUSED_KEYS_MAX: u64 = 100;

pub async fn read_limits(client: &Client, is_transactional: bool) -> Result<Limits, CliError> {
    let node = client.admin().capabilities().await?;
    Ok(if is_transactional { node.transactional } else { node.ordinary })
}

/// A merge is exempt from the limits on values, but not from those on names.
pub async fn check_names(client: &Client, backup: &StoredBackup) -> Result<(), CliError> {
    let limits = read_limits(client, false).await?;
    let longest = match backup.manifest.longest_names {
        Some(longest) => longest,
        None => measure_names(backup).await?,
    };
    require("bucket_bytes_max", longest.bucket_bytes, limits.bucket_bytes_max)
        .and(require("key_bytes_max", longest.key_bytes, limits.key_bytes_max))
        .map_err(|reason| refusal(format!("the backup {reason}. Raise it on every node.")))
}

fn measure_names(backup: &StoredBackup) -> CliFuture<'_, NameLengths> {
    Box::pin(async move {
        let mut reader = backup.objects().await?;
        let mut longest = NameLengths::default();
        while let Some(chunk) = reader.next().await? {
            if let Chunk::Intact(entries, _) = chunk {
                longest.include(&entries);
            }
        }
        Ok(longest)
    })
}

pub fn require(setting: &str, needed: usize, limit: u32) -> Result<(), String> {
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
            ClientError::Failure(
                Failure::Invalid(_)
                    | Failure::WrongType(_)
                    | Failure::BucketFull(_)
                    | Failure::TooLarge { .. }
                    | Failure::TooMany { .. }
            )
        );
        if !concerns_key || self.0 >= REFUSED_KEYS_MAX {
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
