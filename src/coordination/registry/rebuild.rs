//! The registry's part in rebuilding a damaged store: the lock that allows one rebuild at a time, and the reports for
//! operators.

use std::collections::BTreeMap;

use kv_core::id::NodeId;
use kv_core::recovery::DamageReport;
use kv_wire::boxed;

use super::error::Error;
use super::{access, paths};
use crate::api::Session;
use crate::tree::CreateMode;

/// Ephemeral. Once its holder has stopped, that store is down or being replaced, which stops other rebuilds too.
const LOCK: &str = "/kv/rebuild-lock";

/// Takes the lock unless another session has it. Later reads see everything that the previous holder did.
#[boxed]
pub async fn try_lock(session: &dyn Session, node: NodeId) -> Result<bool, Error> {
    let path = paths::path(LOCK)?;
    session.sync().await?;
    if session.exists(&path).await?.value.is_none() {
        access::write(session, vec![access::create(path, &node, CreateMode::Ephemeral)?]).await?;
    }
    has_lock(session).await
}

pub async fn unlock(session: &dyn Session) -> Result<(), Error> {
    if has_lock(session).await? {
        session.delete(&paths::path(LOCK)?, None).await?;
    }
    Ok(())
}

async fn has_lock(session: &dyn Session) -> Result<bool, Error> {
    let stat = session.exists(&paths::path(LOCK)?).await?.value;
    Ok(stat.is_some_and(|stat| stat.owner == Some(session.id())))
}

/// Followed by a node's ID. Ephemeral.
pub const DAMAGE_PREFIX: &str = "/kv/damage-";

pub fn damage_path(node: NodeId) -> String {
    format!("{DAMAGE_PREFIX}{node}")
}

#[boxed]
pub async fn publish_damage(session: &dyn Session, node: NodeId, report: &DamageReport) -> Result<(), Error> {
    let path = paths::path(&damage_path(node))?;
    let change = match access::read::<DamageReport>(session, &path).await? {
        Some(published) if published.value == *report => return Ok(()),
        Some(published) => access::set(path, report, &published.stat)?,
        None => access::create(path, report, CreateMode::Ephemeral)?,
    };
    access::write(session, vec![change]).await.map(drop)
}

#[boxed]
pub async fn damage_reports(session: &dyn Session) -> Result<BTreeMap<NodeId, DamageReport>, Error> {
    let mut reports = BTreeMap::new();
    for path in access::with_prefix(session, DAMAGE_PREFIX).await? {
        let Ok(node) = path[DAMAGE_PREFIX.len()..].parse().map(NodeId) else { continue };
        let Some(report) = access::read::<DamageReport>(session, &paths::path(&path)?).await? else { continue };
        // The report of a killed process outlasts it, and its step must not be applied to the node's next store.
        let live = session.exists(&paths::live(node)?).await?.value;
        if live.is_some_and(|live| live.owner == report.stat.owner) {
            reports.insert(node, report.value);
        }
    }
    Ok(reports)
}
