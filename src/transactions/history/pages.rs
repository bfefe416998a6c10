//! What an archive reads from a [`BatchPage::batches`](kv_wire::history::BatchPage::batches) without replaying it.

use bytes::Bytes;
use kv_core::msgpack;
use kv_wire::history::{Flush, FlushCommand};

use super::batches::TimedBatch;
use crate::message::decode;
use crate::state::{SKEW_MS_MAX, keys};

/// What a flush in one shard was part of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FlushOrigin {
    /// Some node ran release 0.1.7, which did not record it.
    Unknown,
    Alone,
    Command(FlushCommand),
}

/// Returns the leader's time of the last batch, or `None` if the clock was set back. `previous_ms` is the result for
/// the page before.
pub fn follow_clock(page: &Bytes, mut previous_ms: u64) -> Result<Option<u64>, String> {
    for TimedBatch { time_ms, batch } in decode::<Vec<TimedBatch>>(page)? {
        let own_ms = batch.header.time_ms;
        // A slow commit also gets a later time than its own, but does not precede its predecessor.
        if own_ms < previous_ms && own_ms + SKEW_MS_MAX < time_ms {
            return Ok(None);
        }
        previous_ms = own_ms;
    }
    Ok(Some(previous_ms))
}

/// The origin of each of `flushes`, whose batches are in `pages`.
pub fn flush_origins(pages: &[Bytes], flushes: &[Flush]) -> Result<Vec<FlushOrigin>, String> {
    let mut origins = vec![FlushOrigin::Unknown; flushes.len()];
    for page in pages {
        for TimedBatch { batch, .. } in decode::<Vec<TimedBatch>>(page)? {
            let in_batch =
                flushes.iter().zip(&mut origins).filter(|(flush, _)| flush.batch == batch.header.batch.number);
            for (flush, origin) in in_batch {
                let key = keys::flush_mark(flush.namespace);
                let Some((_, mark)) = batch.changes().find(|(changed, _)| **changed == key) else { continue };
                let command: Option<FlushCommand> = msgpack::decode(mark).map_err(|error| error.to_string())?;
                *origin = command.map_or(FlushOrigin::Alone, FlushOrigin::Command);
            }
        }
    }
    Ok(origins)
}
