mod deltas;
mod ttl;

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::bucket::{BlindWrite, Conflict, OnSiblings};
use crate::collection::patch::Attachments;
use crate::collection::{self, Collection, Contents, End, Environment, MARKER, PageSource, Reservation};
use crate::id::NodeId;
use crate::key::Key;
use crate::limits::Limits;
use crate::listing;
use crate::request::{Change, Condition, Edit, KeyState, Lifetime, Operation, Value};
use crate::version::mint::{Life, Time, Write};
use crate::version::{Context, Record, from_wall_us};

#[derive(Clone, Copy, Debug)]
enum Command {
    Add(Kind, u32),
    Remove(u32),
    /// Of a field or member, or else of the key itself.
    Increment(Option<(Kind, u32)>, i64),
    /// Makes the collection paged.
    Fill(Kind),
    Reserve(u32),
    Expire(u64),
    Persist,
    Delete,
    /// A plain write of a string.
    Set(i64),
    /// The same for a zero with this TTL.
    SetExpiring(u64),
    /// Replaces the key with a paged list.
    List,
}

use Command::{Add, Delete, Expire, Fill, Increment, Remove};
use Kind::{Hash, Set, SortedSet};

/// Holds its object whole, so the attachments serve as its pages.
#[derive(Clone)]
struct Replica {
    record: Record,
    life: Life,
    /// The value of its last write, with only the changed pages.
    patch: Option<Bytes>,
}

struct NoPages;

impl PageSource for NoPages {
    fn page(&self, _: &Key, _: u64) -> PageResult<Option<Bytes>> {
        Ok(None)
    }
}

fn name(number: u32) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn add(collection: &mut Collection, number: u32, value: u64) {
    match collection.kind() {
        Hash => collection.set_field(&name(number), value.to_string().as_bytes()).map(drop),
        SortedSet => collection.set_score(&name(number), value as f64),
        _ => collection.add_member(&name(number)).map(drop),
    }
    .unwrap();
}

impl Replica {
    fn new(incarnation: u64) -> Replica {
        Replica { record: Record::default(), life: Life::begin(incarnation), patch: None }
    }

    fn object(&self) -> &Object {
        &self.record.object
    }

    fn receive(&mut self, other: &Replica) {
        self.record.merge(other.object().clone(), Conflict::Siblings, &self.life);
    }

    /// Runs a command at `now_ms`, which is also the value that it assigns. A key of another type is replaced.
    fn run(&mut self, now_ms: u64, command: Command) {
        let (key, context) = (Key::bare("k"), self.object().context.clone());
        let pages: Arc<dyn PageSource> = match collection::paged_value(self.object()) {
            Some(value) => Arc::new(Attachments::of(value).unwrap()),
            None => Arc::new(NoPages),
        };
        let stamp = Stamp::after(from_wall_us(now_ms * 1000).max(context.time), self.record.next_dot(&mut self.life));
        let writer = Some(Writer { stamp, creates: true });
        let environment = Environment { node: NodeId(1), pages: pages.clone(), bytes_max: 0, seed: 0, writer };
        let values = Value::all(self.object(), now_ms);
        let counter = Counter::of(self.object(), now_ms).filter(|_| !values.is_empty());
        let mut state = KeyState::new(key.clone(), values, None).with_environment(environment);
        state.set_counter(counter);
        apply(&mut state, stamp, now_ms, command);
        if !state.is_changed() {
            return;
        }
        let (is_stamped, expires_ms) = (state.is_mergeable() || state.is_absent(), state.expires_ms());
        let (payload, metadata) = match state.write(now_ms) {
            Operation::Put { value, metadata: Some(marker), .. } if root::is_paged(&value) => {
                self.patch = Some(value.clone());
                let changed = Attachments::of(&value).unwrap();
                let load = |slot| Ok(changed.page(&key, slot)?.or(pages.page(&key, slot)?));
                (Payload::Value(patch::attach_all(&value, &load).unwrap()), Some(marker))
            }
            Operation::Put { value, metadata, .. } => (Payload::Value(value), metadata),
            _ => (Payload::Tombstone, None),
        };
        assert!(self.record.accepts(stamp.dot, &context, &self.life));
        let (time, context) =
            if is_stamped { (Time::Stamped(stamp, None), Some(context)) } else { (Time::at_ms(now_ms), None) };
        self.mint(payload, metadata, context, expires_ms, now_ms, time);
    }

    fn mint(
        &mut self,
        payload: Payload,
        metadata: Option<Bytes>,
        context: Option<Context>,
        expires_ms: Option<u64>,
        now_ms: u64,
        time: Time,
    ) {
        let (blind, conflict) = (BlindWrite::Supersede, Conflict::Siblings);
        let write = Write { payload, metadata, context, blind, conflict, expires_ms, now_ms, time };
        self.record = std::mem::take(&mut self.record).mint(write, &mut self.life, &Limits::default()).unwrap().record;
    }

    fn delete_observed(&mut self, now_ms: u64, seen: &Context) {
        self.mint(Payload::Tombstone, None, Some(seen.clone()), None, now_ms, Time::at_ms(now_ms));
    }
}

fn apply(state: &mut KeyState, stamp: Stamp, now_ms: u64, command: Command) {
    let edit = |state: &mut KeyState, change| {
        let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Newest };
        state.apply(&edit, &Limits::default(), now_ms).is_ok()
    };
    let stored = state.collection().unwrap();
    let mut collection = match command {
        Increment(None, number) => {
            let is_added = edit(state, Change::Add { number });
            return assert!(is_added || edit(state, Change::Delete) && edit(state, Change::Add { number }));
        }
        Expire(ms) if state.is_mergeable() => {
            edit(state, Change::Expire { lifetime: Lifetime::Ms(ms) });
            return;
        }
        Command::Persist if state.is_mergeable() => {
            edit(state, Change::Expire { lifetime: Lifetime::Unlimited });
            return;
        }
        Expire(_) | Command::Persist => return,
        Command::SetExpiring(ms) => {
            edit(state, Change::Put { value: "0".into(), metadata: None, lifetime: Lifetime::Ms(ms) });
            return;
        }
        Delete => {
            edit(state, Change::Delete);
            return;
        }
        Command::Set(value) => {
            let (value, lifetime) = (value.to_string().into(), Lifetime::Unlimited);
            edit(state, Change::Put { value, metadata: None, lifetime });
            return;
        }
        Command::List => Collection::from_contents(&Contents::List(vec!["element".into(); 500])),
        Add(kind, _) | Fill(kind) | Increment(Some((kind, _)), _) => {
            let new = || Collection::new(kind).into_mergeable(stamp).unwrap();
            stored.filter(|stored| stored.kind() == kind).unwrap_or_else(new)
        }
        Remove(_) | Command::Reserve(_) => match stored.filter(Collection::is_mergeable) {
            Some(stored) => stored,
            None => return,
        },
    };
    match command {
        Add(_, number) => add(&mut collection, number, now_ms),
        Fill(_) => (100..300).for_each(|number| add(&mut collection, number, now_ms)),
        Remove(number) => _ = collection.remove_member(&name(number)).unwrap(),
        Command::Reserve(number) if collection.kind() == Set && collection.remove_member(&name(number)).unwrap() => {
            let element = name(number).into();
            collection.reserve(Reservation { id: now_ms, deadline_ms: now_ms + 50, end: End::Front, element });
        }
        Increment(Some((Hash, number)), amount) => {
            let old = collection.field(&name(number)).unwrap().map_or(0, |old| text(old).parse().unwrap());
            collection.increment_field(&name(number), amount, old + amount).unwrap();
        }
        Increment(Some((SortedSet, number)), amount) => {
            let old = collection.score(&name(number)).unwrap().unwrap_or(0.0);
            collection.increment_score(&name(number), old + amount as f64 / 10.0).unwrap();
        }
        _ => {}
    }
    match collection.take_modified() {
        true if collection.is_vacant() => _ = edit(state, Change::Delete),
        true => state.set_collection(collection, state.expires_ms(), false),
        false => {}
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}

/// What a reader sees.
fn show(object: &Object, now_ms: u64) -> String {
    let show = |value: Value| {
        let mut words = match value.metadata.map(|_| Contents::from_whole(&value.bytes).unwrap()) {
            None => vec![text(&value.bytes)],
            Some(Contents::Hash(fields)) => fields.iter().map(|(f, v)| format!("{}={}", text(f), text(v))).collect(),
            Some(Contents::SortedSet(members)) => members.iter().map(|(m, s)| format!("{}:{s}", text(m))).collect(),
            Some(Contents::Set(members)) => members.iter().map(|member| format!("#{}", text(member))).collect(),
            Some(Contents::List(_)) => vec!["list".into()],
        };
        words.sort();
        words.extend(value.expires_ms.map(|at| format!("until {at}")));
        words.join(" ")
    };
    Value::all(object, now_ms).into_iter().map(show).collect::<Vec<_>>().join(" | ")
}

fn merged(one: &Object, other: &Object) -> Object {
    let mut merged = one.clone();
    merged.merge(other, Conflict::Siblings);
    merged
}

/// Two replicas share `base`, then each runs its own commands at the given times. Returns their merge at 1,000 ms.
fn after_partition(base: &[Command], left: &[(u64, Command)], right: &[(u64, Command)]) -> String {
    let (mut one, mut other) = (Replica::new(1), Replica::new(2));
    base.iter().for_each(|command| one.run(1, *command));
    other.receive(&one);
    left.iter().for_each(|(now_ms, command)| one.run(*now_ms, *command));
    right.iter().for_each(|(now_ms, command)| other.run(*now_ms, *command));
    let shown = show(&merged(one.object(), other.object()), 1000);
    assert_eq!(shown, show(&merged(other.object(), one.object()), 1000));
    shown
}

#[test]
fn an_add_wins_over_a_concurrent_remove() {
    let base = [Add(Set, 1), Add(Set, 2)];
    assert_eq!(after_partition(&base, &[(10, Add(Set, 1))], &[(20, Remove(1)), (21, Remove(2))]), "#1");
    assert_eq!(after_partition(&base, &[(10, Add(Set, 3))], &[(20, Delete)]), "#3");
    assert_eq!(after_partition(&base, &[(10, Remove(1))], &[(20, Remove(2))]), "");
}

#[test]
fn the_newest_assignment_wins_and_increments_sum() {
    let (assign, increment) = (Add(Hash, 1), |amount| Increment(Some((Hash, 1)), amount));
    assert_eq!(after_partition(&[assign], &[(30, assign)], &[(20, assign)]), "1=30");
    assert_eq!(after_partition(&[assign], &[(10, increment(5)), (11, increment(5))], &[(20, increment(-2))]), "1=9");
    assert_eq!(after_partition(&[assign], &[(10, increment(5))], &[(20, assign)]), "1=25");
    let score = |tenths| Increment(Some((SortedSet, 1)), tenths);
    assert_eq!(after_partition(&[Add(SortedSet, 1)], &[(10, score(5))], &[(20, score(10))]), "1:2.5");
}

#[test]
fn a_join_does_not_round_a_score_that_one_side_computed() {
    let score = |tenths| Increment(Some((SortedSet, 1)), tenths);
    let base = [Add(SortedSet, 1), score(1), score(2), score(-13)];
    let shown = after_partition(&base, &[(10, Add(SortedSet, 2))], &[(20, Remove(9)), (20, Add(SortedSet, 2))]);
    assert_eq!(shown, format!("1:{} 2:20", 1.0 + 0.1 + 0.2 - 1.3));
}

#[test]
fn a_counter_starts_from_a_string() {
    let (set, add) = (Command::Set, |amount| Increment(None, amount));
    assert_eq!(after_partition(&[set(100)], &[(10, add(1))], &[(20, add(2))]), "103");
    // The right side has no replica of the key.
    assert_eq!(after_partition(&[], &[(10, set(100))], &[(20, add(-1))]), "99");
    assert_eq!(after_partition(&[set(100)], &[(10, set(5)), (11, add(1))], &[(20, add(1))]), "7");
    assert_eq!(after_partition(&[set(100)], &[(30, set(5))], &[(20, add(1))]), "5");
    // A reset keeps the whole total of an actor that increments concurrently.
    assert_eq!(after_partition(&[add(7)], &[(10, add(1))], &[(20, Delete)]), "8");
}

#[test]
fn the_longer_ttl_wins_unless_the_key_had_expired() {
    let base = [Add(Set, 1)];
    assert_eq!(after_partition(&base, &[(10, Expire(2000))], &[(20, Expire(5))]), "#1 until 2010");
    assert_eq!(after_partition(&[], &[(10, Add(Set, 1)), (11, Expire(5))], &[(20, Add(Set, 2))]), "#2");
}

#[test]
fn a_stripped_value_returns_with_a_concurrent_longer_ttl() {
    let (mut stale, mut renewed) = (Replica::new(1), Replica::new(2));
    [Add(Set, 1), Expire(10)].into_iter().for_each(|command| stale.run(1, command));
    renewed.receive(&stale);
    renewed.run(5, Expire(1000));
    stale.run(6, Add(Set, 2));
    assert!(stale.record.object.strip(20).is_some() && !stale.object().has_value());
    assert_eq!(show(&merged(stale.object(), renewed.object()), 20), "#1 #2 until 1005");
}

#[test]
fn the_newest_type_is_shown() {
    assert_eq!(after_partition(&[], &[(10, Add(Set, 1))], &[(20, Add(Hash, 2))]), "2=20");
    assert_eq!(after_partition(&[], &[(10, Fill(Set))], &[(20, Command::List)]), "list");
    assert_eq!(after_partition(&[], &[(30, Add(Set, 1))], &[(20, Command::List)]), "#1");
    assert_eq!(after_partition(&[], &[(10, Add(Set, 1))], &[(20, Command::Set(7))]), "7");
}

#[test]
fn a_delete_with_a_context_removes_only_what_it_observed() {
    let mut replica = Replica::new(1);
    replica.run(1, Fill(Set));
    let seen = replica.object().context.clone();
    replica.run(2, Add(Set, 1));
    replica.delete_observed(3, &seen);
    assert_eq!(show(replica.object(), 4), "#1");
}

#[test]
fn roots_of_concurrent_values_merge_into_an_incomplete_one() {
    let (mut one, mut other) = (Replica::new(1), Replica::new(2));
    one.run(1, Fill(Set));
    other.run(2, Add(Set, 1));
    let mut root = one.object().clone();
    collection::replace_value(&mut root, patch::root_of(find(one.object()).unwrap().1));
    let incomplete = merged(&root, other.object());
    assert!(is_incomplete(&incomplete) && validate(&incomplete).is_err());
    assert_eq!(Contents::from_whole(find(&incomplete).unwrap().1), Err(PageError::Missing));
    assert_eq!(incomplete.clock(), merged(one.object(), other.object()).clock());
}

fn leaves_no_residue(pairs: u32) {
    let mut replica = Replica::new(1);
    replica.run(1, Add(Set, 0));
    let before = replica.object().encoded_bytes();
    for number in 1..=pairs {
        [Add(Set, number), Remove(number)].into_iter().for_each(|command| replica.run(number.into(), command));
    }
    assert_eq!(show(replica.object(), 0), "#0");
    // Only the counters in the dots get longer.
    assert!(
        replica.object().encoded_bytes() <= before + 32,
        "{before} bytes became {}",
        replica.object().encoded_bytes()
    );
}

#[test]
fn removed_members_leave_no_residue() {
    leaves_no_residue(2000);
}

#[test]
#[ignore = "takes a minute without optimization"]
fn a_million_removed_members_leave_no_residue() {
    leaves_no_residue(1_000_000);
}

#[test]
fn a_busy_key_stays_writable_after_many_restarts() {
    const RESTARTS: u32 = 2000;
    let commands: [fn(u32) -> Command; 6] = [
        |number| Add(Set, number % 50),
        |number| Add(Hash, number % 50),
        |number| Add(SortedSet, number % 50),
        |_| Increment(None, 1),
        |number| Command::Set(number.into()),
        |_| Command::List,
    ];
    for command in commands {
        let mut replica = Replica::new(1);
        for restart in 1..=RESTARTS {
            replica.life = Life::begin(restart.into());
            replica.run(restart.into(), command(restart));
        }
        let shown = show(replica.object(), 0);
        assert_eq!(replica.object().context.entries(), RESTARTS as usize);
        replica.record.object.prune();
        let needed = match command(0) {
            Add(..) => 50,
            Increment(..) => shown.parse().unwrap(),
            _ => 1,
        };
        assert_eq!((replica.object().context.entries(), show(replica.object(), 0)), (needed, shown));
        assert_eq!(validate(replica.object()), Ok(()));
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Run(usize, Command),
    Send(usize, usize),
    /// The first replica deletes what the second has seen.
    DeleteObserved(usize, usize),
    Restart(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let kind = || prop_oneof![3 => Just(Set), 2 => Just(Hash), 1 => Just(SortedSet)];
    let command = prop_oneof![
        8 => (kind(), 0..3_u32).prop_map(|(kind, number)| Add(kind, number)),
        4 => (0..3_u32).prop_map(Remove),
        4 => (proptest::option::of((kind(), 0..2_u32)), -9..9_i64).prop_map(|(of, amount)| Increment(of, amount)),
        1 => kind().prop_map(Fill),
        1 => (0..3_u32).prop_map(Command::Reserve),
        3 => (1..20_u64).prop_map(Expire),
        1 => Just(Command::Persist),
        1 => (1..20_u64).prop_map(Command::SetExpiring),
        2 => Just(Delete),
        1 => (0..9_i64).prop_map(Command::Set),
        1 => Just(Command::List),
    ];
    prop_oneof![
        12 => (0..3_usize, command).prop_map(|(at, command)| Step::Run(at, command)),
        5 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Step::Send(from, to)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(at, reader)| Step::DeleteObserved(at, reader)),
        1 => (0..3_usize).prop_map(Step::Restart),
    ]
}

/// Everything that later reads and merges depend on, hidden entries included.
fn meaning(object: &Object) -> impl PartialEq + std::fmt::Debug + use<> {
    let state = find(object).map(|(_, value)| {
        let header = Header::decode(value).unwrap();
        (join::elements(value, &header).unwrap(), header.heads, header.ttl_writes)
    });
    (object.context.clone(), state, [0, 10, 25, 100].map(|now_ms| show(object, now_ms)))
}

proptest! {
    #[test]
    fn merge_is_commutative_associative_and_idempotent(
        steps in proptest::collection::vec(step(), 1..40),
        picks in any::<[prop::sample::Index; 3]>(),
    ) {
        let mut replicas = [1, 2, 3].map(Replica::new);
        let mut versions = vec![];
        for (now_ms, step) in (1..).zip(steps) {
            match step {
                Step::Run(at, command) => replicas[at].run(now_ms, command),
                Step::Send(from, to) => {
                    let sender = replicas[from].clone();
                    replicas[to].receive(&sender);
                }
                Step::DeleteObserved(at, reader) => {
                    let seen = replicas[reader].object().context.clone();
                    replicas[at].delete_observed(now_ms, &seen);
                }
                Step::Restart(at) => replicas[at].life = Life::begin(10 + now_ms),
            }
            versions.extend(replicas.iter().map(|replica| replica.object().clone()));
        }
        let latest = replicas.each_ref().map(Replica::object);
        for [a, b, c] in [picks.map(|pick| pick.get(&versions)), latest] {
            let ab = merged(a, b);
            prop_assert_eq!(&merged(a, a), a);
            prop_assert_eq!(&merged(&ab, b), &ab);
            prop_assert_eq!(meaning(&ab), meaning(&merged(b, a)));
            prop_assert_eq!(meaning(&merged(&ab, c)), meaning(&merged(a, &merged(b, c))));
            prop_assert_eq!(validate(&ab), Ok(()));
            let paged = ab.siblings.iter().filter_map(collection::value_of).filter(|value| root::is_paged(value));
            prop_assert!(paged.count() <= 1);
            let outlines = merged(&listing::outline(a.clone()), &listing::outline(b.clone()));
            prop_assert_eq!(outlines.clock(), ab.clock());
            prop_assert!(ab.is_deleted(25) || !outlines.is_deleted(25));
        }
    }

    /// A backup may hold anything.
    #[test]
    fn a_damaged_value_never_panics(
        commands in proptest::collection::vec(step(), 1..8), at: prop::sample::Index, byte: u8
    ) {
        let (mut replica, mut other) = (Replica::new(1), Replica::new(2));
        for (now_ms, step) in (1..).zip(commands) {
            if let Step::Run(_, command) = step {
                replica.run(now_ms, command);
            }
        }
        other.run(9, Add(Set, 1));
        let mut object = replica.object().clone();
        for sibling in object.siblings.iter_mut().filter(|sibling| sibling.metadata.as_deref() == Some(MARKER)) {
            let mut value = collection::value_of(sibling).unwrap().to_vec();
            *at.get_mut(&mut value) = byte;
            sibling.payload = Payload::Value(value.into());
        }
        let _ = (validate(&object), Value::all(&object, 0), object.idle_entries());
        let _ = Value::all(&merged(&object, other.object()), 0);
    }
}
