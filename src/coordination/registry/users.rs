//! User updates, and tracking which nodes have applied them.
//!
//! All users are in one record, so a node applies each version atomically. After persisting a version, a node publishes
//! its number in its live entry.

use kv_core::access::{UserChange, Users};
use kv_core::id::NodeId;
use kv_core::mutant;
use kv_core::sort::ColdSort;
use kv_wire::boxed;

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::records::StoreState;
use super::view::View;
use super::{paths, register};
use crate::api::Session;
use crate::tree::Tree;

/// The record's size limit, well below every provider's limit for one write.
pub const RECORD_BYTES_MAX: usize = 512 << 10;

/// Applies `change` to a user and returns all users. An invalid change fails with [`Error::Invalid`].
#[boxed]
pub async fn change(session: &dyn Session, name: &str, change: &UserChange) -> Result<Users, Error> {
    let path = paths::path(paths::USERS)?;
    let invalid = |reason: String| Error::Invalid { reason: format!("user '{}': {reason}", name.escape_debug()) };
    let mut sent = None::<Users>;
    // The user may have just been added through another node.
    session.sync().await?;
    for _ in 0..ATTEMPTS_MAX {
        let (users, stat) = access::read_or_default::<Users>(session, &path).await?;
        // An earlier attempt with an unknown outcome was applied.
        if sent.is_some_and(|sent| users.version >= sent.version && users.has_same_user(name, &sent)) {
            return Ok(users);
        }
        if users.acl_users().contains_key(name) && *change != UserChange::Remove {
            return Err(invalid("the user exists and has ACL rules; change it with ACL SETUSER".into()));
        }
        let changed = users.changed(name, change).map_err(|bad| invalid(bad.to_string()))?;
        let bytes = access::encode(&path, &changed)?.len();
        let grows = matches!(change, UserChange::Add(_) | UserChange::Grant(_));
        if grows && bytes > RECORD_BYTES_MAX {
            return Err(invalid(format!("users and permissions would exceed {RECORD_BYTES_MAX} bytes; remove some")));
        }
        let write = access::put(path.clone(), &changed, stat.as_ref())?;
        if access::write(session, vec![write]).await? == WriteOutcome::Applied {
            return Ok(changed);
        }
        sent = Some(changed);
    }
    Err(Error::Contended { path: paths::USERS })
}

/// Like [`change`], for any number of users. It writes nothing if they stay the same.
#[boxed]
pub async fn update(
    session: &dyn Session,
    change: &(dyn Fn(&mut Users) -> Result<(), String> + Sync),
) -> Result<Users, Error> {
    let path = paths::path(paths::USERS)?;
    let mut sent = None;
    session.sync().await?;
    for _ in 0..ATTEMPTS_MAX {
        let (users, stat) = access::read_or_default::<Users>(session, &path).await?;
        // An earlier attempt with an unknown outcome was applied.
        if sent.as_ref() == Some(&users) {
            return Ok(users);
        }
        let mut changed = users.clone();
        change(&mut changed).map_err(|reason| Error::Invalid { reason })?;
        if changed == users {
            return Ok(users);
        }
        changed.version += 1;
        let bytes = access::encode(&path, &changed)?.len();
        if bytes > RECORD_BYTES_MAX && bytes > access::encode(&path, &users)?.len() {
            let reason = format!("no user was changed: together they would exceed {RECORD_BYTES_MAX} bytes");
            return Err(Error::Invalid { reason });
        }
        let write = access::put(path.clone(), &changed, stat.as_ref())?;
        if access::write(session, vec![write]).await? == WriteOutcome::Applied {
            return Ok(changed);
        }
        sent = Some(changed);
    }
    Err(Error::Contended { path: paths::USERS })
}

/// The version of the users in a replica's own state, which is available without a leader.
pub fn version_in(tree: &Tree) -> Result<u64, Error> {
    let path = paths::path(paths::USERS)?;
    let Ok(content) = tree.get(&path) else { return Ok(0) };
    Ok(access::decode::<Users>(&path, &content.data)?.version)
}

/// Publishes the version of the users that `node` enforces.
#[boxed]
pub async fn acknowledge(session: &dyn Session, node: NodeId, version: u64) -> Result<(), Error> {
    register::amend(session, node, |live| live.users = (version > 0).then_some(version)).await.map(drop)
}

/// The nodes that may still enforce an older version, each with a reason. Includes nodes without a session, which may
/// be partitioned and still serving.
pub fn missing(view: &View, version: u64) -> Vec<(NodeId, String)> {
    let mut missing = vec![];
    for (store, record) in view.stores.iter().filter(|_| version > 0) {
        let live = view.live.get(&record.node).filter(|live| live.store == *store);
        let why = match (live, record.state) {
            (Some(live), _) if live.users >= Some(version) => continue,
            (Some(_), _) => {
                "it has not confirmed: it may be down, unreachable, out of disk space, or on a release without users"
            }
            (None, _) if mutant!(AwaitOnlyLiveNodes) => continue,
            (None, StoreState::Member) => "it is down or cannot reach the coordination service",
            (None, StoreState::Removed) => {
                "it was removed but may still be running; if it is permanently lost, run `kv-cli cluster forget`"
            }
            (None, _) => continue,
        };
        missing.push((record.node, why.into()));
    }
    missing.cold_sort();
    missing
}
