//! The read that precedes a write or delete without `--context`.
//!
//! The write carries the causal context of that read, so it replaces exactly the values that were read. A concurrent
//! write survives as a sibling.

use kv_cli_runtime::{CliError, Name, note};
use kv_client::{AnyRead, Client, ClientError, Failure};

use crate::options::KeyOptions;

/// Reads the key with the bucket's R. Returns `None` if the read fails but a write without a context may succeed.
pub async fn read_current(client: &Client, key: &Name, bucket: &Name) -> Result<Option<AnyRead>, CliError> {
    match client.get(key).bucket(bucket).without_elements().await {
        Ok(read) => {
            if read.values.len() > 1 {
                note(format_args!("note: replacing {} siblings", read.values.len()));
            }
            Ok(Some(read))
        }
        // A user who may only write still replaces the value, as with any other client.
        Err(ClientError::Failure(failure)) if failure.is_denied() => Ok(None),
        Err(
            error @ (ClientError::Connect { .. }
            | ClientError::Failure(Failure::Invalid(_) | Failure::WrongType(_) | Failure::TooLarge { .. })),
        ) => Err(error.into()),
        Err(error) => {
            note(format_args!("note: the read before the write failed ({error}); writing without a causal context"));
            Ok(None)
        }
    }
}

/// Prints a note if a write left the key with siblings.
pub fn note_siblings(siblings: u32, key: &Name, keyed: &KeyOptions, cluster: &str) {
    if siblings > 1 {
        let key = key.argument();
        let bucket = keyed.as_arguments();
        note(format_args!(
            "note: the key now has {siblings} siblings; `kv-cli read {key}{bucket}{cluster}` shows them and how to \
             resolve them"
        ));
    }
}
