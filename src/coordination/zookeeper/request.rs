//! Sends ZooKeeper requests and classifies their failures by whether they may have been applied.
//!
//! The client library never resends a request. It fails requests in flight when a connection ends, and queued requests
//! when it gives up on the session.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use super::link::Link;
use super::{convert, zk};
use crate::api::Error;
use crate::tree::{Change, Outcome, Path, Revision};

const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) type ResponseFuture<'c, T> = Pin<Box<dyn Future<Output = Result<T, zk::Error>> + Send + 'c>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FailureKind {
    /// Rejected because of the tree's state.
    Refused,
    /// Not applied, because the library considers the session ended.
    Unsent,
    /// Rejected for another reason, such as an ACL or a quota.
    Declined,
    /// Sent, with an unknown outcome.
    Unknown,
}

impl FailureKind {
    fn of(error: &zk::Error) -> FailureKind {
        match error {
            zk::Error::NoNode
            | zk::Error::NodeExists
            | zk::Error::BadVersion
            | zk::Error::NotEmpty
            | zk::Error::NoChildrenForEphemerals => FailureKind::Refused,
            zk::Error::SessionExpired | zk::Error::ClientClosed | zk::Error::AuthFailed => FailureKind::Unsent,
            zk::Error::NoAuth
            | zk::Error::InvalidAcl
            | zk::Error::BadArguments(_)
            | zk::Error::NotReadOnly
            | zk::Error::QuotaExceeded
            | zk::Error::Throttled
            | zk::Error::MarshallingError
            | zk::Error::Unimplemented => FailureKind::Declined,
            _ => FailureKind::Unknown,
        }
    }
}

/// Sends an idempotent request, retrying across connections. The inner error is a refusal; the outer one means that
/// there was no answer.
pub(super) async fn ask<T>(
    link: &Link,
    request: impl for<'c> Fn(&'c zk::Client) -> ResponseFuture<'c, T>,
) -> Result<Result<T, zk::Error>, Error> {
    let deadline = tokio::time::Instant::now() + link.patience();
    loop {
        let client = link.client().await?;
        let error = match request(&client).await {
            Ok(answer) => return Ok(Ok(answer)),
            Err(error) => error,
        };
        match FailureKind::of(&error) {
            FailureKind::Refused => return Ok(Err(error)),
            FailureKind::Unsent => {}
            FailureKind::Unknown if tokio::time::Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
            FailureKind::Declined | FailureKind::Unknown => return Err(link.ensemble.unreachable(&error)),
        }
    }
}

/// Commits a no-op write. On success, the client's server has applied every earlier write.
pub(super) async fn commit_nothing(client: &zk::Client) -> Result<(), zk::Error> {
    let mut writer = client.new_multi_writer();
    writer.add_check_version("/", -1)?;
    match writer.commit().await {
        // A failed check is committed too.
        Ok(_) | Err(zk::MultiWriteError::OperationFailed { source: zk::Error::NoNode, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Applies the changes atomically, and returns their outcomes and the newest revision that the reply reveals.
pub(super) async fn write(link: &Link, changes: &[Change]) -> Result<(Vec<Outcome>, Revision), Error> {
    loop {
        let client = link.client().await?;
        convert::check_size(&link.ensemble.root, changes)?;
        let (index, error) = match changes {
            [change] if convert::impossible(change).is_none() && !matches!(change, Change::Check { .. }) => {
                match change_one(&client, change).await {
                    Ok(made) => return Ok(made),
                    Err(error) => (Some(0), error),
                }
            }
            _ => match change_all(&client, changes).await {
                Ok(made) => return Ok(made),
                Err(zk::MultiWriteError::OperationFailed { index, source }) => (Some(index), source),
                Err(zk::MultiWriteError::RequestFailed { source }) => (None, source),
            },
        };
        match FailureKind::of(&error) {
            FailureKind::Refused => {
                let refused = index.and_then(|index| changes.get(index));
                let refusal =
                    refused.and_then(|change| convert::impossible(change).or_else(|| convert::refusal(change, &error)));
                return Err(refusal.map_or_else(|| link.ensemble.unreachable(&error), Error::Refused));
            }
            FailureKind::Unsent => {}
            FailureKind::Declined => return Err(link.ensemble.unreachable(&error)),
            FailureKind::Unknown => return Err(Error::OutcomeUnknown { cause: link.ensemble.cause(&error) }),
        }
    }
}

async fn change_one(client: &zk::Client, change: &Change) -> Result<(Vec<Outcome>, Revision), zk::Error> {
    let (outcome, revision) = match change {
        Change::Create { path, data, mode } => {
            let (stat, sequence) = client.create(path.as_str(), data, &convert::create_options(*mode)).await?;
            let path = if mode.is_sequential() { named(&format!("{path}{sequence}"))? } else { path.clone() };
            (Outcome::Created { path, stat: convert::stat(&stat) }, convert::newest(&stat))
        }
        Change::Set { path, data, expected } => {
            let stat = client.set_data(path.as_str(), data, convert::expected(*expected)).await?;
            (Outcome::Set(convert::stat(&stat)), convert::newest(&stat))
        }
        Change::Delete { path, expected } => {
            client.delete(path.as_str(), convert::expected(*expected)).await?;
            (Outcome::Deleted, Revision::default())
        }
        Change::Check { .. } => return Err(zk::Error::Unimplemented),
    };
    Ok((vec![outcome], revision))
}

async fn change_all(client: &zk::Client, changes: &[Change]) -> Result<(Vec<Outcome>, Revision), zk::MultiWriteError> {
    let mut writer = client.new_multi_writer();
    for change in changes {
        if convert::impossible(change).is_some() {
            // Fail at this position, so that an earlier change's refusal takes precedence.
            writer.add_check_version("/", convert::NO_VERSION)?;
            continue;
        }
        match change {
            Change::Create { path, data, mode } => {
                writer.add_create(path.as_str(), data, &convert::create_options(*mode))?;
            }
            Change::Set { path, data, expected } => {
                writer.add_set_data(path.as_str(), data, convert::expected(*expected))?;
            }
            Change::Delete { path, expected } => writer.add_delete(path.as_str(), convert::expected(*expected))?,
            Change::Check { path, expected } => {
                writer.add_check_version(path.as_str(), convert::expected(*expected).unwrap_or(-1))?;
            }
        }
    }
    let results = writer.commit().await?;
    let written = revision_of(client, &results).await;
    let mut outcomes = Vec::with_capacity(changes.len());
    for (change, result) in changes.iter().zip(results) {
        outcomes.push(match (change, result) {
            (Change::Create { data, mode, .. }, zk::MultiWriteResult::Create { path, .. }) => {
                let owner = mode.is_ephemeral().then(|| convert::session_id(client.session_id()));
                Outcome::Created { path: named(&path)?, stat: convert::new_node(data, owner, written) }
            }
            (_, zk::MultiWriteResult::SetData { stat }) => Outcome::Set(convert::stat(&stat)),
            (_, zk::MultiWriteResult::Delete) => Outcome::Deleted,
            (_, zk::MultiWriteResult::Check) => Outcome::Checked,
            (_, other) => return Err(zk::Error::UnexpectedError(format!("unexpected multi result: {other:?}")).into()),
        });
    }
    Ok((outcomes, written))
}

/// The revision of a `multi`. Older servers, including 3.8.0, report it only for set operations (ZOOKEEPER-4026). It is
/// then read from a created znode, and is 0 if all of those have been deleted.
async fn revision_of(client: &zk::Client, results: &[zk::MultiWriteResult]) -> Revision {
    for result in results {
        if let zk::MultiWriteResult::Create { stat, .. } | zk::MultiWriteResult::SetData { stat } = result
            && !stat.is_invalid()
        {
            return convert::revision(stat.mzxid);
        }
    }
    for result in results {
        if let zk::MultiWriteResult::Create { path, .. } = result
            && let Ok(Some(stat)) = client.check_stat(path).await
        {
            return convert::revision(stat.czxid);
        }
    }
    Revision::default()
}

fn named(path: &str) -> Result<Path, zk::Error> {
    path.parse().map_err(|error| zk::Error::UnexpectedError(format!("created znode has an invalid path: {error}")))
}
