//! Anti-entropy and transfer requests.

use std::sync::Arc;

use actix::Addr;
use bytes::Bytes;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::merkle::{Leaves, leaf_count};
use kv_core::ring::Ring;
use kv_core::transfer::{Holding, Objects};
use kv_core::version::Clock;
use kv_storage::memory::MemoryDisk;
use kv_storage::{Batch, Engine, Space};
use kv_wire::exchange::LeavesAnswer;
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};

use crate::actors::replica::Replica;
use crate::actors::replica::exchange::BUDGET;
use crate::actors::replica::messages::{Envelope, OwnQuestion, ReplicaBatch};
use crate::fixture::{PARTITION, PARTITIONS, keys, member, object, replica_parts, shared};
use crate::peers::stores::ChannelSink;
use crate::runtime::env::{Env, now};

/// A store that is not a primary; stores 1 and 2 own all partitions.
const NON_OWNER: u128 = 9;

/// Starts a replica on the disk's current contents.
pub(super) fn replica(store: u128, disk: &MemoryDisk) -> Addr<Replica> {
    let ring = Ring::new(Epoch::default(), PARTITIONS, 2, vec![member(1), member(2)]).expect("a valid ring");
    let env = Env::real(1);
    let parts = replica_parts(&env, StoreId(store), Arc::new(disk.open()), shared(ring));
    env.start(0, move |_| Replica::new(parts, 0))
}

/// Sends requests as one batch and returns the replies in ID order.
async fn ask_all(replica: &Addr<Replica>, questions: Vec<Envelope>) -> Vec<ToCoordinator> {
    let (sink, mut heard) = ChannelSink::open(StoreId(1));
    let count = questions.len();
    replica.do_send(ReplicaBatch { questions, sink });
    let mut answers = vec![];
    while answers.len() < count {
        answers.push(heard.recv().await.expect("every question is answered"));
    }
    answers.sort_by_key(ToCoordinator::id);
    answers
}

fn about(partition: Partition, question: ToReplica) -> Envelope {
    Envelope::new(partition, now(), question)
}

async fn ask(replica: &Addr<Replica>, question: ToReplica) -> ToCoordinator {
    ask_all(replica, vec![about(PARTITION, question)]).await.remove(0)
}

/// Polls until the tree is built. Returns the leaves and the number of polls.
async fn leaves(replica: &Addr<Replica>) -> (Leaves, u64, usize) {
    for asked in 1.. {
        match ask(replica, ToReplica::Leaves { id: 1, epoch: Epoch::default(), partition: PARTITION }).await {
            ToCoordinator::Leaves { result: Ok(LeavesAnswer::Whole(Holding { leaves, keys, .. })), .. } => {
                return (leaves, keys, asked);
            }
            ToCoordinator::Leaves { result: Ok(LeavesAnswer::Building { .. }), .. } => {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
            other => panic!("{other:?}"),
        }
    }
    unreachable!("a usize has an end")
}

async fn clocks(replica: &Addr<Replica>, leaves: &[u32], limit: u32) -> Vec<(Bytes, Option<Clock>)> {
    let (mut clocks, mut after) = (vec![], None);
    loop {
        let (epoch, leaves) = (Epoch::default(), leaves.to_vec());
        let call = ToReplica::Clocks { id: 1, epoch, partition: PARTITION, leaves, after, limit };
        let ToCoordinator::Clocks { result: Ok(mut page), .. } = ask(replica, call).await else { panic!("no clocks") };
        assert!(page.clocks.len() <= limit as usize);
        clocks.append(&mut page.clocks);
        after = page.next;
        if after.is_none() {
            return clocks;
        }
    }
}

pub(super) async fn objects(replica: &Addr<Replica>, keys: Vec<Bytes>) -> Objects {
    let call = ToReplica::Objects { id: 1, epoch: Epoch::default(), partition: PARTITION, keys };
    let ToCoordinator::Page { result: Ok(page), .. } = ask(replica, call).await else { panic!("no page") };
    page
}

pub(super) async fn store(replica: &Addr<Replica>, objects: impl IntoIterator<Item = (Key, Bytes)>) {
    let store = |(id, (key, object))| {
        let (epoch, deadline_ms, hint) = (Epoch::default(), 60_000, None);
        about(PARTITION, ToReplica::Store { id, epoch, deadline_ms, key, object, hint })
    };
    let calls: Vec<Envelope> = (0..).zip(objects).map(store).collect();
    for reply in ask_all(replica, calls).await {
        assert!(matches!(reply, ToCoordinator::Stored { result: Ok(()), .. }), "{reply:?}");
    }
}

fn with(keys: &[Key], events: u64) -> Vec<(Key, Bytes)> {
    keys.iter().map(|key| (key.clone(), object(events, 100).encode())).collect()
}

#[actix_rt::test]
async fn two_stores_find_their_differences_and_converge() {
    let (a, b) = (replica(1, &MemoryDisk::new()), replica(2, &MemoryDisk::new()));
    let keys = keys(400);
    store(&a, with(&keys[..398], 1)).await;
    store(&b, with(&keys[2..], 1)).await;
    store(&a, with(&keys[200..203], 2)).await;
    let (of_a, of_b) = (leaves(&a).await.0, leaves(&b).await.0);
    let differing = of_a.differing(&of_b);
    assert!(!differing.is_empty() && differing.len() <= 7, "{differing:?}");

    let (of_a, of_b) = (clocks(&a, &differing, 2).await, clocks(&b, &differing, 100).await);
    // 4,096 leaves for 400 keys: hardly any other key is in these.
    assert!(of_a.len() <= 10 && of_b.len() <= 10, "{of_a:?} {of_b:?}");
    let only = |ours: &[(Bytes, Option<Clock>)], theirs: &[(Bytes, Option<Clock>)]| {
        ours.iter().filter(|clock| !theirs.contains(clock)).map(|(key, _)| key.clone()).collect::<Vec<_>>()
    };
    let (to_b, to_a) = (only(&of_a, &of_b), only(&of_b, &of_a));
    assert_eq!((to_b.len(), to_a.len()), (5, 5), "two were only here, two only there, three older there");
    for (from, to, keys) in [(&a, &b, to_b), (&b, &a, to_a)] {
        let page = objects(from, keys).await;
        assert!(page.left_over.is_empty() && page.unreadable.is_empty());
        let sent = rmp_serde::to_vec(&page).expect("a page serializes").len();
        assert!(sent < 5 * 250, "{sent} bytes for five objects of a hundred");
        store(to, page.objects).await;
    }
    let (of_a, of_b) = (leaves(&a).await, leaves(&b).await);
    assert_eq!((of_a.0, of_a.1), (of_b.0, of_b.1));
    assert_eq!(of_a.1, 400);
}

#[actix_rt::test]
async fn a_tree_includes_writes_made_during_its_build() {
    let (slow, at_once) = (replica(1, &MemoryDisk::new()), replica(2, &MemoryDisk::new()));
    let keys = keys(3 * BUDGET.keys);
    store(&slow, with(&keys, 1)).await;
    assert_eq!(leaves(&at_once).await.2, 1, "of nothing they are there at once");
    let call = ToReplica::Leaves { id: 1, epoch: Epoch::default(), partition: PARTITION };
    let begun = ask(&slow, call).await;
    // Fewer if the machine is slow.
    let first = 1..=BUDGET.keys as u64;
    assert!(
        matches!(begun, ToCoordinator::Leaves { result: Ok(LeavesAnswer::Building { done_keys }), .. } if first.contains(&done_keys)),
        "{begun:?}"
    );
    store(&slow, with(&keys, 2)).await;
    store(&at_once, with(&keys, 2)).await;
    assert_eq!(leaves(&slow).await.0, leaves(&at_once).await.0);
}

#[actix_rt::test]
async fn a_pull_continues_past_corrupt_records() {
    let (disk, keys) = (MemoryDisk::new(), keys(40));
    let damaged = keys[20].stored(PARTITION);
    let mut batch = Batch::default();
    batch.put(Space::Objects, damaged.clone(), "damaged");
    disk.open().apply(batch).expect("the engine applies");
    let a = replica(1, &disk);
    store(&a, with(&keys[..20], 1)).await;
    store(&a, with(&keys[21..], 1)).await;
    store(&a, [(keys[5].clone(), object(2, 50_000).encode())]).await;

    let (mut pulled, mut unreadable, mut after) = (vec![], vec![], None);
    loop {
        let (epoch, bytes_max) = (Epoch::default(), 1000);
        let call = ToReplica::Pull { id: 1, epoch, partition: PARTITION, after, bytes_max };
        let ToCoordinator::Page { result: Ok(page), .. } = ask(&a, call).await else { panic!("no page") };
        let bytes: usize = page.objects.iter().map(|(_, object)| object.len()).sum();
        assert!(page.objects.len() == 1 || bytes <= 1000, "{bytes} bytes");
        pulled.extend(page.objects.into_iter().map(|(key, _)| key.stored(PARTITION)));
        unreadable.extend(page.unreadable);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let mut expected: Vec<Bytes> = keys.iter().map(|key| key.stored(PARTITION)).filter(|key| *key != damaged).collect();
    expected.sort();
    assert_eq!(pulled, expected);
    assert_eq!(unreadable, std::slice::from_ref(&damaged));

    let leaf = leaves(&a).await.0.leaf_of(&damaged);
    assert!(clocks(&a, &[leaf], 10).await.contains(&(damaged.clone(), None)));
    assert_eq!(objects(&a, vec![damaged.clone()]).await.unreadable, [damaged]);
}

#[actix_rt::test]
async fn objects_that_do_not_fit_are_left_over() {
    let (a, keys) = (replica(1, &MemoryDisk::new()), keys(4));
    let large = object(1, 600 << 10).encode();
    store(&a, keys[1..].iter().map(|key| (key.clone(), large.clone()))).await;
    let mut wanted: Vec<Bytes> = keys.iter().map(|key| key.stored(PARTITION)).collect();
    let mut got = vec![];
    while !wanted.is_empty() {
        let page = objects(&a, wanted).await;
        assert_eq!(page.objects.len(), 1);
        got.extend(page.objects.into_iter().map(|(key, _)| key));
        wanted = page.left_over;
    }
    assert_eq!(got, keys[1..], "the first is not there");
}

#[actix_rt::test]
async fn requests_for_other_partitions_are_rejected() {
    let a = replica(1, &MemoryDisk::new());
    let (epoch, foreign) = (Epoch::default(), keys(1)[0].stored(Partition(4)));
    let calls = vec![
        about(Partition(16), ToReplica::Leaves { id: 1, epoch, partition: Partition(16) }),
        about(Partition(999), ToReplica::Pull { id: 2, epoch, partition: Partition(999), after: None, bytes_max: 100 }),
        about(PARTITION, ToReplica::Objects { id: 3, epoch, partition: PARTITION, keys: vec![foreign] }),
    ];
    for reply in ask_all(&a, calls).await {
        assert!(matches!(reply, ToCoordinator::Failed { error: ReplicaError::Malformed(_), .. }), "{reply:?}");
    }
}

fn drop_of(id: u64, key: &Key, clock: Clock) -> Envelope {
    Envelope::own(PARTITION, OwnQuestion::Drop { id, key: key.clone(), clock })
}

async fn drop_key(replica: &Addr<Replica>, key: &Key, clock: Clock) -> bool {
    match ask_all(replica, vec![drop_of(1, key, clock)]).await.remove(0) {
        ToCoordinator::Stored { met, result: Ok(()), .. } => !met,
        other => panic!("{other:?}"),
    }
}

#[actix_rt::test]
async fn a_copy_is_dropped_only_if_unchanged_and_unneeded() {
    // The store is a primary when it stores the copy, and no longer after the restart.
    let disk = MemoryDisk::new();
    let owner = replica(1, &disk);
    let (key, clock) = (keys(1).remove(0), object(1, 100).clock());
    let copy = || with(std::slice::from_ref(&key), 1);
    store(&owner, copy()).await;
    assert!(!drop_key(&owner, &key, clock).await, "it owns a place");

    let non_owner = replica(NON_OWNER, &disk);
    assert!(!drop_key(&non_owner, &key, object(2, 100).clock()).await, "another version");
    let (object, hint) = (object(1, 100).encode(), Some(StoreId(1)));
    let hinted = || {
        let (key, object) = (key.clone(), object.clone());
        let (epoch, deadline_ms) = (Epoch::default(), 60_000);
        about(PARTITION, ToReplica::Store { id: 1, epoch, deadline_ms, key, object, hint })
    };
    ask_all(&non_owner, vec![hinted()]).await;
    assert!(!drop_key(&non_owner, &key, clock).await, "a hint is kept for it");

    let non_owner = replica(NON_OWNER, &MemoryDisk::new());
    let in_flight = vec![hinted(), drop_of(2, &key, clock)];
    let replies = ask_all(&non_owner, in_flight).await;
    assert!(matches!(replies[1], ToCoordinator::Stored { met: true, .. }), "a write is in flight: {replies:?}");
    assert_eq!(leaves(&non_owner).await.1, 1);

    let disk = MemoryDisk::new();
    store(&replica(1, &disk), copy()).await;
    let non_owner = replica(NON_OWNER, &disk);
    assert_eq!(leaves(&non_owner).await.1, 1);
    assert!(drop_key(&non_owner, &key, clock).await);
    assert_eq!(leaves(&non_owner).await.0, Leaves::new(leaf_count(16)));
    assert!(drop_key(&non_owner, &key, clock).await, "it is gone already");
}
