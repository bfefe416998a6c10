//! Records of events that may have cost acknowledged writes. Status lists them, and no backup is pruned until an
//! operator has deleted them.

use std::collections::{BTreeMap, BTreeSet};

use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::access::{self, ATTEMPTS_MAX};
use super::error::Error;
use super::paths;
use super::reading::Versions;
use super::view::View;
use crate::api::Session;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LossRecord {
    /// A sentence without its period.
    pub description: String,
    pub since_ms: u64,
}

impl LossRecord {
    /// Followed by a name, such as `node-3`.
    pub const PATH_PREFIX: &str = "/kv/loss-";

    /// By path.
    #[boxed]
    pub async fn descriptions(session: &dyn Session) -> Result<BTreeMap<String, String>, Error> {
        let mut descriptions = BTreeMap::new();
        for path in access::with_prefix(session, LossRecord::PATH_PREFIX).await? {
            let description = match access::read::<LossRecord>(session, &paths::path(&path)?).await {
                Ok(Some(record)) => record.value.description,
                Ok(None) => continue,
                Err(Error::Malformed { .. }) => "The record of a loss cannot be read".into(),
                Err(error) => return Err(error),
            };
            descriptions.insert(path, description);
        }
        Ok(descriptions)
    }

    /// Replaces an earlier record of the same name.
    #[boxed]
    pub async fn publish(&self, session: &dyn Session, name: &str) -> Result<(), Error> {
        let path = paths::path(&format!("{}{name}", LossRecord::PATH_PREFIX))?;
        for _ in 0..ATTEMPTS_MAX {
            let change = access::put(path.clone(), self, session.exists(&path).await?.value.as_ref())?;
            if access::write(session, vec![change]).await? == access::WriteOutcome::Applied {
                return Ok(());
            }
        }
        Err(Error::Contended { path: LossRecord::PATH_PREFIX })
    }
}

/// The field of a store's record which says that its loss has been published.
const LOSS_PUBLISHED: &str = "loss_published";

/// Publishes, once, that lost stores may have had all copies of some writes. Returns whether that was due.
pub(super) async fn publish_lost_quorums(
    session: &dyn Session,
    view: &View,
    versions: &Versions,
    now_ms: u64,
) -> Result<bool, Error> {
    let stores = if view.has_lost_member() { view.copies().lost_quorums() } else { BTreeMap::new() };
    let mut changes = vec![];
    for store in stores.keys() {
        if let Some((mut record, stat)) = view.stores.get(store).cloned().zip(versions.stores.get(store))
            && record.rest.insert(LOSS_PUBLISHED.into(), true.into()).is_none()
        {
            changes.push(access::set(paths::store(*store)?, &record, stat)?);
        }
    }
    if changes.is_empty() {
        return Ok(false);
    }
    let nodes = Vec::from_iter(BTreeSet::from_iter(stores.values()).iter().map(ToString::to_string)).join(", ");
    let description = format!("The lost stores of node {nodes} may have had the only copies of some writes");
    LossRecord { description, since_ms: now_ms }.publish(session, "stores").await?;
    access::write(session, changes).await?;
    Ok(true)
}
