//! Registration of a store each time it starts.
//!
//! The pure functions in `place` and `plan` identify the store and compute the writes. This module runs the loop around
//! them: read, decide, write conditionally, and repeat until nothing is left to write.

use kv_core::id::{ClusterId, Epoch, NodeId, Start, StoreId};
use kv_wire::boxed;

use super::access::{self, ATTEMPTS_MAX};
use super::alarms;
use super::error::Error;
use super::paths;
use super::place::{RegistryState, place};
use super::plan::{Plan, Rejection, plan};
use super::records::{Live, Standing};
use crate::api::Session;

/// A store's request to register.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joiner {
    /// `None` for a new store, which may be assigned a reserved ID.
    pub cluster: Option<ClusterId>,
    /// `None` lets the registry choose the node ID.
    pub node: Option<NodeId>,
    pub start: Start,
    pub address: String,
    /// Applies only to a new store.
    pub zone: Option<String>,
    /// Applies only to a new store, once it becomes an owner.
    pub weight: Option<u32>,
}

/// The result of a successful registration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Admitted {
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    pub node: NodeId,
    /// Differs from the generated ID if the store adopted a reserved one. Must be durable before the store accepts
    /// data.
    pub store: StoreId,
    pub standing: Standing,
    /// The epoch of the ring that lists the store.
    pub epoch: Epoch,
}

/// Registers this start of a store and creates its node's ephemeral live entry. Idempotent.
///
/// # Errors
/// [`Error::Verdict`] if the store is permanently rejected; a rejected copy also raises an [`Alarm`](super::Alarm).
/// [`Error::NodeAlive`] while another process is registered as this node.
#[boxed]
pub async fn register(session: &dyn Session, joiner: &Joiner, now_ms: u64) -> Result<Admitted, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let registered = read(session, joiner).await?;
        let place = place(&registered, joiner)?;
        let live = access::read::<Live>(session, &paths::live(place.node())?).await?;
        match plan(&registered, &place, live.as_ref(), joiner, session.id(), now_ms) {
            Ok(Plan::Done(admitted)) => return Ok(admitted),
            Ok(Plan::Write(changes)) => {
                access::write(session, changes).await?;
            }
            Err(Rejection { error, alarm }) => {
                if let Some((store, alarm)) = alarm {
                    alarms::raise(session, store, *alarm).await?;
                }
                return Err(error);
            }
        }
    }
    Err(Error::Contended { path: paths::RING })
}

/// Publishes the ring epoch that `node` routes by. Returns `false` if the live entry does not belong to this session;
/// the node must then [`register`] again.
#[boxed]
pub async fn acknowledge(session: &dyn Session, node: NodeId, epoch: Epoch) -> Result<bool, Error> {
    amend(session, node, |live| live.epoch = Some(epoch)).await
}

/// Updates the node's live entry. Returns `false` if the entry does not belong to this session.
pub(super) async fn amend(session: &dyn Session, node: NodeId, change: impl Fn(&mut Live)) -> Result<bool, Error> {
    let path = paths::live(node)?;
    for _ in 0..ATTEMPTS_MAX {
        let Some(live) = access::read::<Live>(session, &path).await? else { return Ok(false) };
        if live.stat.owner != Some(session.id()) {
            return Ok(false);
        }
        let mut amended = live.value.clone();
        change(&mut amended);
        if amended == live.value {
            return Ok(true);
        }
        access::write(session, vec![access::set(path.clone(), &amended, &live.stat)?]).await?;
    }
    Err(Error::Contended { path: paths::LIVE })
}

/// Reads the records that registration depends on. A new store needs all store records; any other needs only its own.
pub(super) async fn read(session: &dyn Session, joiner: &Joiner) -> Result<RegistryState, Error> {
    let cluster = access::read(session, &paths::path(paths::CLUSTER)?).await?.ok_or(Error::NotFounded)?;
    let ring = access::read(session, &paths::path(paths::RING)?).await?.ok_or(Error::NotFounded)?;
    let mut registered = RegistryState { cluster: cluster.value, ring, stores: Default::default() };
    let stores = match joiner.cluster {
        Some(_) => vec![joiner.start.store],
        None => {
            let names = access::names(session, &paths::path(paths::STORES)?).await?;
            names.iter().filter_map(|name| name.parse().ok()).collect()
        }
    };
    for store in stores {
        if let Some(record) = access::read(session, &paths::store(store)?).await? {
            registered.stores.insert(store, record);
        }
    }
    Ok(registered)
}
