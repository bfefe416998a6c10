//! Matches tree events to watches.
//!
//! A watch persists until it is removed, and a notification means only *read again*. Notifications may be coalesced or
//! spurious, but every readable change must cause one. A client therefore adds its watch first, then reads, and reads
//! again after each notification.
//!
//! A replica that skips changes, by installing a snapshot or reconnecting, notifies [`Watches::all`].

use std::collections::{BTreeMap, BTreeSet};

use crate::tree::{Event, EventKind, Path};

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

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WatchId(u64);

/// The watches of one replica, indexed by path.
#[derive(Debug, Default)]
pub struct Watches {
    added: u64,
    by_path: BTreeMap<Path, BTreeMap<WatchId, Watched>>,
    paths: BTreeMap<WatchId, Path>,
}

impl Watches {
    pub fn add(&mut self, path: Path, watched: Watched) -> WatchId {
        self.added += 1;
        let id = WatchId(self.added);
        self.by_path.entry(path.clone()).or_default().insert(id, watched);
        self.paths.insert(id, path);
        id
    }

    /// Removes a watch, if it exists.
    pub fn remove(&mut self, id: WatchId) {
        let Some(path) = self.paths.remove(&id) else { return };
        if let Some(here) = self.by_path.get_mut(&path) {
            here.remove(&id);
            if here.is_empty() {
                self.by_path.remove(&path);
            }
        }
    }

    /// The watches that `events` trigger.
    pub fn concerned(&self, events: &[Event]) -> BTreeSet<WatchId> {
        let mut concerned = BTreeSet::new();
        for Event { path, kind } in events {
            let comes_or_goes = *kind != EventKind::Set;
            self.collect(path, |watched| watched != Watched::Children || comes_or_goes, &mut concerned);
            for (distance, above) in path.ancestors().enumerate() {
                let sees = |watched| match watched {
                    Watched::Node => false,
                    Watched::Children => distance == 0 && comes_or_goes,
                    Watched::Subtree => true,
                };
                self.collect(&above, sees, &mut concerned);
            }
        }
        concerned
    }

    pub fn all(&self) -> impl Iterator<Item = WatchId> {
        self.paths.keys().copied()
    }

    fn collect(&self, path: &Path, sees: impl Fn(Watched) -> bool, into: &mut BTreeSet<WatchId>) {
        let here = self.by_path.get(path).into_iter().flatten();
        into.extend(here.filter(|(_, watched)| sees(**watched)).map(|(id, _)| *id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::path;

    const PATHS: [&str; 4] = ["/", "/a", "/a/b", "/a/b/c"];
    const ALL: [Watched; 3] = [Watched::Node, Watched::Children, Watched::Subtree];

    /// Adds every kind of watch on every path, and returns those that the event triggers as `path kind`.
    fn told(kind: EventKind, at: &str) -> Vec<String> {
        let mut watches = Watches::default();
        let mut names = BTreeMap::new();
        for (watched, on) in ALL.into_iter().flat_map(|watched| PATHS.map(|on| (watched, on))) {
            names.insert(watches.add(path(on), watched), format!("{on} {watched:?}"));
        }
        let concerned = watches.concerned(&[Event { path: path(at), kind }]);
        concerned.into_iter().map(|id| names[&id].clone()).collect()
    }

    #[test]
    fn a_set_concerns_the_node_and_the_subtrees_around_it() {
        let expected = ["/a/b Node", "/ Subtree", "/a Subtree", "/a/b Subtree"];
        assert_eq!(told(EventKind::Set, "/a/b"), expected);
    }

    #[test]
    fn coming_and_going_concerns_the_children_of_the_parent_as_well() {
        let expected = ["/a/b Node", "/a Children", "/a/b Children", "/ Subtree", "/a Subtree", "/a/b Subtree"];
        assert_eq!(told(EventKind::Created, "/a/b"), expected);
        assert_eq!(told(EventKind::Deleted, "/a/b"), expected);
    }

    #[test]
    fn names_that_begin_alike_are_others() {
        assert_eq!(told(EventKind::Created, "/ab"), ["/ Children", "/ Subtree"]);
    }

    #[test]
    fn watches_persist_and_coalesce_events() {
        let mut watches = Watches::default();
        let (one, other) = (watches.add(path("/a"), Watched::Subtree), watches.add(path("/a"), Watched::Node));
        let set = |at: &str| Event { path: path(at), kind: EventKind::Set };
        let events = [set("/a"), set("/a"), set("/a/b")];
        assert_eq!(Vec::from_iter(watches.concerned(&events)), [one, other]);
        watches.remove(one);
        watches.remove(one);
        assert_eq!(Vec::from_iter(watches.concerned(&events)), [other]);
        assert_eq!(Vec::from_iter(watches.all()), [other]);
        watches.remove(other);
        assert!(watches.by_path.is_empty() && watches.concerned(&events).is_empty());
    }
}
