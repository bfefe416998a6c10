//! The znode tree, following ZooKeeper's data model.
//!
//! A znode has a [`Path`], up to 1 MiB of data, a version and children. It is *persistent* or *ephemeral*; an ephemeral
//! znode has no children and is deleted with the session that created it. A *sequential* znode's name ends in a number
//! that is unique under its parent.
//!
//! A write is an atomic list of [`Change`]s, each of which sees the previous ones. A write that changes anything
//! increments the [`Revision`] once and emits [`Event`]s.
//!
//! The tree is deterministic: it uses no clock, randomness or unordered maps. ZooKeeper's ACLs, quotas, TTLs and
//! container znodes are not implemented.

mod change;
mod generation;
mod limits;
mod node;
mod path;
mod stored;
#[cfg(test)]
mod tests;
mod transaction;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
pub use change::{Change, Event, EventKind, Outcome, Refusal};
pub use generation::{GENERATION_MAX, generation_of, in_generation};
pub use limits::{Limit, Limits};
use node::Node;
pub use node::{Content, CreateMode, Listing, Revision, SessionId, Stat};
pub use path::{Path, PathError, SEQUENCE_DIGITS};
use transaction::Transaction;

/// The fixed overhead per znode in [`Tree::bytes`].
const NODE_BYTES: u64 = 256;

/// All znodes at one revision. `children`, `owned` and `bytes` are derived from `nodes`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tree {
    revision: Revision,
    nodes: BTreeMap<Path, Node>,
    /// The child names of each znode that has any.
    children: BTreeMap<Path, BTreeSet<String>>,
    /// The ephemeral znodes of each session.
    owned: BTreeMap<SessionId, BTreeSet<Path>>,
    bytes: u64,
}

impl Default for Tree {
    fn default() -> Tree {
        let mut tree = Tree::without_root(Revision::default());
        tree.replace(Path::root(), Some(Node::new(Bytes::new(), None, Revision::default())));
        tree
    }
}

impl Tree {
    fn without_root(revision: Revision) -> Tree {
        Tree { revision, nodes: BTreeMap::new(), children: BTreeMap::new(), owned: BTreeMap::new(), bytes: 0 }
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The approximate size in memory and in a snapshot: paths, data, and 256 bytes per znode.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn get(&self, path: &Path) -> Result<Content, Refusal> {
        let node = self.node(path)?;
        Ok(Content { data: node.data.clone(), stat: self.stat_of(path, node) })
    }

    pub fn stat(&self, path: &Path) -> Option<Stat> {
        self.nodes.get(path).map(|node| self.stat_of(path, node))
    }

    pub fn children(&self, path: &Path) -> Result<Listing, Refusal> {
        let stat = self.stat_of(path, self.node(path)?);
        Ok(Listing { names: self.children.get(path).into_iter().flatten().cloned().collect(), stat })
    }

    /// A session's ephemeral znodes, in path order.
    pub fn owned(&self, session: SessionId) -> impl Iterator<Item = &Path> {
        self.owned.get(&session).into_iter().flatten()
    }

    /// Applies a session's write atomically.
    ///
    /// # Errors
    /// The [`Refusal`] of the first change that fails. The tree is then unchanged.
    pub fn apply(
        &mut self,
        session: SessionId,
        changes: Vec<Change>,
        limits: &Limits,
    ) -> Result<(Vec<Outcome>, Vec<Event>), Refusal> {
        let mut transaction = Transaction::begin(self, session);
        match transaction.run(changes, limits) {
            Ok(outcomes) => Ok((outcomes, transaction.commit())),
            Err(refusal) => {
                transaction.roll_back();
                Err(refusal)
            }
        }
    }

    /// Deletes a session's ephemeral znodes in one write.
    pub fn remove_owned(&mut self, session: SessionId) -> Vec<Event> {
        let owned: Vec<Path> = self.owned(session).cloned().collect();
        let mut transaction = Transaction::begin(self, session);
        owned.into_iter().for_each(|path| transaction.remove(path));
        transaction.commit()
    }

    fn node(&self, path: &Path) -> Result<&Node, Refusal> {
        self.nodes.get(path).ok_or_else(|| Refusal::NoNode { path: path.clone() })
    }

    fn stat_of(&self, path: &Path, node: &Node) -> Stat {
        node.stat(self.child_count(path))
    }

    fn child_count(&self, path: &Path) -> usize {
        self.children.get(path).map_or(0, BTreeSet::len)
    }

    /// Inserts, replaces or removes a znode, and returns the previous one. All such updates go through here to keep the
    /// derived fields consistent.
    fn replace(&mut self, path: Path, node: Option<Node>) -> Option<Node> {
        let cost = |node: &Node| NODE_BYTES + (path.as_str().len() + node.data.len()) as u64;
        let (added, owner) = (node.as_ref().map_or(0, cost), node.as_ref().and_then(|node| node.owner));
        let is_there = node.is_some();
        let before = match node {
            Some(node) => self.nodes.insert(path.clone(), node),
            None => self.nodes.remove(&path),
        };
        self.bytes = self.bytes + added - before.as_ref().map_or(0, cost);
        if before.is_some() != is_there
            && let Some(parent) = path.parent()
        {
            set_member(&mut self.children, parent, path.name().to_owned(), is_there);
        }
        if let Some(session) = before.as_ref().and_then(|node| node.owner) {
            set_member(&mut self.owned, session, path.clone(), false);
        }
        if let Some(session) = owner {
            set_member(&mut self.owned, session, path, true);
        }
        before
    }
}

/// Adds `member` to the set for `key` or removes it, dropping empty sets.
fn set_member<K: Ord + Clone, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: K, member: V, is_in: bool) {
    let set = sets.entry(key.clone()).or_default();
    if is_in {
        set.insert(member);
    } else {
        set.remove(&member);
    }
    if set.is_empty() {
        sets.remove(&key);
    }
}
