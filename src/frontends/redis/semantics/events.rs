//! The keyspace notifications of single-key commands.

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
