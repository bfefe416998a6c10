//! Declares a store permanently lost.

use kv_core::id::{NodeId, StoreId};
use kv_core::recovery::{Copies, StoreReport};
use kv_wire::boxed;

use super::super::access::{self, ATTEMPTS_MAX};
use super::super::error::Error;
use super::super::paths;
use super::super::records::{Live, RingRecord, Standing, StoreRecord, StoreState};
use crate::api::Session;
use crate::tree::Change;

/// Marks a store as forgotten and returns its node. The store is rejected from then on, and nothing waits for its data.
/// A store with partitions must first be removed, or be in the process of removal. Only the stores' `reports` show
/// the new voters of moving shards.
///
/// # Errors
/// [`Error::Invalid`] if the store is unknown, live or still an owner, or has the last copy of some data.
#[boxed]
pub async fn forget(
    session: &dyn Session,
    store: StoreId,
    reports: &[StoreReport],
    now_ms: u64,
) -> Result<NodeId, Error> {
    let (path, ring_path) = (paths::store(store)?, paths::path(paths::RING)?);
    session.sync().await?;
    for _ in 0..ATTEMPTS_MAX {
        let refuse = |reason: String| Err(Error::Invalid { reason });
        let Some(record) = access::read::<StoreRecord>(session, &path).await? else {
            return refuse(format!("store {store} is not known to this cluster"));
        };
        let node = record.value.node;
        if record.value.state == StoreState::Forgotten {
            return Ok(node);
        }
        let ring = access::read::<RingRecord>(session, &ring_path).await?.ok_or(Error::NotFounded)?;
        if let Some(live) = access::read::<Live>(session, &paths::live(node)?).await?
            && live.value.store == store
        {
            return refuse(format!("store {store} is alive on node {node}, so it cannot be declared lost"));
        }
        let member = ring.value.members.iter().find(|member| member.store == store);
        if let Some(member) = member.filter(|member| matches!(member.standing, Standing::Owner | Standing::Replaced)) {
            return refuse(match member.standing {
                Standing::Replaced => {
                    format!("store {store} still has partitions; wait until node {node} has taken them over")
                }
                _ => format!("store {store} owns partitions: remove or replace node {node}, and commit that first"),
            });
        }
        let copies = Copies::of(super::super::read(session).await?.inventory().with_shard_voters(reports));
        if let Some(set) = copies.last_copy_on(store) {
            return refuse(format!(
                "store {store} has the last copy of {}; start node {node}, or give that data up with `kv-cli cluster \
                 commit --accept-loss`",
                set.id
            ));
        }
        let goes_at_once = member.is_some_and(|member| member.standing == Standing::Guest) && !ring.value.names(store);
        let ring_change = if goes_at_once {
            let mut without = ring.value.clone();
            without.remove(store);
            without.epoch.counter += 1;
            access::set(ring_path.clone(), &without, &ring.stat)?
        } else {
            Change::Check { path: ring_path.clone(), expected: Some(ring.stat.version) }
        };
        let forgotten = StoreRecord { state: StoreState::Forgotten, since_ms: now_ms, ..record.value };
        access::write(session, vec![access::set(path.clone(), &forgotten, &record.stat)?, ring_change]).await?;
    }
    Err(Error::Contended { path: paths::STORES })
}
