//! Changing users, and telling which nodes go by a change.
//!
//! All users are one record, so a node has all of a version or nothing of it. Each node says in its live entry which version it goes by, once
//! that is on its disk.

use crate::coordination::api::Session;
use crate::coordination::tree::{Change, CreateMode};
use crate::core::access::{UserChange, Users};
use crate::core::id::NodeId;
use crate::mutant;

use super::access::{self, Attempts, Written};
use super::error::Error;
use super::records::StoreState;
use super::view::View;
use super::{paths, register};

/// Bytes of the record: well within what any provider takes in one write.
const RECORD_BYTES_MAX: usize = 512 << 10;

/// Changes a user; answers all of them as they are then.
///
/// # Errors
/// [`Error::Invalid`] if that cannot be, and those of the service.
pub async fn change(session: &dyn Session, name: &str, change: &UserChange) -> Result<Users, Error> {
    let path = paths::path(paths::USERS)?;
    let invalid = |reason: String| Error::Invalid { reason: format!("user '{}': {reason}", name.escape_debug()) };
    let (mut attempts, mut sent) = (Attempts::at(paths::USERS), None::<Users>);
    // The user may have been added through another node a moment ago.
    session.sync().await?;
    loop {
        attempts.another()?;
        let record = access::read::<Users>(session, &path).await?;
        let (users, expected) = record.map(|record| (record.value, Some(record.stat.version))).unwrap_or_default();
        // A write whose answer was lost has happened.
        if sent.is_some_and(|sent| users.version >= sent.version && users.by_name.get(name) == sent.by_name.get(name)) {
            return Ok(users);
        }
        let changed = users.changed(name, change).map_err(|bad| invalid(bad.to_string()))?;
        let (data, path) = (access::encode(&path, &changed)?, path.clone());
        let grows = matches!(change, UserChange::Add(_) | UserChange::Grant(_));
        if grows && data.len() > RECORD_BYTES_MAX {
            return Err(invalid(format!(
                "users and grants would take more than {RECORD_BYTES_MAX} bytes; remove some"
            )));
        }
        let write = match expected {
            Some(_) => Change::Set { path, data, expected },
            None => Change::Create { path, data, mode: CreateMode::Persistent },
        };
        if access::write(session, vec![write]).await? == Written::Yes {
            return Ok(changed);
        }
        sent = Some(changed);
    }
}

/// Says in the node's live entry by which version it goes.
///
/// # Errors
/// Those of the service.
pub async fn acknowledge(session: &dyn Session, node: NodeId, version: u64) -> Result<(), Error> {
    register::amend(session, node, |live| live.users = (version > 0).then_some(version)).await.map(drop)
}

/// The nodes that may go by users before this version, and why. One without a session is among them: it may be serving, cut off.
pub fn missing(view: &View, version: u64) -> Vec<(NodeId, String)> {
    let mut missing = vec![];
    for (store, record) in view.stores.iter().filter(|_| version > 0) {
        let live = view.live.get(&record.node).filter(|live| live.store == *store);
        let why = match (live, record.state) {
            (Some(live), _) if live.users >= Some(version) => continue,
            (Some(_), _) => "it has not confirmed: it may be down, cut off, out of disk, or of a release without users",
            (None, _) if mutant!(AwaitOnlyLiveNodes) => continue,
            (None, StoreState::Member) => "it is down, or cut off from the coordination service",
            (None, StoreState::Removed) => {
                "it was removed and may still run; `kv-cli cluster forget` says that it never will"
            }
            (None, _) => continue,
        };
        missing.push((record.node, why.into()));
    }
    missing.sort();
    missing
}
