//! The operator requests that travel as the messages of backups.

use bytes::Bytes;
use kv_core::transfer::Objects;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::capabilities::Capabilities;
use crate::frame;
use crate::report::{BackupAnswer, BackupRequest, Inspect, Inspection, SnapshotRoots};
use crate::restore::{RestorePage, Restored};
use crate::workload::WorkloadReports;

/// No snapshot has this ID, so an older node refuses the request or does nothing.
const NO_SNAPSHOT: u64 = u64::MAX;

/// No stored key starts like this, because its bucket would be empty.
const BUCKET_PREFIX: &[u8] = b"\xff\xff\0\0";

/// No stored key follows these, so an older node returns an empty page.
const ROOTS_CURSOR: &[u8] = b"\xff\xff\xff\xff";
const VERIFY_CURSOR: &[u8] = b"\xff\xff\xff\xfe";

/// What an [`Inspect`] asks for.
#[derive(Clone, PartialEq, Debug)]
pub enum ReportRequest {
    /// The [`WorkloadReports`] of all nodes.
    Workload,
    /// Answered by [`Restored`].
    Restore(RestorePage),
    Other(Inspect),
}

impl ReportRequest {
    pub fn decode(inspect: Inspect) -> ReportRequest {
        match &inspect {
            Inspect::Backup(BackupRequest::Keep { snapshot: NO_SNAPSHOT }) => ReportRequest::Workload,
            Inspect::Backup(BackupRequest::Read { snapshot: NO_SNAPSHOT, after: Some(page), .. }) => {
                frame::decode(page).map_or(ReportRequest::Other(inspect), ReportRequest::Restore)
            }
            _ => ReportRequest::Other(inspect),
        }
    }

    pub fn encode(self) -> Inspect {
        match self {
            ReportRequest::Workload => Inspect::Backup(BackupRequest::Keep { snapshot: NO_SNAPSHOT }),
            ReportRequest::Restore(page) => Inspect::Backup(BackupRequest::Read {
                snapshot: NO_SNAPSHOT,
                after: Some(serialize(&page)),
                strays: false,
            }),
            ReportRequest::Other(inspect) => inspect,
        }
    }
}

fn serialize(value: &impl Serialize) -> Bytes {
    let mut encoded = bytes::BytesMut::new();
    frame::serialize(value, &mut encoded);
    encoded.freeze()
}

/// The answer to a [`ReportRequest`] that has no variant in [`Inspection`].
pub trait ReportAnswer: Serialize + DeserializeOwned {
    fn to_inspection(&self) -> Inspection {
        Inspection::Backup(self.to_backup_answer())
    }

    fn to_backup_answer(&self) -> BackupAnswer {
        BackupAnswer::Page(Objects { next: Some(serialize(self)), ..Objects::default() })
    }

    /// `None` for the answer of an older node.
    fn from_inspection(inspection: &Inspection) -> Option<Self> {
        let Inspection::Backup(BackupAnswer::Page(page)) = inspection else { return None };
        frame::decode(page.next.as_ref()?).ok()
    }
}

impl ReportAnswer for WorkloadReports {}
impl ReportAnswer for Restored {}
impl ReportAnswer for Capabilities {}
impl ReportAnswer for SnapshotRoots {}

impl Capabilities {
    /// The listener answers this, because the node does not know the Redis commands.
    pub const REQUEST: Inspect = Inspect::Backup(BackupRequest::Release { snapshot: NO_SNAPSHOT });
}

/// What a [`BackupRequest`] asks for.
#[derive(Clone, PartialEq, Debug)]
pub enum BackupCommand {
    /// Takes a snapshot of the buckets that are not transactional.
    Take,
    /// Takes a snapshot of a transactional bucket, for the backup that has `snapshot` on this node.
    TakeBucket {
        snapshot: u64,
        bucket: Bytes,
    },
    /// Answered by [`SnapshotRoots`].
    Roots {
        snapshot: u64,
    },
    /// Starts checking the node's Merkle trees against its records.
    Verify {
        snapshot: u64,
    },
    /// Reads the first page. `has_buckets` says that the client also reads the transactional buckets.
    Start {
        snapshot: u64,
        strays: bool,
        has_buckets: bool,
    },
    Continue {
        snapshot: u64,
        strays: bool,
        after: Bytes,
    },
    Keep {
        snapshot: u64,
    },
    Release {
        snapshot: u64,
    },
}

impl BackupCommand {
    pub fn decode(request: BackupRequest) -> BackupCommand {
        match request {
            BackupRequest::Take => BackupCommand::Take,
            BackupRequest::Keep { snapshot } => BackupCommand::Keep { snapshot },
            BackupRequest::Release { snapshot } => BackupCommand::Release { snapshot },
            BackupRequest::Read { snapshot, after, strays } => match after {
                Some(cursor) if cursor.starts_with(BUCKET_PREFIX) => {
                    BackupCommand::TakeBucket { snapshot, bucket: cursor.slice(BUCKET_PREFIX.len()..) }
                }
                Some(cursor) if cursor == ROOTS_CURSOR => BackupCommand::Roots { snapshot },
                Some(cursor) if cursor == VERIFY_CURSOR => BackupCommand::Verify { snapshot },
                Some(after) if !after.is_empty() => BackupCommand::Continue { snapshot, strays, after },
                start => BackupCommand::Start { snapshot, strays, has_buckets: start.is_some() },
            },
        }
    }

    pub fn encode(self) -> BackupRequest {
        let (snapshot, after, strays) = match self {
            BackupCommand::Take => return BackupRequest::Take,
            BackupCommand::Keep { snapshot } => return BackupRequest::Keep { snapshot },
            BackupCommand::Release { snapshot } => return BackupRequest::Release { snapshot },
            BackupCommand::TakeBucket { snapshot, bucket } => {
                (snapshot, Some([BUCKET_PREFIX, &bucket].concat().into()), false)
            }
            BackupCommand::Roots { snapshot } => (snapshot, Some(Bytes::from_static(ROOTS_CURSOR)), false),
            BackupCommand::Verify { snapshot } => (snapshot, Some(Bytes::from_static(VERIFY_CURSOR)), false),
            BackupCommand::Start { snapshot, strays, has_buckets } => {
                (snapshot, Self::first_cursor(has_buckets), strays)
            }
            BackupCommand::Continue { snapshot, strays, after } => (snapshot, Some(after), strays),
        };
        BackupRequest::Read { snapshot, after, strays }
    }

    /// The cursor of [`BackupCommand::Start`].
    pub fn first_cursor(has_buckets: bool) -> Option<Bytes> {
        has_buckets.then(Bytes::new)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn requests_round_trip(snapshot in prop_oneof![Just(u64::MAX), 0..9u64], strays: bool, name in "[a-c]{0,2}") {
            let of_bucket = Some([&b"\xff\xff\0\0"[..], name.as_bytes()].concat().into());
            let take = BackupRequest::Read { snapshot, after: of_bucket, strays: false };
            let bucket = Bytes::from(name);
            let reads = [None, Some(bucket.clone())].map(|after| BackupRequest::Read { snapshot, after, strays });
            prop_assert_eq!(BackupCommand::decode(take.clone()), BackupCommand::TakeBucket { snapshot, bucket });
            for command in [BackupCommand::Roots { snapshot }, BackupCommand::Verify { snapshot }] {
                prop_assert_eq!(BackupCommand::decode(command.clone().encode()), command);
            }
            let (keep, release) = (BackupRequest::Keep { snapshot }, BackupRequest::Release { snapshot });
            for request in reads.into_iter().chain([take, BackupRequest::Take, keep.clone(), release]) {
                prop_assert_eq!(&BackupCommand::decode(request.clone()).encode(), &request);
                let report = ReportRequest::decode(Inspect::Backup(request.clone()));
                prop_assert_eq!(report == ReportRequest::Workload, request == keep && snapshot == u64::MAX);
                prop_assert_eq!(report.encode(), Inspect::Backup(request));
            }
        }
    }
}
