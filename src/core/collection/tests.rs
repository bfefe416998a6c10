use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use proptest::prelude::*;

use super::patch::{self, Attachments};
use super::*;

/// A replica's copy of one collection.
#[derive(Default)]
struct Store {
    root: Mutex<Option<Bytes>>,
    pages: Mutex<BTreeMap<u64, Bytes>>,
}

impl PageSource for Store {
    fn page(&self, _: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        Ok(self.pages.lock().unwrap().get(&slot).cloned())
    }
}

impl Store {
    fn open(self: &Arc<Self>, kind: Kind) -> Collection {
        let source = || Some((self.clone() as Arc<dyn PageSource>, Key::bare("k")));
        self.root
            .lock()
            .unwrap()
            .as_ref()
            .map_or(Collection::new(kind), |root| Collection::decode(root, source).unwrap())
    }

    fn apply(&self, value: &Bytes) -> PageResult<()> {
        let mut root = self.root.lock().unwrap();
        let plan = patch::plan(root.as_ref(), Some(value), &|slot| self.page(&Key::bare("k"), slot))?;
        let mut pages = self.pages.lock().unwrap();
        plan.removals.iter().for_each(|slot| assert!(pages.remove(slot).is_some()));
        pages.extend(plan.puts);
        *root = Some(patch::root_of(value));
        Ok(())
    }

    /// Returns the replicated value.
    fn update(self: &Arc<Self>, kind: Kind, change: impl FnOnce(&mut Collection)) -> Bytes {
        let mut collection = self.open(kind);
        change(&mut collection);
        let value = collection.encode();
        self.apply(&value).unwrap();
        value
    }

    /// Also checks that the store has no page besides those of the tree.
    fn whole(&self) -> Bytes {
        let root = self.root.lock().unwrap().clone().unwrap();
        let whole = patch::attach_all(&root, &|slot| self.page(&Key::bare("k"), slot)).unwrap();
        let (attached, pages) = (Attachments::of(&whole).unwrap(), self.pages.lock().unwrap());
        assert!(pages.iter().all(|(slot, page)| attached.page(&Key::bare("k"), *slot) == Ok(Some(page.clone()))));
        whole
    }
}

/// Long enough for a few hundred to fill three levels, and sometimes larger than a page.
fn element(number: u16) -> Bytes {
    let padding = if number.is_multiple_of(50) { 3000 } else { usize::from(number % 7) * 100 };
    format!("{}{number}", "x".repeat(padding)).into()
}

fn batches() -> impl Strategy<Value = Vec<Vec<(u8, u16, u16)>>> {
    prop::collection::vec(prop::collection::vec((0..40_u8, 0..900_u16, any::<u16>()), 1..60), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_list_matches_a_deque(batches in batches()) {
        let (store, mut model) = (Arc::<Store>::default(), VecDeque::new());
        for batch in batches {
            store.update(Kind::List, |list| for (operation, number, place) in batch {
                let (new, at) = (element(number), usize::from(place) % (model.len() + 1));
                match operation {
                    0 => {
                        let range = at..model.len().min(at + usize::from(number % 60));
                        list.remove_elements(range.clone()).unwrap();
                        model.drain(range);
                    }
                    1..4 => assert_eq!(list.pop(End::Back, 1).unwrap().pop(), model.pop_back()),
                    4..8 if at < model.len() => {
                        list.replace(at, &new).unwrap();
                        model[at] = new;
                    }
                    _ => {
                        list.insert(at, &new).unwrap();
                        model.insert(at, new);
                    }
                }
            });
            prop_assert_eq!(Contents::from_whole(&store.whole()), Ok(Contents::List(model.clone().into())));
        }
    }

    #[test]
    fn a_sorted_set_matches_a_map(batches in batches()) {
        let (store, mut model) = (Arc::<Store>::default(), BTreeMap::<Bytes, f64>::new());
        let ranked = |model: &BTreeMap<Bytes, f64>| {
            let mut members: Vec<_> = model.clone().into_iter().collect();
            members.sort_by(|left, right| left.1.total_cmp(&right.1));
            members
        };
        for batch in batches {
            store.update(Kind::SortedSet, |set| for (operation, number, other) in batch {
                let (member, score) = (element(number), f64::from(other % 9) - 4.0);
                match operation {
                    0 => {
                        let start = usize::from(other) % (model.len() + 1);
                        let ranks = start..model.len().min(start + usize::from(number % 60));
                        set.remove_ranks(ranks.clone()).unwrap();
                        ranked(&model)[ranks].iter().for_each(|(member, _)| _ = model.remove(member));
                    }
                    1..10 => assert_eq!(set.remove_member(&member).unwrap(), model.remove(&member).is_some()),
                    10 => assert_eq!(set.rank_after(score), Ok(model.values().filter(|s| **s <= score).count())),
                    _ => {
                        set.set_score(&member, score).unwrap();
                        model.insert(member, score);
                    }
                }
            });
            prop_assert_eq!(Contents::from_whole(&store.whole()), Ok(Contents::SortedSet(ranked(&model))));
            prop_assert_eq!(store.open(Kind::SortedSet).len(), model.len());
        }
    }

    #[test]
    fn damaged_values_do_not_panic(position in any::<usize>(), byte in any::<u8>()) {
        let store = Arc::<Store>::default();
        store.update(Kind::Hash, |hash| (0..30).for_each(|i| _ = hash.set_field(&element(i), b"v").unwrap()));
        let (whole, root_bytes) = (store.whole(), patch::root_of(&store.whole()).len());
        let mut damaged = whole.to_vec();
        damaged[position % root_bytes] = byte;
        let contents = Contents::from_whole(&damaged.clone().into());
        prop_assert!(contents.is_ok() || damaged != whole);
        let _ = Store::default().apply(&damaged.into());
    }
}

fn numbers(store: &Arc<Store>, count: u32) -> Bytes {
    store.update(Kind::Set, |set| (0..count).for_each(|i| _ = set.add_member(i.to_string().as_bytes()).unwrap()))
}

#[test]
fn a_patch_is_small_and_applies_only_where_its_other_pages_are() {
    let (primary, replica) = (Arc::<Store>::default(), Store::default());
    replica.apply(&numbers(&primary, 20_000)).unwrap();
    let add = |member: &str| primary.update(Kind::Set, |set| assert!(set.add_member(member.as_bytes()).unwrap()));
    let patches = ["a", "b", "c"].map(add);
    assert!(patches.iter().all(|patch| patch.len() < 5000));

    assert_eq!(Store::default().apply(&patches[0]), Err(PageError::Missing));
    replica.apply(&patches[0]).unwrap();
    assert_eq!(replica.apply(&patches[2]), Err(PageError::Missing));
    replica.apply(&primary.whole()).unwrap();
    assert_eq!(replica.whole(), primary.whole());
}

#[test]
fn a_bulk_load_equals_single_writes() {
    let members: Vec<_> = (0..3000).map(|i| (element(i % 700), f64::from(i % 11))).collect();
    let (bulk, single) = (Store::default(), Arc::<Store>::default());
    bulk.apply(&Collection::from_contents(&Contents::SortedSet(members.clone())).encode()).unwrap();
    single.update(Kind::SortedSet, |set| {
        members.iter().for_each(|(member, score)| set.set_score(member, *score).unwrap())
    });
    assert_eq!(Contents::from_whole(&bulk.whole()), Contents::from_whole(&single.whole()));
    assert_eq!(
        Arc::new(bulk).open(Kind::SortedSet).score(&element(7)),
        single.open(Kind::SortedSet).score(&element(7))
    );
}

#[test]
fn an_outdated_root_is_never_read_as_current() {
    let store = Arc::<Store>::default();
    numbers(&store, 2000);
    let outdated = store.open(Kind::Set);
    store.update(Kind::Set, |set| assert!(set.remove_member(b"7").unwrap()));
    assert_eq!(outdated.member(b"7"), Err(PageError::Missing));
}

#[test]
fn a_shrinking_collection_returns_its_pages() {
    let store = Arc::<Store>::default();
    numbers(&store, 5000);
    store
        .update(Kind::Set, |set| (5..5000).for_each(|i| assert!(set.remove_member(i.to_string().as_bytes()).unwrap())));
    assert!(store.pages.lock().unwrap().is_empty());
    assert_eq!(store.open(Kind::Set).len(), 5);
}

#[test]
fn a_scan_returns_each_stable_member_once() {
    let store = Arc::<Store>::default();
    numbers(&store, 1000);
    let (mut seen, mut cursor) = (vec![], 0);
    loop {
        let set = store.open(Kind::Set);
        let (members, next) = set.scan_members(cursor, 50).unwrap();
        seen.extend(members.iter().filter_map(|member| str::from_utf8(member.name()).unwrap().parse::<u32>().ok()));
        store.update(Kind::Set, |set| (0..9).for_each(|i| _ = set.add_member(format!("n{next}-{i}").as_bytes())));
        if next == 0 {
            break;
        }
        cursor = next;
    }
    seen.sort_unstable();
    assert_eq!(seen, Vec::from_iter(0..1000));
}

#[test]
fn overdue_reservations_return_in_their_original_order() {
    let mut list = Collection::from_contents(&Contents::List(vec!["a".into(), "b".into(), "c".into()]));
    for id in 0..2 {
        let element = list.pop(End::Front, 1).unwrap().remove(0);
        list.reserve(Reservation { id, deadline_ms: 10, end: End::Front, element });
    }
    let mut list = Collection::decode(&list.encode(), || None).unwrap();
    list.put_back_overdue(9).unwrap();
    assert_eq!(list.elements(0..3, End::Front).unwrap(), ["c"]);
    list.put_back_overdue(10).unwrap();
    assert_eq!(list.elements(0..3, End::Front).unwrap(), ["a", "b", "c"]);
}
