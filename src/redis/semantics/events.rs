//! The keyspace notifications of single-key commands.

use super::entry::Entry;

/// What a command publishes if it has changed its key. One that removes the key also publishes `del`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    None,
    /// In the class of the key's type.
    Named(&'static str),
    /// `expire` or `persist`.
    Ttl,
    Restore,
    /// That of the client's command, of which this one is a part.
    OfWhole,
}

/// What the last command did besides its usual event.
#[derive(Clone, Default, Debug)]
pub struct EventDetails {
    pub replacement: Option<Event>,
    pub second: Option<&'static str>,
    pub changes_ttl: bool,
    pub overwrites: bool,
}

pub fn overwrite_events(old_type: Option<&str>, new_type: &str) -> impl Iterator<Item = (u8, &'static str)> + use<> {
    let count = old_type.map_or(0, |old_type| 1 + usize::from(old_type != new_type));
    [(b'o', "overwritten"), (b'c', "type_changed")].into_iter().take(count)
}

/// Each event's letter in `notify-keyspace-events` and its name, in the order in which Redis publishes them.
pub fn events_of(own: Event, whole: Event, old_type: Option<&str>, entry: &Entry) -> Vec<(u8, String)> {
    let EventDetails { replacement, second, changes_ttl, overwrites } = entry.events;
    let record = entry.peek().ok().flatten();
    let new_type = record.map(|record| record.value.type_name());
    let class = match new_type.or(old_type) {
        _ if !entry.is_modified() => return vec![],
        Some("string") => b'$',
        Some("stream") => b't',
        Some(name) if kv_modules::named(name).is_some() => b'd',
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
