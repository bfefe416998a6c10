//! Keys whose queues are paused for all requests but those of one command, such as `RENAME`.
//!
//! A hold exists only in the memory of the primary that runs the queue. It is lost with a change of primary, and does
//! not stop writes that bypass the queue, so its holder must still detect changes.

use std::collections::HashMap;
use std::time::Duration;

use kv_core::key::Key;
use kv_wire::peer::{Hold, HoldAction};

use crate::runtime::env::{Moment, now};

/// How long other requests wait for a holder that has failed.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// Each held key with its holder's token and the end of the hold.
#[derive(Default)]
pub(super) struct Holds {
    by_key: HashMap<Key, (u64, Moment)>,
    /// The number of holds at which the abandoned ones are removed.
    sweep_at: usize,
}

impl Holds {
    pub fn get(&self, key: &Key) -> Option<(u64, Moment)> {
        if self.by_key.is_empty() { None } else { self.by_key.get(key).copied() }
    }

    /// A request with this hold has had its turn.
    pub fn update(&mut self, key: &Key, Hold { token, action }: Hold) {
        let is_holder = self.get(key).is_some_and(|(holder, _)| holder == token);
        if action == HoldAction::Release && is_holder {
            self.end(key);
        } else if action == HoldAction::Acquire || is_holder {
            self.by_key.insert(key.clone(), (token, now() + HOLD_TIMEOUT));
        }
        if self.by_key.len() > self.sweep_at {
            // A holder's long round outlasts the timeout, and is followed by its renewal.
            self.by_key.retain(|_, (_, until)| until.elapsed() < 30 * HOLD_TIMEOUT);
            self.sweep_at = 2 * self.by_key.len();
        }
    }

    pub fn end(&mut self, key: &Key) {
        self.by_key.remove(key);
    }
}
