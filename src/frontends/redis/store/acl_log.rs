//! The entries of `ACL LOG`: this node's recent denials by ACL rules, and its failed logins.

use std::collections::VecDeque;

use bytes::Bytes;
use kv_core::access::Need;
use kv_node::clients::access::Caller;
use kv_resp::Reply;

use super::acl::{Denial, DenialReason};
use super::excerpt::REDACTED;

pub const CAPACITY_MAX: usize = 10_000;
const DEFAULT_CAPACITY: usize = 128;
/// As in Redis, an event joins an equal one among this many entries, if that was updated within this time.
const GROUPED_ENTRIES: usize = 10;
const GROUPED_MS: u64 = 60_000;

#[derive(PartialEq, Eq)]
pub struct Event {
    pub denial: Denial,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    pub user: String,
}

struct Entry {
    event: Event,
    /// Of the first event.
    bucket: Bytes,
    id: usize,
    count: usize,
    client: String,
    created_ms: u64,
    updated_ms: u64,
}

impl Entry {
    fn object_for(&self, viewer: &Caller) -> Bytes {
        let Denial { reason, object } = &self.event.denial;
        let is_visible = match reason {
            _ if self.event.user == viewer.user_name() => true,
            DenialReason::Key => viewer.could(Need::SeeName(&self.bucket, object)),
            DenialReason::Channel => kv_node::redis::broker::may_see(viewer, object, None),
            _ => true,
        };
        if is_visible { object.clone() } else { REDACTED.into() }
    }
}

pub struct AclLog {
    /// Newest first.
    entries: VecDeque<Entry>,
    next_id: usize,
    capacity: usize,
}

impl Default for AclLog {
    fn default() -> AclLog {
        AclLog { entries: VecDeque::new(), next_id: 0, capacity: DEFAULT_CAPACITY }
    }
}

impl AclLog {
    pub fn add(&mut self, event: Event, bucket: Bytes, client: String, now_ms: u64) {
        let is_same = |entry: &Entry| entry.event == event && now_ms.abs_diff(entry.updated_ms) <= GROUPED_MS;
        let position = self.entries.iter().take(GROUPED_ENTRIES).position(is_same);
        let entry = match position.and_then(|position| self.entries.remove(position)) {
            Some(earlier) => Entry { count: earlier.count + 1, client, updated_ms: now_ms, ..earlier },
            None => {
                self.next_id += 1;
                Entry { event, bucket, id: self.next_id - 1, count: 1, client, created_ms: now_ms, updated_ms: now_ms }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(self.capacity);
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity.min(CAPACITY_MAX);
    }

    pub fn reply(&self, viewer: &Caller, count: usize, now_ms: u64) -> Reply {
        let describe = |entry: &Entry| {
            let age_s = now_ms.saturating_sub(entry.updated_ms) as f64 / 1000.0;
            Reply::map([
                ("count", Reply::count(entry.count)),
                ("reason", Reply::text(entry.event.denial.reason.name())),
                ("context", Reply::text(entry.event.context)),
                ("object", Reply::Bulk(entry.object_for(viewer))),
                ("username", Reply::text(&entry.event.user)),
                ("age-seconds", Reply::Double(age_s.to_string().into())),
                ("client-info", Reply::text(entry.client.trim_end())),
                ("entry-id", Reply::count(entry.id)),
                ("timestamp-created", Reply::Integer(entry.created_ms.cast_signed())),
                ("timestamp-last-updated", Reply::Integer(entry.updated_ms.cast_signed())),
            ])
        };
        Reply::Array(self.entries.iter().take(count).map(describe).collect())
    }
}
