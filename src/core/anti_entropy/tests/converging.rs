//! Randomly diverged primaries converge, at a cost proportional to their differences.

use bytes::Bytes;
use proptest::prelude::*;

use crate::anti_entropy::{Exchange, Exchanged};
use crate::id::StoreId;
use crate::merkle::leaf_count;
use crate::transfer::tests::world::{PARTITIONS, Rules, Store, key, stored};
use crate::transfer::{Ask, KeyLookup, Whom, Work, WorkAnswer, WorkStep};

const PEER: StoreId = StoreId(2);

/// The payload bytes of one request and its response.
fn weight(ask: &Ask, answer: &WorkAnswer) -> usize {
    let keys = |keys: &[Bytes]| keys.iter().map(Bytes::len).sum::<usize>();
    let asked = match ask {
        Ask::Sums { nodes, .. } => 4 * nodes.len(),
        Ask::Clocks { leaves, after } => 4 * leaves.len() + after.as_ref().map_or(0, Bytes::len),
        Ask::Objects { keys: named } => keys(named),
        Ask::Leaves | Ask::Pull { .. } => 0,
    };
    asked
        + match answer {
            WorkAnswer::Sums(sums) => 16 * sums.0.len(),
            WorkAnswer::Versions(page) => page.clocks.iter().map(|(key, _)| key.len() + 16).sum(),
            WorkAnswer::Objects(page) => page.objects.iter().map(|(_, object)| object.len()).sum(),
            _ => 0,
        }
}

/// Runs an exchange and returns the bytes sent. `fails` selects the steps that fail.
fn run(
    exchange: &mut Exchange,
    own: &mut Store,
    peer: &mut Store,
    known: &dyn KeyLookup,
    mut fails: impl FnMut(&WorkStep) -> bool,
) -> usize {
    let mut sent = 0;
    for _ in 0..100_000 {
        let step = exchange.next();
        if fails(&step) {
            exchange.failed();
            continue;
        }
        let answer = match &step {
            WorkStep::Done => return sent,
            WorkStep::Ask(Whom::Own, ask) => own.answer(ask),
            WorkStep::Ask(Whom::Peer(store), ask) => {
                assert_eq!(*store, PEER);
                let answer = peer.answer(ask);
                sent += weight(ask, &answer);
                answer
            }
            WorkStep::Store(whom, objects) => {
                assert!(!objects.is_empty());
                match whom {
                    Whom::Own => own.store(objects),
                    Whom::Peer(_) => {
                        sent += objects.iter().map(|(_, object)| object.len()).sum::<usize>();
                        peer.store(objects);
                    }
                }
                WorkAnswer::Stored
            }
            WorkStep::Drop(_) => panic!("an exchange drops nothing"),
        };
        assert_eq!(exchange.answered(answer, known), None);
    }
    panic!("the exchange does not end");
}

fn compare(own: &mut Store, peer: &mut Store) -> (usize, Exchanged) {
    let mut exchange = Exchange::new(PEER, 1, None);
    let sent = run(&mut exchange, own, peer, &all(), |_| false);
    assert!(exchange.is_whole());
    (sent, exchange.exchanged())
}

fn all() -> Rules {
    Rules { all_have: Some(3), ..Rules::default() }
}

/// Two stores with the same keys.
fn twins(keys: u16, page: usize) -> (Store, Store) {
    let mut own = Store::new(page);
    (0..keys).for_each(|number| own.write(number, 7, true, 10));
    let peer = Store { page: page + 3, ..own.clone() };
    (own, peer)
}

#[derive(Clone, Copy, Debug)]
struct Write {
    number: u16,
    covers: bool,
    at: usize,
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    let write = (0..400u16, any::<bool>(), 0..3usize).prop_map(|(number, covers, at)| Write { number, covers, at });
    proptest::collection::vec(write, 0..60)
}

proptest! {
    #[test]
    fn two_stores_converge_despite_failures(
        held in 0..300u16, page in 1..40usize, writes in writes(),
        rotten in proptest::collection::vec((0..300u16, any::<bool>()), 0..4),
        failing in proptest::collection::vec(proptest::bool::weighted(0.2), 1..200),
    ) {
        let (mut own, mut peer) = twins(held, page);
        for Write { number, covers, at } in writes {
            let (store, actor) = if at == 0 { (&mut own, 1) } else { (&mut peer, 2) };
            store.write(number, actor, covers, 10);
        }
        for (number, here) in rotten {
            let (one, other) = if here { (&mut own, &peer) } else { (&mut peer, &own) };
            if one.held.contains_key(&stored(number)) && other.held.contains_key(&stored(number)) && !other.unreadable.contains(&stored(number)) {
                one.unreadable.insert(stored(number));
            }
        }
        let mut exchange = Exchange::new(PEER, 1, None);
        // At most two consecutive failures, so that no object is skipped.
        let (mut failing, mut row) = (failing.into_iter().cycle(), 0);
        run(&mut exchange, &mut own, &mut peer, &all(), |_| {
            row = if failing.next() == Some(true) && row < 2 { row + 1 } else { 0 };
            row > 0
        });
        prop_assert!(exchange.is_whole());
        prop_assert_eq!(own.leaves(), peer.leaves());
        prop_assert_eq!(&own.held, &peer.held);
        prop_assert!(own.unreadable.is_empty() && peer.unreadable.is_empty());
    }

    #[test]
    fn three_stores_converge_pairwise(held in 0..200u16, page in 1..40usize, writes in writes()) {
        let (first, second) = twins(held, page);
        let mut stores = [first.clone(), second, first];
        for Write { number, covers, at } in writes {
            stores[at].write(number, at as u64 + 1, covers, 10);
        }
        // Repeat the first pair, which has not seen the later changes.
        for (a, b) in [(0, 1), (0, 2), (1, 2), (0, 1)] {
            let (left, right) = stores.split_at_mut(b);
            compare(&mut left[a], &mut right[0]);
        }
        prop_assert_eq!(&stores[0].held, &stores[1].held);
        prop_assert_eq!(&stores[1].held, &stores[2].held);
    }

    #[test]
    fn traffic_is_proportional_to_the_differences(k in 0..40u16, spread in 1..25u16) {
        const KEYS: u16 = 1000;
        let (mut own, mut peer) = twins(KEYS, 512);
        (0..k).for_each(|i| peer.write(i * spread, 2, true, 10));
        let object = peer.held[&stored(0)].encode().len();
        let (sent, exchanged) = compare(&mut own, &mut peer);
        prop_assert_eq!(&own.held, &peer.held);
        prop_assert_eq!(exchanged.received, u64::from(k));
        prop_assert_eq!(exchanged.sent, 0, "who was ahead gets nothing back");
        let levels = leaf_count(PARTITIONS).ilog(16) as usize + 1;
        let in_a_leaf = 2 * KEYS as usize / leaf_count(PARTITIONS);
        let key = stored(0).len() + 16;
        let each = levels * 16 * 20 + in_a_leaf * key + 2 * object + 2 * key;
        prop_assert!(sent <= 64 + k as usize * each, "{sent} bytes for {k} keys");
    }

    #[test]
    fn only_shared_and_requested_keys_are_sent(numbers in proptest::collection::btree_set(0..300u16, 1..60), place in 0..4usize) {
        let (mut own, mut peer) = (Store::new(50), Store::new(50));
        numbers.iter().for_each(|number| peer.write(*number, 2, true, 10));
        let rules = Rules::default();
        let mut exchange = Exchange::new(PEER, place, None);
        run(&mut exchange, &mut own, &mut peer, &rules, |_| false);
        let expected: Vec<Bytes> =
            numbers.iter().filter(|n| place < rules.replicas(&key(**n))).map(|n| stored(*n)).collect();
        prop_assert_eq!(own.held.keys().cloned().collect::<Vec<_>>(), expected);

        let mut of_another = Exchange::new(PEER, 0, Some(Bytes::from_static(b"another")));
        let mut empty = Store::new(50);
        run(&mut of_another, &mut empty, &mut peer, &all(), |_| false);
        prop_assert!(empty.held.is_empty() && !of_another.is_whole());
    }
}

#[test]
fn equal_stores_exchange_only_the_root() {
    let (mut own, mut peer) = twins(1000, 100);
    let (sent, exchanged) = compare(&mut own, &mut peer);
    assert_eq!((sent, exchanged), (20, Exchanged::default()));
}

#[test]
fn unreadable_records_are_counted_and_skipped() {
    let (mut own, mut peer) = twins(100, 10);
    own.unreadable.insert(stored(3));
    peer.unreadable.insert(stored(3));
    peer.held.remove(&stored(4));
    own.unreadable.insert(stored(4));
    peer.write(50, 2, true, 10);
    let (_, exchanged) = compare(&mut own, &mut peer);
    // A record that is unreadable on both sides leaves their Merkle leaves equal. Each store detects it locally.
    assert_eq!((exchanged.unreadable, exchanged.received, exchanged.mended), (1, 1, 0));
    assert_eq!(own.held[&stored(50)], peer.held[&stored(50)]);
}

#[test]
fn an_unstorable_object_is_skipped_and_the_exchange_is_partial() {
    let (mut own, mut peer) = twins(100, 50);
    (0..60).for_each(|number| peer.write(number, 2, true, 10));
    let mut exchange = Exchange::new(PEER, 1, None);
    let refused = key(17);
    run(
        &mut exchange,
        &mut own,
        &mut peer,
        &all(),
        |step| matches!(step, WorkStep::Store(_, objects) if objects.iter().any(|(key, _)| *key == refused)),
    );
    assert!(!exchange.is_whole());
    // The peer also rejects the local version.
    assert_eq!((exchange.exchanged().skipped, exchange.exchanged().received), (2, 59));
    let different = own.held.iter().filter(|(stored, object)| peer.held[*stored] != **object).count();
    assert_eq!(different, 1);
}
