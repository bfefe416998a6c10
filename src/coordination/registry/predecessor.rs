//! Finds the store that a node would replace by registering an empty data directory.

use kv_core::id::{NodeId, StoreId};
use kv_wire::boxed;

use super::access;
use super::error::Error;
use super::paths;
use super::place::{RegistryState, place};
use super::records::{Live, StoreRecord, StoreState};
use super::register::{Joiner, read};
use crate::api::Session;

/// A node's previous store, whose disk may be lost or merely not mounted yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Predecessor {
    pub store: StoreId,
    pub node: NodeId,
    /// Whether each of its partitions has another live primary to copy from.
    pub is_held_elsewhere: bool,
}

/// Returns the store that registering `joiner` would permanently replace. Returns `None` if there is none, if it held
/// no data, or if it is live.
#[boxed]
pub async fn predecessor(session: &dyn Session, joiner: &Joiner) -> Result<Option<Predecessor>, Error> {
    match stopped_predecessor(session, joiner).await {
        Err(Error::NodeAlive { .. }) => Ok(None),
        result => result,
    }
}

/// Like [`predecessor`], but a live store is an error, because its session may expire before the registration.
#[boxed]
pub async fn stopped_predecessor(session: &dyn Session, joiner: &Joiner) -> Result<Option<Predecessor>, Error> {
    let registered = read(session, joiner).await?;
    let place = place(&registered, joiner)?;
    let held = |record: &StoreRecord| record.start > 0 && record.state != StoreState::Left;
    let replaced =
        registered.stores.iter().find(|(store, record)| place.replaces(**store, &record.value) && held(&record.value));
    let Some((&store, _)) = replaced else { return Ok(None) };
    let mut live = vec![];
    for node in access::names(session, &paths::path(paths::LIVE)?).await? {
        if let Some(entry) = access::read::<Live>(session, &paths::path(&format!("{}/{node}", paths::LIVE))?).await? {
            if entry.value.store == store {
                return Err(Error::NodeAlive { node: place.node(), address: entry.value.address, store });
            }
            live.push(entry.value.store);
        }
    }
    let is_held_elsewhere = is_held_elsewhere(&registered, store, &live);
    Ok(Some(Predecessor { store, node: place.node(), is_held_elsewhere }))
}

fn is_held_elsewhere(registered: &RegistryState, store: StoreId, live: &[StoreId]) -> bool {
    let slices = registered.ring.value.named_slices();
    let mut owned = slices.iter().filter(|slice| slice.owners.contains(&store));
    owned.all(|slice| slice.owners.iter().any(|owner| *owner != store && live.contains(owner)))
}
