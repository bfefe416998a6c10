//! Reads the registry into a [`View`].
//!
//! Every node rereads the registry on each update, which is frequent during a rebalance, so large records are decoded
//! only when they have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_core::access::Users;
use kv_core::bucket::BucketMap;
use kv_core::id::{NodeId, StoreId};
use kv_wire::boxed;

use super::access::{self, ATTEMPTS_MAX, Record};
use super::change::{self, ChangeRecord, PlanRecord, TransferRecord};
use super::error::Error;
use super::paths;
use super::records::{Alarm, Live, RingRecord, StoreRecord};
use super::view::{Staged, View};
use crate::api::Session;
use crate::tree::{Path, Revision, Stat};

/// The znode versions behind a view, for conditional writes. `None` means that the znode was absent.
pub(super) struct Versions {
    pub cluster: Stat,
    pub ring: Stat,
    pub plan: Option<Stat>,
    pub change: Option<Stat>,
    pub stores: BTreeMap<StoreId, Stat>,
    pub transfers: BTreeMap<StoreId, Stat>,
}

/// Reads the registry once. The result may be stale unless [`Session::sync`] was called first.
///
/// # Errors
/// [`Error::NotFounded`] before bootstrap.
pub async fn read(session: &dyn Session) -> Result<View, Error> {
    Reader::default().read(session).await
}

pub(super) async fn read_with_versions(session: &dyn Session) -> Result<(View, Versions), Error> {
    Reader::default().read_with_versions(session).await
}

/// A registry reader that caches the large records between reads.
#[derive(Default)]
pub struct Reader {
    ring: Option<Record<RingRecord>>,
    change: Option<Record<ChangeRecord>>,
    users: Option<Record<Arc<Users>>>,
}

impl Reader {
    /// Like [`read`], using the cache.
    pub async fn read(&mut self, session: &dyn Session) -> Result<View, Error> {
        Ok(self.read_with_versions(session).await?.0)
    }

    /// Reads the users. They are separate from the view, so that a user update does not change the ring and a damaged
    /// users record does not block it.
    #[boxed]
    pub async fn users(&mut self, session: &dyn Session) -> Result<Arc<Users>, Error> {
        let record = read_if_changed(session, &paths::path(paths::USERS)?, &mut self.users).await?;
        Ok(record.map(|record| record.value).unwrap_or_default())
    }

    /// Checks cheaply whether the ring has changed since the last read.
    pub async fn is_ring_new(&self, session: &dyn Session) -> Result<bool, Error> {
        let stat = session.exists(&paths::path(paths::RING)?).await?.value;
        Ok(stat.as_ref().map(written) != self.ring.as_ref().map(|record| written(&record.stat)))
    }

    async fn read_with_versions(&mut self, session: &dyn Session) -> Result<(View, Versions), Error> {
        for _ in 0..ATTEMPTS_MAX {
            if let Some(view) = self.read_once(session).await? {
                return Ok(view);
            }
        }
        Err(Error::Contended { path: paths::RING })
    }

    /// Reads everything, or returns `None` if the ring changed during the read.
    ///
    /// A bucket update increments the ring epoch in the same write, so buckets read between two reads of the same ring
    /// belong to that ring.
    ///
    /// Live entries and progress reports are read after the ring. Reads are monotonic, so the view includes every node
    /// that had a session before that ring was written. A node that registers later loads that ring or a newer one.
    #[boxed]
    async fn read_once(&mut self, session: &dyn Session) -> Result<Option<(View, Versions)>, Error> {
        let (cluster_path, ring_path) = (paths::path(paths::CLUSTER)?, paths::path(paths::RING)?);
        let ring = read_if_changed(session, &ring_path, &mut self.ring).await?.ok_or(Error::NotFounded)?;
        // The replication factor changes in the same write as the ring.
        let cluster = access::read(session, &cluster_path).await?.ok_or(Error::NotFounded)?;
        let buckets = super::buckets::read_all(session, &ring.value).await?;
        let again = session.exists(&ring_path).await?;
        if again.value.as_ref().is_none_or(|stat| stat.version != ring.stat.version) {
            return Ok(None);
        }
        check_complete(&ring.value, &buckets).map_err(|detail| Error::Malformed { path: ring_path, detail })?;
        let staged = access::read::<PlanRecord>(session, &paths::path(paths::PLAN)?).await?;
        let change = read_if_changed(session, &paths::path(paths::CHANGE)?, &mut self.change).await?;
        let stores: Records<_, StoreRecord> = below(session, paths::STORES, |name| name.parse().ok()).await?;
        let live: Records<_, Live> = below(session, paths::LIVE, |name| name.parse().ok().map(NodeId)).await?;
        let alarms: Records<_, Alarm> = below(session, paths::ALARMS, |name| name.parse().ok()).await?;
        let transfers: Records<_, TransferRecord> = below(session, paths::TRANSFERS, |name| name.parse().ok()).await?;
        let versions = Versions {
            cluster: cluster.stat,
            ring: ring.stat,
            plan: staged.as_ref().map(|record| record.stat.clone()),
            change: change.as_ref().map(|record| record.stat.clone()),
            stores: stores.iter().map(|(store, record)| (*store, record.stat.clone())).collect(),
            transfers: transfers.iter().map(|(store, record)| (*store, record.stat.clone())).collect(),
        };
        let view = View {
            cluster: cluster.value,
            ring: ring.value,
            buckets,
            stores: values(stores),
            live: values(live),
            alarms: values(alarms),
            staged: Staged {
                version: change::staged_version(staged.as_ref()),
                record: staged.map(|record| record.value).unwrap_or_default(),
            },
            change: change.map(|record| record.value),
            transfers: values(transfers),
            revision: again.revision,
        };
        Ok(Some((view, versions)))
    }
}

/// Rejects a ring that has lost a group or a member, because a rebalance would leave their data behind.
fn check_complete(ring: &RingRecord, buckets: &BucketMap) -> Result<(), String> {
    for (name, settings) in buckets {
        if settings.transactions && !ring.groups().contains_key(name) {
            return Err(format!("the transactional bucket '{name}' has no group"));
        }
    }
    for (partition, slice) in ring.slices.iter().enumerate() {
        if slice.named().any(|index| usize::from(*index) >= ring.members.len()) {
            return Err(format!("partition {partition} is assigned to an unknown member"));
        }
    }
    Ok(())
}

/// Returns the record cached in `known` if it is current; otherwise reads and caches it.
async fn read_if_changed<T: Clone + serde::de::DeserializeOwned>(
    session: &dyn Session,
    path: &Path,
    known: &mut Option<Record<T>>,
) -> Result<Option<Record<T>>, Error> {
    if let Some(record) = known {
        let stat = session.exists(path).await?.value;
        if stat.is_some_and(|stat| written(&stat) == written(&record.stat)) {
            return Ok(known.clone());
        }
    }
    known.clone_from(&access::read(session, path).await?);
    Ok(known.clone())
}

/// Identifies the write that produced a znode. Includes the version, because a revision alone may be ambiguous after a
/// forced recovery.
fn written(stat: &Stat) -> (Revision, Revision, u64) {
    (stat.created, stat.modified, stat.version)
}

type Records<K, T> = BTreeMap<K, Record<T>>;

fn values<K: Ord, T>(records: Records<K, T>) -> BTreeMap<K, T> {
    records.into_iter().map(|(key, record)| (key, record.value)).collect()
}

/// Reads the records under `folder`, skipping names that `key` cannot parse.
async fn below<K: Ord, T: serde::de::DeserializeOwned>(
    session: &dyn Session,
    folder: &str,
    key: impl Fn(&str) -> Option<K>,
) -> Result<Records<K, T>, Error> {
    let folder = paths::path(folder)?;
    let mut records = BTreeMap::new();
    for name in access::names(session, &folder).await? {
        let Some(key) = key(&name) else { continue };
        let path = paths::path(&format!("{folder}/{name}"))?;
        // It may have been deleted since the listing.
        if let Some(record) = access::read(session, &path).await? {
            records.insert(key, record);
        }
    }
    Ok(records)
}
