//! Sends a page of a restore to the primaries of its keys, which ingest it like a page of a transfer.
//!
//! This covers only new keys without collections, in partitions that are not moving and whose primaries all answer. The
//! keys of transactional buckets go to their leaders instead. The client merges every other object with a request of its
//! own, which also reports any error.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::collection;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::version::Object;
use kv_wire::boxed;
use kv_wire::peer::{PeerMessage, PeerReply, PeerRequest, PeerResponse, RepairRequest};
use kv_wire::restore::{RestorePage, Restored};

use crate::NodeHandle;
use crate::actors::replica::messages::{Envelope, ReplicaBatch};
use crate::peers::stores::{ChannelSink, Origin, arbiter_of, millis};
use crate::runtime::env::now;

fn has_only_strings(object: &Bytes) -> bool {
    Object::decode(object).is_ok_and(|object| object.siblings.iter().all(|it| collection::value_of(it).is_none()))
}

impl NodeHandle {
    #[boxed]
    pub(crate) async fn restore_page(&self, RestorePage { held_ms, objects }: RestorePage) -> Restored {
        let (config, view) = (&self.config.node, self.ring.load_full());
        let age_ms = held_ms.map_or(0, |held_ms| self.env.wall_ms().saturating_sub(held_ms));
        if u128::from(age_ms) > config.reap.grace().backup_age_max().as_millis() {
            return Restored::default();
        }
        let mut groups = BTreeMap::<_, Vec<usize>>::new();
        for (position, (key, object)) in objects.iter().enumerate() {
            let (partition, bucket) = (view.ring.partition_of(key), view.buckets.settings(&key.bucket));
            let is_valid = || config.limits.object.check_key(key).is_ok() && has_only_strings(object);
            if !bucket.transactions && is_valid() && view.ring.others(partition).len() == 0 {
                groups.entry((partition, bucket.n.unwrap_or(u8::MAX))).or_default().push(position);
            }
        }
        let ingest = async |((partition, n), mut positions): ((Partition, u8), Vec<usize>)| {
            let page = Vec::from_iter(positions.iter().map(|position| objects[*position].clone()));
            let send = |store: &StoreId| self.ingest(*store, partition, view.ring.since(partition), page.clone());
            for rest in join_all(view.route(partition).owners(n).iter().map(send)).await {
                positions.retain(|position| rest.as_ref().is_some_and(|rest| !rest.contains(&objects[*position].0)));
            }
            positions
        };
        let mut restored = join_all(groups.into_iter().map(ingest)).await.concat();
        if let Ok(transactional) = self.redis.groups.get().map(|groups| groups.restore(&objects)) {
            restored.extend(transactional.await);
        }
        Restored(restored)
    }

    /// Returns the keys that `store` has not stored, or `None` if it has failed.
    async fn ingest(
        &self,
        store: StoreId,
        partition: Partition,
        epoch: Epoch,
        objects: Vec<(Key, Bytes)>,
    ) -> Option<BTreeSet<Key>> {
        let (timeout, arbiter) =
            (self.config.node.timing.request_timeout(), arbiter_of(partition, self.replicas.len()));
        let request = RepairRequest::Ingest { epoch, deadline_ms: millis(timeout), objects };
        let message = move |id| PeerMessage { id, request: PeerRequest::Repair { partition, request } };
        let mut answers = if store == self.start.store {
            let (sink, answers) = ChannelSink::open(store);
            let questions = vec![Envelope::new(partition, now(), message(Origin::Scripts.number(0)))];
            self.replicas[arbiter].do_send(ReplicaBatch { questions, sink });
            answers
        } else {
            self.ask_peers(arbiter, Some(vec![store]), timeout, message)
        };
        match tokio::time::timeout(timeout, answers.recv()).await.ok()?? {
            PeerReply { response: PeerResponse::Ingested { rest }, .. } => {
                Some(rest.into_iter().map(|(key, _)| key).collect())
            }
            _ => None,
        }
    }
}
