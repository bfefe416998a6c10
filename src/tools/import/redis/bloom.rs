//! Reads a Bloom filter in chunks. Items that are added meanwhile may be missing, but no earlier one is.

use kv_core::collection::{AnyContents, BLOB_BYTES_MAX, Collection, Kind};
use kv_module_types::bloom::Filter;

use super::error::Error;
use super::server::Server;
use super::types::command;
use crate::dataset::Found;
use crate::entry::Data;

/// Returns `None` if the filter has grown or was removed meanwhile.
pub fn read(server: &mut Server, key: &[u8]) -> Result<Option<Found>, Error> {
    let mut blob = Collection::new(Kind::Bloom);
    let mut iterator = 0;
    loop {
        let chunk: Vec<u8>;
        (iterator, chunk) = match server.query(command("BF.SCANDUMP", key).arg(iterator).take()) {
            Err(Error::Reply(reason)) if reason == "ERR not found" => return Ok(None),
            result => result?,
        };
        if iterator == 0 && !blob.is_empty() {
            break;
        }
        if let Err(error) = Filter::load_chunk(&mut blob, iterator, &chunk, BLOB_BYTES_MAX) {
            return Ok((iterator <= 1).then(|| Found::Skipped(format!("KV does not support this filter: {error}"))));
        }
    }
    let contents = AnyContents::of(&blob, 0).map_err(|error| Error::Reply(error.to_string()))?;
    Ok(Some(Found::new(Data::Collection(contents), server.query(command("PTTL", key))?)))
}
