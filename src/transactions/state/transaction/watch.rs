//! `WATCH`: finds out whether keys have changed since a client began to watch them.

use bytes::Bytes;
use foldhash::HashMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Abort, Transaction};
use crate::state::Dependency;

/// The state of a key when a client began to watch it. The client's node keeps it, so the leader needs no state for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchToken {
    Version(u64),
    Absent { creations: u64 },
}

impl Transaction {
    pub fn watch(&mut self, name: &Bytes) -> Result<WatchToken, Abort> {
        let token = self.current_token(name)?;
        let layers = self.layers.lock();
        // A token may count uncommitted creations only if its reply waits for them, because the next leader reuses the
        // numbers of those that are lost. Counting fewer is harmless if none of them concerns this key.
        let is_untouched = layers.speculation.dependency == Dependency::Committed
            && self.header.namespace == layers.header().namespace;
        let creations = layers.header().creations;
        drop(layers);
        match token {
            WatchToken::Absent { .. } if is_untouched => return Ok(WatchToken::Absent { creations }),
            WatchToken::Absent { .. } => self.depend_on_open_batch(),
            WatchToken::Version(_) => {}
        }
        Ok(token)
    }

    fn current_token(&mut self, name: &Bytes) -> Result<WatchToken, Abort> {
        let version = self.stored(name)?.map(|stored| stored.version);
        Ok(version.map_or(WatchToken::Absent { creations: self.header.creations }, WatchToken::Version))
    }

    /// Call it before the transaction writes.
    pub fn are_unchanged(&mut self, watched: &[(Bytes, WatchToken)]) -> Result<bool, Abort> {
        // A key that is still absent may have existed meanwhile. One pass over the creations checks all such keys.
        let mut absent = HashMap::default();
        for (name, since) in watched {
            match (*since, self.current_token(name)?) {
                (then, now) if then == now => {}
                (WatchToken::Absent { creations: then }, WatchToken::Absent { creations: now }) => {
                    let count = absent.entry(xxh3_64(name)).or_default();
                    *count = now.wrapping_sub(then).max(*count);
                }
                _ => return Ok(false),
            }
        }
        Ok(absent.is_empty() || !self.layers.lock().may_have_created(&absent)?)
    }
}
