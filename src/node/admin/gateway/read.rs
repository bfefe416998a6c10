//! Reads a znode, its children or its whole subtree.

use kv_coordination::api::{Error, Session};
use kv_coordination::tree::{Path, Refusal, Revision, Stat};
use kv_wire::tree::{NodeStat, TreeAnswer, TreeNode};

/// Names per recursive listing or watch.
pub(super) const LISTED_MAX: usize = 10_000;
/// The size of a listing of one znode's children. A backup needs all of them, and listings have no cursor.
const CHILDREN_BYTES_MAX: usize = 16 << 20;

pub(super) async fn get(session: &dyn Session, path: &Path) -> Result<TreeAnswer, Error> {
    let read = session.get(path).await?;
    Ok(TreeAnswer::Node(TreeNode {
        path: path.to_string(),
        data: read.value.data,
        stat: stat(&read.value.stat),
        revision: read.revision.0,
    }))
}

pub(super) async fn list(session: &dyn Session, path: &Path) -> Result<TreeAnswer, Error> {
    let read = session.children(path).await?;
    let mut names = read.value.names;
    let (all, mut bytes) = (names.len(), 0);
    names.retain(|name| {
        bytes += name.len() + size_of::<String>();
        bytes <= CHILDREN_BYTES_MAX
    });
    let left_off = names.len() < all;
    Ok(TreeAnswer::Listing { stat: stat(&read.value.stat), names, left_off, revision: read.revision.0 })
}

/// Lists all descendants, with paths relative to `path`.
pub(super) async fn list_all(session: &dyn Session, path: &Path) -> Result<TreeAnswer, Error> {
    let walk = walk(session, path, LISTED_MAX + 1).await?;
    let relative = |below: &Path| below.as_str()[path.as_str().len()..].trim_start_matches('/').to_string();
    let mut nodes = walk.nodes.iter();
    let Some((top, top_stat)) = nodes.next() else { return Err(Refusal::NoNode { path: path.clone() }.into()) };
    debug_assert_eq!(top, path);
    Ok(TreeAnswer::Listing {
        stat: stat(top_stat),
        names: nodes.map(|(below, _)| relative(below)).collect(),
        left_off: walk.left_off,
        revision: walk.revision.0,
    })
}

/// A subtree read one znode at a time. It is not an atomic snapshot.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// In depth-first order, with children sorted by name. Empty if the root does not exist.
    pub nodes: Vec<(Path, Stat)>,
    /// Whether the limit cut the walk short.
    pub left_off: bool,
    /// The newest revision that was read.
    pub revision: Revision,
}

/// Reads at most `most` znodes, starting at `top`. Skips znodes that are deleted meanwhile.
pub(super) async fn walk(session: &dyn Session, top: &Path, most: usize) -> Result<Walk, Error> {
    let mut walk = Walk::default();
    let mut ahead = vec![top.clone()];
    while let Some(path) = ahead.pop() {
        if walk.nodes.len() == most {
            walk.left_off = true;
            break;
        }
        let read = match session.children(&path).await {
            Ok(read) => read,
            Err(Error::Refused(Refusal::NoNode { .. })) => continue,
            Err(error) => return Err(error),
        };
        walk.revision = walk.revision.max(read.revision);
        // Names from the service always form valid paths.
        ahead.extend(read.value.names.iter().rev().filter_map(|name| path.child(name).ok()));
        walk.nodes.push((path, read.value.stat));
    }
    Ok(walk)
}

/// Converts znode metadata to its wire form.
pub(super) fn stat(stat: &Stat) -> NodeStat {
    NodeStat {
        created: stat.created.0,
        modified: stat.modified.0,
        version: stat.version,
        children_version: stat.children_version,
        owner: stat.owner.map(|session| session.0),
        data_bytes: stat.data_bytes,
        children: stat.children,
    }
}
