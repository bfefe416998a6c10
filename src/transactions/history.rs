//! Reads the history of a shard from any replica: a physical snapshot (`base`), and then the applied `batches` after
//! it. A [`replay`] builds the state at some point from those pages.
//!
//! A reader holds its own position, and a replica knows nothing of it. The leader only keeps more of the log while any
//! reader exists (`retention`), so a reader never delays a write. A reader that falls too far behind finds a gap, and
//! needs a new base.
//!
//! The recorded replies are left out. Archives store the pages, so their encoding is part of the archive's format.

pub(crate) mod base;
pub(crate) mod batches;
pub mod pages;
pub mod replay;
pub(crate) mod retention;

use kv_wire::history::Position;

use crate::state::{Header, keys};

/// `position` with the state that `header` describes.
pub(crate) fn at_header(position: Position, header: &Header) -> Position {
    Position {
        term: header.batch.term,
        batch: header.batch.number,
        log_bytes: header.log_bytes,
        digest: header.totals.digest,
        namespace: header.namespace,
        keys: header.totals.keys,
        ..position
    }
}

fn is_reply(key: &[u8]) -> bool {
    key.starts_with(&keys::REPLY_NAMESPACE.to_be_bytes())
}
