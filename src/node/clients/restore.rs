//! Sends a page of a restore or an import to the primaries of its keys, which ingest it like a page of a transfer.
//!
//! This covers only new keys without pages, in partitions that are not moving and whose primaries all answer. The keys
//! of transactional buckets go to their leaders instead. The client sends every other key with a request of its own,
//! which also reports any error.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::bucket::CollectionMode;
use kv_core::collection::{self, Collection};
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::request::Failure;
use kv_core::version::{Actor, Dot, Object, Payload, Sibling, Timestamp, from_wall_us, next_edit};
use kv_wire::boxed;
use kv_wire::peer::{PeerMessage, PeerReply, PeerRequest, PeerResponse, RepairRequest};
use kv_wire::restore::{EncodedKey, ImportPage, RestorePage, Restored};
use rand::RngExt;

use crate::NodeHandle;
use crate::peers::stores::{arbiter_of, millis};
use crate::redis::Feature;
use crate::runtime::env::Purpose;

/// Any other collection needs the checks of a merge.
fn is_plain(object: &Bytes, allows_collections: bool) -> bool {
    let Ok(Object { siblings, .. }) = Object::decode(object) else { return false };
    match &siblings[..] {
        [only] if let Some(value) = collection::value_of(only) => {
            let is_plain_root = || Collection::decode(value, || None).is_ok_and(|root| root.is_plain_root());
            allows_collections && only.is_command() && is_plain_root()
        }
        all => all.iter().all(|sibling| collection::value_of(sibling).is_none()),
    }
}

/// As if a Redis command had written the key. `actor` must be new.
fn first_version(key: EncodedKey, actor: Actor, time: Timestamp) -> Bytes {
    let dot = Dot { actor, counter: 1 };
    let mut object = Object::default();
    object.context.add(dot, time);
    let metadata = key.is_collection.then(|| collection::MARKER.into());
    object.siblings.push(Sibling {
        dot,
        time,
        payload: Payload::Value(key.value),
        metadata,
        expires_ms: key.expires_ms,
    });
    object.encode()
}

impl NodeHandle {
    #[boxed]
    pub(crate) async fn import_page(&self, page: ImportPage) -> Result<Restored, Failure> {
        let view = self.ring.load_full();
        if view.buckets.is_transactional(&page.bucket) {
            return Ok(Restored(self.redis.groups.get()?.import(page).await));
        }
        let bucket = view.buckets.settings(&page.bucket);
        let is_within_limit = |key: &EncodedKey| self.config.node.limits.object.check_value(&key.value, None).is_ok();
        // A key may reach only some primaries, which is right only if the client goes on to replace it.
        let is_supported = page.replaces && bucket.collections != CollectionMode::Merge && bucket.max_bytes.is_none();
        if !is_supported || !page.keys.iter().all(is_within_limit) {
            return Ok(Restored::default());
        }
        let time = next_edit(from_wall_us(self.env.wall_ms() * 1000), 0);
        let mut rng = self.env.rng(self.env.uptime().as_nanos() as u64, Purpose::Pick);
        let objects = page.keys.into_iter().map(|key| {
            let name = Key { bucket: page.bucket.clone(), name: key.name.clone() };
            (name, first_version(key, Actor { incarnation: rng.random(), birth: 1 }, time))
        });
        Ok(self.restore_page(RestorePage { held_ms: None, objects: objects.collect() }).await)
    }

    #[boxed]
    pub(crate) async fn restore_page(&self, RestorePage { held_ms, objects }: RestorePage) -> Restored {
        let (config, view) = (&self.config.node, self.ring.load_full());
        let age_ms = held_ms.map_or(0, |held_ms| self.env.wall_ms().saturating_sub(held_ms));
        if u128::from(age_ms) > config.reap.grace().backup_age_max().as_millis() {
            return Restored::default();
        }
        let allows_collections = self.redis.gate.allows(Feature::Version10);
        let mut groups = BTreeMap::<_, Vec<usize>>::new();
        for (position, (key, object)) in objects.iter().enumerate() {
            let (partition, bucket) = (view.ring.partition_of(key), view.buckets.settings(&key.bucket));
            let is_valid = || config.limits.object.check_key(key).is_ok() && is_plain(object, allows_collections);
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
        match self.ask_store(arbiter, store, partition, message).await? {
            PeerReply { response: PeerResponse::Ingested { rest }, .. } => {
                Some(rest.into_iter().map(|(key, _)| key).collect())
            }
            _ => None,
        }
    }
}
