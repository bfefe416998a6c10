//! The connections of this node that have sent `MONITOR`.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::key::Key;
use kv_node::clients::access::Caller;

use super::connections::Inbox;
use super::excerpt::{may_see_arguments, redacted};

#[derive(Default)]
pub struct Monitors {
    is_active: AtomicBool,
    by_id: RwLock<BTreeMap<u64, (Caller, Arc<Inbox>)>>,
}

pub struct MonitoredCommand {
    /// The time, the database and the client's address.
    pub prefix: String,
    pub command: &'static str,
    pub words: Vec<Bytes>,
    pub only_key: Option<Key>,
}

impl Monitors {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    pub fn set(&self, id: u64, monitor: Option<(Caller, Arc<Inbox>)>) {
        let mut all = self.by_id.write().unwrap_or_else(PoisonError::into_inner);
        all.remove(&id);
        all.extend(monitor.map(|monitor| (id, monitor)));
        self.is_active.store(!all.is_empty(), Ordering::Relaxed);
    }

    /// Disconnects the monitors that have lost their permission.
    pub fn send(&self, MonitoredCommand { prefix, command, words, only_key }: &MonitoredCommand, bytes_max: usize) {
        let whole = LazyCell::new(|| line(prefix, words));
        for (viewer, inbox) in self.by_id.read().unwrap_or_else(PoisonError::into_inner).values() {
            if !viewer.could(Need::All(Right::Watch)) {
                inbox.kill();
            } else if may_see_arguments(viewer, command, only_key.as_ref()) {
                inbox.push_monitored(&whole, bytes_max);
            } else {
                inbox.push_monitored(&line(prefix, &redacted(command, words.len())), bytes_max);
            }
        }
    }
}

/// An encoded status reply.
fn line(prefix: &str, words: &[Bytes]) -> Vec<u8> {
    let mut line = format!("+{prefix}").into_bytes();
    for word in words {
        line.extend(b" \"");
        for byte in word {
            match byte {
                b'\'' => line.push(*byte),
                0x07 => line.extend(b"\\a"),
                0x08 => line.extend(b"\\b"),
                _ => line.extend(byte.escape_ascii()),
            }
        }
        line.push(b'"');
    }
    line.extend(b"\r\n");
    line
}
