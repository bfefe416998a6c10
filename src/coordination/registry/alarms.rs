//! Alarms, which report rejected copies of a store to operators.

use kv_core::id::StoreId;
use kv_wire::boxed;

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::paths;
use super::records::Alarm;
use crate::api::{self, Session};
use crate::tree::{CreateMode, Refusal};

/// Raises an alarm about a store, replacing any earlier one. Repeating the same alarm writes nothing.
#[boxed]
pub async fn raise(session: &dyn Session, store: StoreId, alarm: Alarm) -> Result<(), Error> {
    let path = paths::alarm(store)?;
    for _ in 0..ATTEMPTS_MAX {
        let change = match access::read::<Alarm>(session, &path).await? {
            Some(raised) if (Alarm { since_ms: alarm.since_ms, ..raised.value.clone() }) == alarm => return Ok(()),
            Some(raised) => access::set(path.clone(), &alarm, &raised.stat)?,
            None => access::create(path.clone(), &alarm, CreateMode::Persistent)?,
        };
        if access::write(session, vec![change]).await? == WriteOutcome::Applied {
            log::warn!("rejected a copy of store {store} (node {}) connecting from {}", alarm.node, alarm.address);
            return Ok(());
        }
    }
    Err(Error::Contended { path: paths::ALARMS })
}

/// Clears a store's alarm, if there is one.
#[boxed]
pub async fn dismiss(session: &dyn Session, store: StoreId) -> Result<(), Error> {
    match session.delete(&paths::alarm(store)?, None).await {
        Ok(()) | Err(api::Error::Refused(Refusal::NoNode { .. })) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
