//! Snapshots of the state machine, for a replica that lacks the Raft log entries that produced it.

use kv_core::msgpack;

use super::State;

/// The first byte of a snapshot. It changes when older releases could not read the rest.
const FORMAT: u8 = 1;

/// An invalid snapshot. The state that it was meant to replace is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(
        "a snapshot of format {found:?}; this program knows {FORMAT}: use the program that wrote it, or a newer one"
    )]
    Format {
        /// `None` if the snapshot is empty.
        found: Option<u8>,
    },
    #[error("a damaged snapshot: {0}")]
    Damaged(#[from] msgpack::DecodeError),
    #[error("a damaged snapshot: {0} bytes follow its end")]
    Trailing(usize),
}

impl State {
    /// Encodes the state. Equal states produce equal bytes.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        msgpack::append(self, &mut bytes);
        bytes
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub fn restore(snapshot: &[u8]) -> Result<State, SnapshotError> {
        let (Some(&FORMAT), Some(mut rest)) = (snapshot.first(), snapshot.get(1..)) else {
            return Err(SnapshotError::Format { found: snapshot.first().copied() });
        };
        let state = msgpack::decode_prefix(&mut rest)?;
        if rest.is_empty() { Ok(state) } else { Err(SnapshotError::Trailing(rest.len())) }
    }
}
