//! The registry's part in rebuilding a damaged store: the lock that allows one rebuild at a time, the conditions under
//! which the cluster can do without the store, and the report for operators.

use std::collections::BTreeSet;

use kv_core::id::{NodeId, StoreId};
use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::error::Error;
use super::records::RingMember;
use super::view::View;
use super::{access, paths};
use crate::api::Session;
use crate::tree::CreateMode;

/// Ephemeral. Once its holder has stopped, that store is down or being replaced, which is an [`Obstacle`] too.
const LOCK: &str = "/kv/rebuild-lock";

/// Why a damaged store cannot be replaced now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("it has the only copy of its keys")]
    OnlyCopy,
    #[error("it has the only copy of some keys of bucket {0}")]
    UnreplicatedBucket(String),
    #[error("the coordination service would have no majority without it")]
    NeededVoter,
    #[error("node {0}, which has some of the same partitions, is down")]
    NodeDown(NodeId),
    #[error("a rebalance is running")]
    Rebalance,
}

/// Returns the members that `store` can be rebuilt from. `voters` are those of the embedded service, if it is used.
pub fn sources(view: &View, store: StoreId, voters: &[StoreId]) -> Result<Vec<RingMember>, Obstacle> {
    let mut owned = view.ring.named_slices();
    owned.retain(|slice| slice.owners.contains(&store));
    if owned.iter().any(|slice| slice.owners.len() == 1) {
        return Err(Obstacle::OnlyCopy);
    }
    let unreplicated = view.buckets.iter().find(|(_, bucket)| bucket.n == Some(1));
    if let Some((name, _)) = unreplicated.filter(|_| !owned.is_empty()) {
        return Err(Obstacle::UnreplicatedBucket(name.clone()));
    }
    if view.running().is_some() {
        return Err(Obstacle::Rebalance);
    }
    let primaries = BTreeSet::from_iter(owned.iter().flat_map(|slice| &slice.owners));
    let others = || view.ring.members.iter().filter(|member| member.store != store);
    let sources = Vec::from_iter(others().filter(|member| primaries.contains(&member.store)).cloned());
    if let Some(down) = sources.iter().find(|member| !view.is_live(member)) {
        return Err(Obstacle::NodeDown(down.node));
    }
    let other_voters = others().filter(|member| voters.contains(&member.store) && view.is_live(member)).count();
    if voters.contains(&store) && 2 * other_voters <= voters.len() {
        return Err(Obstacle::NeededVoter);
    }
    Ok(sources)
}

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

/// Says why a running node has not rebuilt its damaged store yet. Ephemeral.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DamageReport {
    pub damage: String,
    /// Includes what an operator can do.
    pub obstacle: String,
}

impl DamageReport {
    /// Followed by the node's ID.
    pub const PATH_PREFIX: &str = "/kv/damage-";

    pub fn path(node: NodeId) -> String {
        format!("{}{node}", DamageReport::PATH_PREFIX)
    }

    #[boxed]
    pub async fn publish(&self, session: &dyn Session, node: NodeId) -> Result<(), Error> {
        let path = paths::path(&DamageReport::path(node))?;
        let change = match access::read::<DamageReport>(session, &path).await? {
            Some(published) if published.value == *self => return Ok(()),
            Some(published) => access::set(path, self, &published.stat)?,
            None => access::create(path, self, CreateMode::Ephemeral)?,
        };
        access::write(session, vec![change]).await.map(drop)
    }
}
