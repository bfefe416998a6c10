//! The pages of a physical snapshot.

use bytes::{Bytes, BytesMut};
use kv_core::collection::{PageError, PageResult};
use kv_wire::history::{BaseCursor, BasePage, Position};
use openraft::LogIdOptionExt;
use serde::{Deserialize, Serialize};

use super::{at_header, is_reply};
use crate::message::encode_bulk;
use crate::raft::snapshot::Snapshot;
use crate::state::{Header, SKEW_MS_MAX, strings};

/// The contents of [`BasePage::entries`].
#[derive(Serialize, Deserialize)]
pub struct BaseEntries {
    pub header: Header,
    /// Keys and values in turn, as [`strings`].
    #[serde(with = "kv_core::blob")]
    pub pairs: Bytes,
}

/// `began_ms` precedes the barrier that the snapshot follows, so no later batch was acknowledged before it.
pub fn position_of(snapshot: &Snapshot, group: u64, generation: u32, began_ms: u64) -> Position {
    let checkpoint = &snapshot.checkpoint;
    let next_index = checkpoint.applied.next_index();
    // The header keeps the time of a clock that was ahead until the next batch.
    let is_corrected = checkpoint.header.time_ms > began_ms + SKEW_MS_MAX;
    let next_ms = if is_corrected { began_ms } else { began_ms.max(checkpoint.header.time_ms) };
    at_header(Position { group, generation, next_index, next_ms, ..Position::default() }, &checkpoint.header)
}

pub fn read(snapshot: &Snapshot, position: Position, cursor: BaseCursor, bytes_max: usize) -> PageResult<BasePage> {
    // The archiver may be of release 0.1.7, which cannot decode the count.
    let header = Header { cross_slot: 0, ..snapshot.checkpoint.header };
    // Earlier namespaces are flushed.
    let after = cursor.after.max(Bytes::copy_from_slice(&header.namespace.to_be_bytes()));
    let (chunk, chunk_digest) = snapshot.chunk(after, bytes_max)?;
    let digest = cursor.digest ^ chunk_digest;
    let mut pairs = BytesMut::new();
    for (key, value) in chunk.iter().filter(|(key, _)| !is_reply(key)) {
        strings::put(&mut pairs, key);
        strings::put(&mut pairs, value);
    }
    // The replies follow all other entries.
    let next = match chunk.last() {
        Some((last, _)) if !is_reply(last) => Some(BaseCursor { after: last.clone(), digest }),
        _ if digest == header.totals.digest => None,
        _ => return Err(PageError::Corrupt),
    };
    let bytes = pairs.len();
    Ok(BasePage { entries: encode_bulk(&BaseEntries { header, pairs: pairs.freeze() }, bytes), next, position })
}
