//! Collections with pages, on a disk that is damaged or full.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::patch::Attachments;
use kv_core::collection::{Collection, Contents, End, MARKER};
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::version::{Payload, Record};
use kv_storage::memory::MemoryDisk;
use kv_storage::{Batch, Engine, Space};
use tokio::task::{LocalSet, yield_now};
use tokio::time::sleep;

use super::exchange::{objects, replica, store};
use super::hints::{Stage, keep_object};
use crate::fixture::{PARTITION, keys, object};
use crate::store::pages::{PageStore, stored_key, whole_object};

const ELEMENTS: usize = 200;
const ELEMENT_BYTES: usize = 100;

fn list() -> Bytes {
    Collection::from_contents(&Contents::List(vec![vec![7; ELEMENT_BYTES].into(); ELEMENTS])).encode()
}

/// The object whose write number `counter` stored a collection.
fn version(counter: u64, value: &Bytes) -> Bytes {
    let mut object = object(counter, 0);
    object.siblings[0].payload = Payload::Value(value.clone());
    object.siblings[0].metadata = Some(MARKER.into());
    object.encode()
}

/// The root after a push to `value`, with only the changed page. That page must be attached to `whole`.
fn pushed(value: &Bytes, whole: &Bytes, end: End) -> Bytes {
    let pages = Arc::new(Attachments::of(whole).unwrap());
    let mut list = Collection::decode(value, || Some((pages as _, Key::bare("")))).unwrap();
    list.push(end, b"new").unwrap();
    list.encode()
}

#[actix_rt::test]
async fn a_collection_with_a_corrupt_page_is_withheld_until_a_whole_copy_repairs_it() {
    let (disk, key, whole) = (MemoryDisk::new(), keys(1).remove(0), version(1, &list()));
    let (before, stored) = (replica(1, &disk), key.stored(PARTITION));
    store(&before, [(key.clone(), whole.clone())]).await;
    let healthy = objects(&before, vec![stored.clone()]).await.objects;
    assert!(healthy[0].1.len() > ELEMENTS * ELEMENT_BYTES);

    let mut batch = Batch::default();
    batch.put(Space::Pages, stored_key(&key, 2), "damaged");
    disk.open().apply(batch).unwrap();
    let replica = replica(1, &disk);
    let damaged = objects(&replica, vec![stored.clone()]).await;
    assert_eq!((damaged.objects, damaged.unreadable), (vec![], vec![stored.clone()]));

    store(&replica, [(key, whole)]).await;
    assert_eq!(objects(&replica, vec![stored]).await.objects, healthy);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_builds_on_a_rejected_write_is_not_stored() {
    let case = async {
        let (stage, key, first) = (Stage::set(), Key::bare("list"), list());
        let second = pushed(&first, &first, End::Front);
        let third = pushed(&second, &first, End::Back);
        stage.counted_after(keep_object("list", version(1, &first))).await;

        // The clock stands still, so the disk has not reported the rejection when the third version arrives.
        stage.disk.set_full(true);
        stage.send(keep_object("list", version(2, &second)));
        for _ in 0..20 {
            yield_now().await;
        }
        stage.disk.set_full(false);
        stage.send(keep_object("list", version(3, &third)));
        sleep(Duration::from_secs(1)).await;

        let engine = stage.disk.open();
        let record = engine.get(Space::Objects, &key.stored(Partition(0))).unwrap().unwrap();
        let object = Record::decode(&record).unwrap().object;
        assert_eq!(object.siblings[0].dot.counter, 1);
        assert!(whole_object(&PageStore::new(Arc::new(engine)), &key, &object.encode()).is_ok());
    };
    LocalSet::new().run_until(case).await;
}

#[tokio::test(start_paused = true)]
async fn the_hint_budget_counts_pages() {
    let case = async {
        let stage = Stage::set();
        stage.counted_after(keep_object("list", version(1, &list()))).await;
        let bytes: u64 = stage.hints.backlogs().targets().map(|(_, backlog)| backlog.bytes).sum();
        assert!(bytes > (ELEMENTS * ELEMENT_BYTES) as u64, "{bytes} bytes");
    };
    LocalSet::new().run_until(case).await;
}
