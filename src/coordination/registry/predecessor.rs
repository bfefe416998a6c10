//! Finds the store that a node would replace by registering an empty data directory.

use kv_core::id::{NodeId, StoreId};
use kv_wire::boxed;

use super::error::Error;
use super::place::place;
use super::records::{StoreRecord, StoreState};
use super::register::{Joiner, read};
use crate::api::Session;

/// A node's previous store, whose disk may be lost or merely not mounted yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Predecessor {
    pub store: StoreId,
    pub node: NodeId,
    /// Whether other live stores have each write that it acknowledged at the default quorum.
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
    let view = super::read(session).await?;
    if let Some(live) = view.live.values().find(|live| live.store == store) {
        return Err(Error::NodeAlive { node: place.node(), address: live.address.clone(), store });
    }
    Ok(Some(Predecessor { store, node: place.node(), is_held_elsewhere: view.copies().has_writes_elsewhere(store) }))
}
