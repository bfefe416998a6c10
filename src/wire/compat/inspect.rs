//! Before version 7, a [`ClientRequest`] travels as a [`BackupRequest`] with a reserved snapshot ID or cursor, and its
//! response as the cursor of an empty page.

use bytes::Bytes;
use kv_core::transfer::Objects;

use crate::client::{BackupCommand, ClientRequest, ClientResponse};
use crate::frame;
use crate::report::{BackupAnswer, BackupRequest};

/// No snapshot has this ID, so an older node refuses the request or does nothing.
const NO_SNAPSHOT: u64 = u64::MAX;

/// No stored key starts like this, because its bucket would be empty.
const BUCKET_PREFIX: &[u8] = b"\xff\xff\0\0";

/// No stored key follows these, so an older node returns an empty page.
const ROOTS_CURSOR: &[u8] = b"\xff\xff\xff\xff";
const VERIFY_CURSOR: &[u8] = b"\xff\xff\xff\xfe";

impl ClientRequest {
    pub fn from_released(request: BackupRequest) -> ClientRequest {
        match request {
            BackupRequest::Release { snapshot: NO_SNAPSHOT } => ClientRequest::Capabilities,
            BackupRequest::Keep { snapshot: NO_SNAPSHOT } => ClientRequest::Workload,
            BackupRequest::Read { snapshot: NO_SNAPSHOT, after: Some(page), .. }
                if let Ok(page) = frame::decode(&page) =>
            {
                ClientRequest::Restore(page)
            }
            other => ClientRequest::Backup(BackupCommand::from_released(other)),
        }
    }

    /// `None` if the request needs version 7.
    pub fn to_released(&self) -> Option<BackupRequest> {
        let snapshot = NO_SNAPSHOT;
        match self {
            ClientRequest::Capabilities => Some(BackupRequest::Release { snapshot }),
            ClientRequest::Workload => Some(BackupRequest::Keep { snapshot }),
            ClientRequest::Backup(command) => command.clone().into_released(),
            ClientRequest::Impaired
            | ClientRequest::ShardRoutes
            | ClientRequest::Shards
            | ClientRequest::ShardPlan
            | ClientRequest::Problems
            | ClientRequest::AvoidedNodes
            | ClientRequest::BrokenLinks
            | ClientRequest::Losses
            | ClientRequest::IndexReports
            | ClientRequest::Indexes(_)
            | ClientRequest::ChangeIndex(..)
            | ClientRequest::History(_)
            | ClientRequest::Reshard(_)
            | ClientRequest::Reshardings
            | ClientRequest::Clock
            | ClientRequest::Import(_)
            | ClientRequest::DropBucket { .. }
            | ClientRequest::AcceptLoss(_) => None,
            ClientRequest::Restore(page) => {
                Some(BackupRequest::Read { snapshot, after: Some(frame::to_bytes(page)), strays: false })
            }
        }
    }
}

impl ClientResponse {
    /// The result is `Backup` if the node is older than the request.
    pub fn from_released(request: &ClientRequest, answer: BackupAnswer) -> ClientResponse {
        let BackupAnswer::Page(Objects { next: Some(cursor), .. }) = &answer else {
            return ClientResponse::Backup(answer);
        };
        let decoded = match request {
            ClientRequest::Capabilities => frame::decode(cursor).map(ClientResponse::Capabilities),
            ClientRequest::Workload => frame::decode(cursor).map(ClientResponse::Workload),
            ClientRequest::Restore(_) => frame::decode(cursor).map(ClientResponse::Restored),
            ClientRequest::Backup(BackupCommand::Roots { .. }) => frame::decode(cursor).map(ClientResponse::Roots),
            _ => return ClientResponse::Backup(answer),
        };
        decoded.unwrap_or(ClientResponse::Backup(answer))
    }

    pub fn into_released(self) -> BackupAnswer {
        let cursor = match self {
            ClientResponse::Backup(answer) => return answer,
            ClientResponse::Capabilities(capabilities) => frame::to_bytes(&capabilities),
            ClientResponse::Workload(reports) => frame::to_bytes(&reports),
            ClientResponse::Roots(roots) => frame::to_bytes(&roots),
            ClientResponse::Restored(positions) => frame::to_bytes(&positions),
            ClientResponse::Impaired(_)
            | ClientResponse::ShardRoutes(_)
            | ClientResponse::Shards(_)
            | ClientResponse::ShardMoves(_)
            | ClientResponse::Problems(_)
            | ClientResponse::AvoidedNodes(_)
            | ClientResponse::BrokenLinks(_)
            | ClientResponse::IndexReports(_)
            | ClientResponse::Indexes(_)
            | ClientResponse::IndexChanged
            | ClientResponse::BucketDropped
            | ClientResponse::Clock(_)
            | ClientResponse::History(_)
            | ClientResponse::ReshardPlan(_)
            | ClientResponse::Reshardings(_)
            | ClientResponse::Losses(_) => unreachable!("no released request has this response"),
        };
        BackupAnswer::Page(Objects { next: Some(cursor), ..Objects::default() })
    }
}

impl BackupCommand {
    pub fn from_released(request: BackupRequest) -> BackupCommand {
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

    fn into_released(self) -> Option<BackupRequest> {
        let (snapshot, after, strays) = match self {
            BackupCommand::Take => return Some(BackupRequest::Take),
            BackupCommand::TakeShard { .. }
            | BackupCommand::TakeDamagedShard { .. }
            | BackupCommand::ShrinkPages { .. } => return None,
            BackupCommand::Keep { snapshot } => return Some(BackupRequest::Keep { snapshot }),
            BackupCommand::Release { snapshot } => return Some(BackupRequest::Release { snapshot }),
            BackupCommand::TakeBucket { snapshot, bucket } => {
                (snapshot, Some([BUCKET_PREFIX, &bucket].concat().into()), false)
            }
            BackupCommand::Roots { snapshot } => (snapshot, Some(Bytes::from_static(ROOTS_CURSOR)), false),
            BackupCommand::Verify { snapshot } => (snapshot, Some(Bytes::from_static(VERIFY_CURSOR)), false),
            BackupCommand::Start { snapshot, strays, has_buckets } => (snapshot, has_buckets.then(Bytes::new), strays),
            BackupCommand::Continue { snapshot, strays, after } => (snapshot, Some(after), strays),
        };
        Some(BackupRequest::Read { snapshot, after, strays })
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
            prop_assert_eq!(BackupCommand::from_released(take.clone()), BackupCommand::TakeBucket { snapshot, bucket });
            for command in [BackupCommand::Roots { snapshot }, BackupCommand::Verify { snapshot }] {
                prop_assert_eq!(BackupCommand::from_released(command.clone().into_released().unwrap()), command);
            }
            let (keep, release) = (BackupRequest::Keep { snapshot }, BackupRequest::Release { snapshot });
            for request in reads.into_iter().chain([take, BackupRequest::Take, keep.clone(), release]) {
                let decoded = ClientRequest::from_released(request.clone());
                prop_assert_eq!(decoded == ClientRequest::Workload, request == keep && snapshot == u64::MAX);
                prop_assert_eq!(decoded.to_released(), Some(request));
            }
        }
    }
}
