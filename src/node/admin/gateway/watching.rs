//! Long-polling watches: a client sends the state it last saw and waits for a different one.
//!
//! The watch is set before the read, so a change between the read and the wait is not missed. Changes are detected by
//! comparing digests, so spurious wake-ups and reverted changes are not reported.

use futures_util::future::select_all;
use kv_coordination::api::{Error, Session};
use kv_coordination::tree::{Path, Refusal};
use kv_coordination::watch::Watched as Scope;
use kv_wire::tree::{NodeStat, Seen, Watched, WatchedNode};
use xxhash_rust::xxh3::Xxh3;

use super::read::{stat, walk};

/// The largest subtree that can be watched. The whole subtree is read again on each change.
pub(super) const WATCHED_MAX: usize = 1_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum WatchError {
    #[error(transparent)]
    Service(#[from] Error),
    #[error("the subtree has more than {WATCHED_MAX} znodes; watch a smaller subtree")]
    TooMany,
}

/// Returns as soon as the watched state differs from `seen`. Cancel-safe.
pub(super) async fn watch(
    session: &dyn Session,
    path: &Path,
    subtree: bool,
    seen: Option<Seen>,
) -> Result<Watched, WatchError> {
    // A single znode needs two watches: one for its data and one for its children.
    let scopes: &[Scope] = if subtree { &[Scope::Subtree] } else { &[Scope::Node, Scope::Children] };
    let mut watches = vec![];
    for scope in scopes {
        watches.push(session.watch(path, *scope).await?);
    }
    loop {
        let mut watched = read(session, path, subtree).await?;
        if seen.is_some_and(|seen| watched.seen.revision < seen.revision) {
            // The client last asked a node that was further ahead. That state was committed, so a sync catches up with
            // it.
            session.sync().await?;
            watched = read(session, path, subtree).await?;
        }
        if seen.is_none_or(|seen| watched.seen.digest != seen.digest) {
            return Ok(watched);
        }
        let (changed, ..) = select_all(watches.iter_mut().map(|watch| watch.changed())).await;
        changed?;
    }
}

async fn read(session: &dyn Session, path: &Path, subtree: bool) -> Result<Watched, WatchError> {
    let (mut nodes, mut children, mut revision) = (vec![], vec![], 0);
    if subtree {
        let walk = walk(session, path, WATCHED_MAX).await?;
        if walk.left_off {
            return Err(WatchError::TooMany);
        }
        revision = walk.revision.0;
        let node = |(path, found): &(Path, _)| WatchedNode { path: path.to_string(), data: None, stat: stat(found) };
        nodes = walk.nodes.iter().map(node).collect();
    } else if let Some(read) = present(session.get(path).await)? {
        let node = WatchedNode { path: path.to_string(), data: Some(read.value.data), stat: stat(&read.value.stat) };
        nodes.push(node);
        revision = read.revision.0;
        if let Some(read) = present(session.children(path).await)? {
            children = read.value.names;
            children.truncate(super::read::LISTED_MAX);
            revision = revision.max(read.revision.0);
        }
    }
    let digest = digest(&nodes, &children, subtree);
    Ok(Watched { seen: Seen { revision, digest }, nodes, children })
}

/// Maps a missing znode to `None`.
fn present<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(Error::Refused(Refusal::NoNode { .. })) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A digest of the watched state that is the same on every node. Data is represented by its revision.
fn digest(nodes: &[WatchedNode], children: &[String], subtree: bool) -> u64 {
    let mut hash = Xxh3::new();
    let mut text = |text: &str| {
        hash.update(&(text.len() as u64).to_le_bytes());
        hash.update(text.as_bytes());
    };
    for WatchedNode { path, stat: NodeStat { created, modified, version, .. }, .. } in nodes {
        text(path);
        text(&format!("{created} {modified} {version}"));
    }
    text(if subtree { "subtree" } else { "node" });
    children.iter().for_each(|name| text(name));
    hash.digest()
}
