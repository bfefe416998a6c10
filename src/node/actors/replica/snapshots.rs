//! The source's side of a [copy](super::copies): keeps versions of large collections readable while peers fetch their
//! pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use kv_core::collection::{PageSource, diff};
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_wire::message::{ReplicaError, ToCoordinator};
use kv_wire::peer::{PeerReply, PeerResponse};

use super::VerifyPages;
use super::messages::ReplicaSink;
use super::records::RecordStore;
use super::turn::{Outcome, Reply, Turn, unreadable};
use crate::runtime::env::{Moment, now};
use crate::runtime::workers::Workers;
use crate::store::pages::PageSnapshot;

/// A snapshot keeps the engine from freeing space, so an unused one is dropped after this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const SNAPSHOTS_MAX: usize = 4096;
/// The size of one reply.
pub(super) const READ_BYTES_MAX: usize = 512 << 10;

/// Each snapshot with the time of its last use.
#[derive(Default)]
pub(super) struct Snapshots {
    open: BTreeMap<u64, (Arc<PageSnapshot>, Moment)>,
    last_id: u64,
}

impl Snapshots {
    pub fn close(&mut self, id: u64) {
        self.open.remove(&id);
    }

    pub fn close_idle(&mut self) {
        self.open.retain(|_, (_, used)| used.elapsed() < IDLE_TIMEOUT);
    }

    pub fn open(
        &mut self,
        records: &mut RecordStore,
        turn: &mut Turn,
        id: u64,
        partition: Partition,
        key: &Key,
    ) -> Outcome {
        let slot = records.load(partition, key)?;
        let (object, snapshot) = match records.newest_root(slot)?.filter(diff::has_large_collection) {
            None => (records.whole_newest(turn, slot, key)?, None),
            Some(_) if self.open.len() >= SNAPSHOTS_MAX => {
                return Err(ReplicaError::Overloaded("the limit on concurrent copies of collections".into()));
            }
            root => {
                let pages = records.pages().snapshot(key).map_err(unreadable)?;
                self.last_id += 1;
                self.open.insert(self.last_id, (Arc::new(pages), now()));
                (root, Some(self.last_id))
            }
        };
        let response = PeerResponse::Opened { object, snapshot };
        Ok(Reply::after(records.cache().ticket(slot), PeerReply { id, response }))
    }

    /// Reads pages on a worker, which also sends the reply.
    pub fn read(
        &mut self,
        workers: &Workers,
        (id, sink): (u64, Arc<dyn ReplicaSink>),
        (key, snapshot): (Key, u64),
        request: Vec<(u64, u64)>,
        replica: Recipient<VerifyPages>,
    ) -> Outcome {
        let (pages, used) = self.open.get_mut(&snapshot).ok_or(ReplicaError::Late)?;
        *used = now();
        let pages = pages.clone();
        drop(workers.run(move || {
            sink.answer(vec![match diff::read_pages(&request, READ_BYTES_MAX, &|slot| pages.page(&key, slot)) {
                Ok(pages) => PeerReply { id, response: PeerResponse::Pages(pages) },
                Err(error) => {
                    replica.do_send(VerifyPages(key));
                    ToCoordinator::Failed { id, error: ReplicaError::Unreadable(error.to_string()) }
                }
            }]);
        }));
        Ok(Reply::None)
    }
}
