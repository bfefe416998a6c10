//! Presents a snapshot of a group in the object format of ordinary buckets, so that a backup restores into either kind.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection::{PageResult, patch};
use kv_core::key::Key;
use kv_core::request::{Failure, Value};
use kv_core::transfer::Objects;
use kv_core::version::{Dot, Object, Payload, Sibling};
use kv_node::groups::BackupSource;
use tokio::time::timeout;

use crate::group::Group;
use crate::raft::snapshot::Snapshot;
use crate::raft::storage::{SCAN_STEP, Storage};
use crate::state::native::{Step, actor_of, context_of};
use crate::state::{StoredRecord, describe_damage, keys};

const PAGE_BYTES: usize = 1 << 20;

struct Backup {
    snapshot: Snapshot,
    storage: Arc<Storage>,
}

/// See [`kv_node::groups::Groups::snapshot`].
pub async fn open(group: Arc<Group>) -> Result<Arc<dyn BackupSource>, Failure> {
    let refusal = |reason: &str| Failure::Invalid(format!("bucket {}: {reason}", group.host.name()));
    group.run_step::<()>(&Step::Barrier, None).await?;
    let replica =
        group.replica().filter(|replica| !group.is_damaged() && replica.generation == group.router.known().generation);
    let replica = replica.ok_or_else(|| refusal("this node has no healthy replica"))?;
    let take = async {
        replica.machine.await_applied(group.seen_index()).await;
        Snapshot::take(&replica.machine).await.map_err(|reason| refusal(&reason))
    };
    let snapshot = timeout(group.host.node().config.node.timing.request_timeout(), take).await;
    let snapshot = snapshot.map_err(|_| refusal("this node's replica is behind"))??;
    Ok(Arc::new(Backup { snapshot, storage: replica.storage.clone() }))
}

impl Backup {
    fn page(&self, after: Option<Bytes>) -> PageResult<Objects> {
        let (Snapshot { checkpoint, map }, bucket) = (&self.snapshot, &self.storage.host.bucket);
        let (namespace, mut page, mut bytes) = (checkpoint.header.namespace, Objects::default(), 0);
        let after = after
            .as_ref()
            .and_then(Key::from_stored)
            .map(|(partition, key)| keys::record(namespace, partition, &key.name));
        let mut next = Some(Bytes::from(after.unwrap_or_default()));
        while let Some(after) = next.take() {
            for (stored, value) in map.pairs(&keys::section(namespace, keys::RECORD), &after, SCAN_STEP)? {
                let (partition, name) = keys::parse_record(&stored);
                let (object, key) = (self.object(StoredRecord::decode(&name, value)?)?, Key::new(bucket.clone(), name));
                bytes += stored.len() + object.len();
                page.next = (bytes >= PAGE_BYTES).then(|| key.stored(partition));
                page.objects.push((key, object));
                if page.next.is_some() {
                    return Ok(page);
                }
                next = Some(stored);
            }
        }
        Ok(page)
    }

    fn object(&self, mut record: StoredRecord) -> PageResult<Bytes> {
        let (Snapshot { checkpoint, map }, group) = (&self.snapshot, self.storage.host.group);
        if let Some(tree) = record.tree.map(|tree| keys::tree(checkpoint.header.namespace, tree)) {
            let load = |slot| Ok(map.pairs(&keys::page(&tree, slot), b"", 1)?.pop().map(|(_, page)| page));
            record.value = patch::attach_all(&record.value, &load)?;
        }
        let (dot, mut context) =
            (Dot { actor: actor_of(group), counter: record.version }, context_of(group, record.version));
        // An ordinary bucket expects a collection to have been written by a command.
        let time = kv_core::version::next_edit(context.time, 0);
        context.add(dot, time);
        let Value { bytes, metadata, expires_ms, .. } = record.into_value();
        let siblings = vec![Sibling { dot, time, payload: Payload::Value(bytes), metadata, expires_ms }];
        Ok(Object { context, siblings }.encode())
    }
}

impl BackupSource for Backup {
    fn read(&self, after: Option<Bytes>, _: bool) -> Result<Objects, String> {
        self.page(after).map_err(|error| {
            self.storage.report_damage(describe_damage(&error));
            format!("its replica of bucket {} is damaged; start the backup again", self.storage.host.name())
        })
    }
}
