//! Matches tree events to watches.
//!
//! A watch persists until it is removed, and a notification means only *read again*. Notifications may be coalesced or
//! spurious, but every readable change must cause one. A client therefore adds its watch first, then reads, and reads
//! again after each notification.
//!
//! A replica that skips changes, by installing a snapshot or reconnecting, notifies all its watches.

use crate::tree::Path;

/// The events that a watch reports. The znode need not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Watched {
    /// The znode is created, set or deleted.
    Node,
    /// The znode is created or deleted, or gains or loses a child.
    Children,
    /// Any event at or below the znode.
    Subtree,
}

impl Watched {
    /// Whether an event at `changed` triggers a watch on `path`. `comes_or_goes` is false if only the data was set.
    pub(crate) fn is_triggered(self, path: &Path, changed: &str, comes_or_goes: bool) -> bool {
        let mut names = changed.split_terminator('/');
        if !path.as_str().split_terminator('/').all(|name| names.next() == Some(name)) {
            return false;
        }
        let depth = names.count();
        match self {
            Watched::Node => depth == 0,
            Watched::Children => depth <= 1 && comes_or_goes,
            Watched::Subtree => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::path;

    const PATHS: [&str; 4] = ["/", "/a", "/a/b", "/a/b/c"];
    const ALL: [Watched; 3] = [Watched::Node, Watched::Children, Watched::Subtree];

    /// Tries every kind of watch on every path, and returns those that the event triggers as `path kind`.
    fn told(at: &str, comes_or_goes: bool) -> Vec<String> {
        let watches = ALL.into_iter().flat_map(|watched| PATHS.map(|on| (watched, on)));
        let triggered = watches.filter(|(watched, on)| watched.is_triggered(&path(on), at, comes_or_goes));
        triggered.map(|(watched, on)| format!("{on} {watched:?}")).collect()
    }

    #[test]
    fn a_set_concerns_the_node_and_the_subtrees_around_it() {
        assert_eq!(told("/a/b", false), ["/a/b Node", "/ Subtree", "/a Subtree", "/a/b Subtree"]);
        assert_eq!(told("/", false), ["/ Node", "/ Subtree"]);
    }

    #[test]
    fn coming_and_going_concerns_the_children_of_the_parent_as_well() {
        let expected = ["/a/b Node", "/a Children", "/a/b Children", "/ Subtree", "/a Subtree", "/a/b Subtree"];
        assert_eq!(told("/a/b", true), expected);
    }

    #[test]
    fn names_that_begin_alike_are_others() {
        assert_eq!(told("/ab", true), ["/ Children", "/ Subtree"]);
    }
}
