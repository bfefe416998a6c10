//! Derives the notifications of a command from what it did to its key.

use super::Entry;
use crate::semantics::events::{Event, EventDetails, overwrite_events};

impl Entry<'_> {
    /// Each event's letter in `notify-keyspace-events` and its name, in the order in which Redis publishes them.
    pub fn notifications(&self, own: Event, whole: Event, old_type: Option<&str>) -> Vec<(u8, String)> {
        let EventDetails { replacement, second, changes_ttl, overwrites } = self.events;
        let record = self.peek().ok().flatten();
        let new_type = record.map(|record| record.value.type_name());
        let class = match new_type.or(old_type) {
            _ if !self.is_modified() => return vec![],
            Some("string") => b'$',
            Some("stream") => b't',
            Some(name) if kv_module_types::named(name).is_some() => b'd',
            Some(name) => name.as_bytes()[0],
            // It has created a hash whose fields had already expired.
            None if second == Some("hdel") => {
                let events = [(b'n', "new"), (b'h', "hset"), (b'h', "hdel"), (b'g', "del")];
                return events.map(|(class, name)| (class, name.into())).into();
            }
            None => return vec![],
        };
        let overwritten = new_type.filter(|_| overwrites).into_iter().flat_map(|new| overwrite_events(old_type, new));
        let mut events = Vec::from_iter(overwritten);
        match (replacement.unwrap_or(own), whole, record) {
            (Event::Named(name), ..) | (Event::OfWhole, Event::Named(name), Some(_)) => events.push((class, name)),
            (Event::Restore, _, Some(_)) => events.insert(0, (b'g', "restore")),
            _ => {}
        }
        events.extend(second.map(|name| (class, name)));
        match record.map(|record| record.expires_ms) {
            None => events.push((b'g', "del")),
            _ if !changes_ttl && own != Event::Ttl => {}
            Some(None) => events.push((b'g', "persist")),
            Some(Some(_)) => events.push((b'g', "expire")),
        }
        events.into_iter().map(|(class, name)| (class, name.replace('|', "-"))).collect()
    }
}
