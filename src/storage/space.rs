//! The ordered maps of an engine: one for each pattern of writes.
//!
//! The last four were one map in data directory format 3, so each key of theirs has a prefix that is unique among all
//! four. `docs/internals/formats.md` lists them.

const PAGES: &[u8] = b"pages/";
const REAP_QUEUE: &[u8] = b"reap/";
const CHANGE_LOG: &[u8] = b"changes/";
pub(crate) const GROUPS: &[u8] = b"groups/";
/// The prefixes of all keys of [`Space::ADDED`].
pub(crate) const ADDED_PREFIXES: [&[u8]; 4] = [CHANGE_LOG, GROUPS, PAGES, REAP_QUEUE];
/// A group's ID and a replica's incarnation precede the kind of a key.
const GROUP_KIND_AT: usize = GROUPS.len() + 2 * size_of::<u64>();
const GROUP_DATA: u8 = b'd';

/// A named, ordered map of byte strings in an engine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Space {
    /// Records, keyed by [`kv_core::key::Key::stored`].
    Objects,
    /// Hints, keyed by target store and key.
    Hints,
    /// The store's own metadata.
    Meta,
    /// The pages of collections in ordinary buckets.
    Pages,
    /// The records and pages of transactional buckets.
    Records,
    /// The reap queue, the change logs and the Raft logs, which are appended to and truncated.
    Queues,
}

impl Space {
    /// In the order of creation, which determines the directory names.
    pub const ALL: [Space; 6] =
        [Space::Objects, Space::Hints, Space::Meta, Space::Pages, Space::Records, Space::Queues];
    /// The spaces that data directory format 4 has split off from [`Space::Meta`].
    pub(crate) const ADDED: [Space; 3] = [Space::Pages, Space::Records, Space::Queues];

    /// The space of a key that is neither an object's nor a hint's.
    pub fn of(key: &[u8]) -> Space {
        if key.starts_with(GROUPS) {
            if key.get(GROUP_KIND_AT) == Some(&GROUP_DATA) { Space::Records } else { Space::Queues }
        } else if key.starts_with(PAGES) {
            Space::Pages
        } else if key.starts_with(REAP_QUEUE) || key.starts_with(CHANGE_LOG) {
            Space::Queues
        } else {
            Space::Meta
        }
    }

    /// Whether keys that start with `prefix` belong here. The engines assert it, because a key in another space would
    /// work in a new store, and be missing in that of a release.
    pub fn may_have(self, prefix: &[u8]) -> bool {
        match self {
            Space::Objects | Space::Hints => true,
            Space::Records if prefix.starts_with(GROUPS) && prefix.len() <= GROUP_KIND_AT => true,
            _ => prefix.is_empty() || Space::of(prefix) == self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_where_the_releases_have_stored_them() {
        for (key, spaces) in [
            (&b"pages/x"[..], &[Space::Pages][..]),
            (b"changes/x", &[Space::Queues]),
            (b"reap/x", &[Space::Queues]),
            (b"groups/1234567812345678l1", &[Space::Queues]),
            (b"groups/1234567812345678d1", &[Space::Records]),
            (b"groups/1234567812345678", &[Space::Records, Space::Queues]),
            (b"group-identities/1", &[Space::Meta]),
            (b"reaped", &[Space::Meta]),
        ] {
            let found = Vec::from_iter(Space::ALL[2..].iter().copied().filter(|space| space.may_have(key)));
            assert_eq!(found, spaces, "{}", key.escape_ascii());
        }
    }
}
