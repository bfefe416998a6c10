//! Typed reads and conditional writes of JSON records.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::Error;
use crate::api::{self, Session};
use crate::tree::{Change, CreateMode, Path, Refusal, Stat};

/// The retry limit for a contended update. Each conflict means that another writer made progress.
pub(super) const ATTEMPTS_MAX: usize = 256;

/// A decoded record with its znode's metadata.
#[derive(Clone)]
pub(super) struct Record<T> {
    pub value: T,
    pub stat: Stat,
}

pub(super) fn encode<T: Serialize>(path: &Path, value: &T) -> Result<Bytes, Error> {
    match serde_json::to_vec(value) {
        Ok(json) => Ok(json.into()),
        Err(error) => Err(Error::Malformed { path: path.clone(), detail: error.to_string() }),
    }
}

pub(super) fn decode<T: DeserializeOwned>(path: &Path, json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json).map_err(|error| Error::Malformed { path: path.clone(), detail: error.to_string() })
}

/// Reads a record, or returns `None` if the znode is absent.
pub(super) async fn read<T: DeserializeOwned>(session: &dyn Session, path: &Path) -> Result<Option<Record<T>>, Error> {
    match session.get(path).await {
        Ok(api::Read { value, .. }) => {
            let record = decode(path, &value.data)?;
            Ok(Some(Record { value: record, stat: value.stat }))
        }
        Err(api::Error::Refused(Refusal::NoNode { .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Reads a record, which is the default if the znode is absent, and the metadata to [`put`] it back with.
pub(super) async fn read_or_default<T: DeserializeOwned + Default>(
    session: &dyn Session,
    path: &Path,
) -> Result<(T, Option<Stat>), Error> {
    Ok(read(session, path).await?.map(|record| (record.value, Some(record.stat))).unwrap_or_default())
}

/// Lists a znode's children; empty if the znode is absent.
pub(super) async fn names(session: &dyn Session, path: &Path) -> Result<Vec<String>, Error> {
    match session.children(path).await {
        Ok(listing) => Ok(listing.value.names),
        Err(api::Error::Refused(Refusal::NoNode { .. })) => Ok(vec![]),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn create<T: Serialize>(path: Path, value: &T, mode: CreateMode) -> Result<Change, Error> {
    let data = encode(&path, value)?;
    Ok(Change::Create { path, data, mode })
}

pub(super) fn set<T: Serialize>(path: Path, value: &T, expected: &Stat) -> Result<Change, Error> {
    let data = encode(&path, value)?;
    Ok(Change::Set { path, data, expected: Some(expected.version) })
}

/// Replaces the persistent record that was read as `before`, or creates it if there was none.
pub(super) fn put<T: Serialize>(path: Path, value: &T, before: Option<&Stat>) -> Result<Change, Error> {
    match before {
        Some(stat) => set(path, value, stat),
        None => create(path, value, CreateMode::Persistent),
    }
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum WriteOutcome {
    Applied,
    /// The write conflicted or its outcome is unknown. The next read sees it if it was applied, and a delayed copy
    /// fails its conditions.
    ReadAgain,
}

/// Applies the changes atomically.
pub(super) async fn write(session: &dyn Session, changes: Vec<Change>) -> Result<WriteOutcome, Error> {
    match session.multi(changes).await {
        Ok(_) => Ok(WriteOutcome::Applied),
        Err(api::Error::Refused(
            Refusal::BadVersion { .. } | Refusal::NodeExists { .. } | Refusal::NoNode { .. } | Refusal::NotEmpty { .. },
        )) => Ok(WriteOutcome::ReadAgain),
        Err(api::Error::OutcomeUnknown { cause }) => {
            log::debug!("checking whether a registry write was applied: {cause}");
            // If the sync fails, the outcome is still unknown.
            session.sync().await.map_err(|_| api::Error::OutcomeUnknown { cause })?;
            Ok(WriteOutcome::ReadAgain)
        }
        Err(error) => Err(error.into()),
    }
}

/// The paths of the znodes directly below the root that start with `prefix`.
pub(super) async fn with_prefix(session: &dyn Session, prefix: &str) -> Result<Vec<String>, Error> {
    use super::paths::{ROOT, path};
    let paths = names(session, &path(ROOT)?).await?.into_iter().map(|name| format!("{ROOT}/{name}"));
    Ok(paths.filter(|path| path.starts_with(prefix)).collect())
}
