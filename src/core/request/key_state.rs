//! Applies [edits](Edit) to the value of one key.
//!
//! The coordinator reads the key into a [`KeyState`], applies a batch of edits to it in order, and writes the result
//! once, with the context of the read. Its ordering of the batches makes this atomic across replicas.

use bytes::Bytes;

use super::{Change, Condition, Edit, Edited, Failure, Interpret, Lifetime, Operation, Setting, Value};
use crate::bucket::OnSiblings;
use crate::collection::merge::{self, Counter, TtlRegister};
use crate::collection::{self, Collection, Environment, Kind, PageError};
use crate::key::Key;
use crate::limits::Limits;
use crate::mutant;
use crate::version::Context;

/// The state of a key while a batch of edits is applied to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyState {
    key: Key,
    /// The context of the read; `None` if no replica knew the key.
    context: Option<Bytes>,
    siblings: usize,
    value: Option<Bytes>,
    metadata: Option<Bytes>,
    expires_ms: Option<u64>,
    is_changed: bool,
    collections: CollectionState,
}

/// The part of a [`KeyState`] that concerns collections.
#[derive(Clone, Debug, Default)]
struct CollectionState {
    environment: Option<Environment>,
    /// The value, if it is a collection that the batch has changed. It is encoded once, for the write.
    changed: Option<Collection>,
    /// The entries behind the value, if it is a string that is or may become a counter.
    counter: Option<Counter>,
    wakes_waiters: bool,
}

impl CollectionState {
    fn ttl_register(&mut self) -> Option<&mut TtlRegister> {
        self.changed.as_mut().and_then(Collection::ttl_register).or(self.counter.as_mut().map(Counter::ttl_register))
    }
}

impl PartialEq for CollectionState {
    fn eq(&self, other: &CollectionState) -> bool {
        self.changed.as_ref().map(Collection::encode) == other.changed.as_ref().map(Collection::encode)
    }
}

impl Eq for CollectionState {}

impl KeyState {
    pub fn with_environment(mut self, environment: Environment) -> KeyState {
        self.collections.environment = Some(environment);
        self
    }

    pub fn environment(&self) -> Option<&Environment> {
        self.collections.environment.as_ref()
    }

    pub fn counter(&self) -> Option<&Counter> {
        self.collections.counter.as_ref()
    }

    /// `counter` must add up to the value.
    pub fn set_counter(&mut self, counter: Option<Counter>) {
        self.collections.counter = counter;
    }

    /// The newest value, if it is a collection.
    pub fn collection(&self) -> Result<Option<Collection>, Failure> {
        let CollectionState { environment, changed, .. } = &self.collections;
        let Some(value) = self.value.as_ref().filter(|_| changed.is_none() && self.is_collection()) else {
            return Ok(changed.clone());
        };
        let source = || Some((environment.as_ref()?.pages.clone(), self.key.clone()));
        let mut collection = Collection::decode(value, source).map_err(|error| match (error, environment) {
            (PageError::Missing, Some(environment)) => environment.failure(PageError::Missing),
            _ => Failure::Invalid(PageError::Corrupt.to_string()),
        })?;
        self.writer().into_iter().for_each(|writer| collection.set_stamp(writer.stamp));
        Ok(Some(collection))
    }

    /// Whether the value is a mergeable collection or a counter.
    pub fn is_mergeable(&self) -> bool {
        match (&self.collections, &self.value) {
            (CollectionState { changed: Some(collection), .. }, _) => collection.is_mergeable(),
            (_, Some(value)) if self.is_collection() => merge::is_mergeable(value),
            _ => self.counter().is_some_and(Counter::has_entries),
        }
    }

    /// The value as a reader would get it, unless it is a collection.
    pub fn string(&self) -> Option<&Bytes> {
        self.value.as_ref().filter(|_| !self.is_collection())
    }

    pub fn is_absent(&self) -> bool {
        self.value.is_none()
    }

    fn writer(&self) -> Option<merge::Writer> {
        self.environment()?.writer
    }

    /// Replaces the value. `wakes_waiters` says that a blocked command may now have a result.
    pub fn set_collection(&mut self, collection: Collection, expires_ms: Option<u64>, wakes_waiters: bool) {
        // The first byte of an encoding is all that errors need.
        (self.value, self.metadata) = (Some(vec![collection.kind() as u8].into()), Some(collection::MARKER.into()));
        (self.expires_ms, self.siblings, self.is_changed) = (expires_ms, 1, true);
        (self.collections.changed, self.collections.counter) = (Some(collection), None);
        self.collections.wakes_waiters |= wakes_waiters;
    }

    /// The type of the value, if clients that are blocked on it should try again once it is written.
    pub fn kind_to_wake(&self) -> Option<Kind> {
        let CollectionState { changed, wakes_waiters, .. } = &self.collections;
        let collection = changed.as_ref().filter(|_| *wakes_waiters)?;
        match collection.kind() {
            kind @ (Kind::List | Kind::SortedSet) if !collection.is_empty() => Some(kind),
            kind => (kind == Kind::Stream).then_some(kind),
        }
    }

    fn is_collection(&self) -> bool {
        collection::is_marker(self.metadata.as_ref())
    }
}

impl KeyState {
    /// Builds the state from a read. `values` are the siblings, newest first.
    pub fn new(key: Key, values: Vec<Value>, context: Option<Bytes>) -> KeyState {
        let (siblings, newest) = (values.len(), values.into_iter().next());
        let (value, metadata, expires_ms) =
            newest.map_or((None, None, None), |newest| (Some(newest.bytes), newest.metadata, newest.expires_ms));
        KeyState {
            key,
            context,
            siblings,
            value,
            metadata,
            expires_ms,
            is_changed: false,
            collections: Default::default(),
        }
    }

    /// The value, or the newest sibling.
    ///
    /// # Errors
    /// [`Failure::Siblings`] if there are several and `on_siblings` is [`OnSiblings::Error`].
    pub fn value(&self, on_siblings: OnSiblings) -> Result<Option<&Bytes>, Failure> {
        match self.siblings {
            count @ 2.. if on_siblings == OnSiblings::Error => Err(Failure::Siblings { count: count as u32 }),
            _ => Ok(self.value.as_ref()),
        }
    }

    pub fn metadata(&self) -> Option<&Bytes> {
        self.metadata.as_ref()
    }

    /// Unix milliseconds.
    pub fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }

    /// Applies an edit that may be a program. A program's changes are applied all or none.
    ///
    /// # Errors
    /// Those of [`KeyState::apply`] and of the program.
    pub fn execute(
        &mut self,
        edit: &Edit,
        interpret: Interpret,
        limits: &Limits,
        now_ms: u64,
    ) -> Result<Edited, Failure> {
        let Change::Run { program } = &edit.change else { return self.apply(edit, limits, now_ms) };
        // A program reads the value, so it must not run on an older version than the one its condition names.
        let is_behind = match &edit.condition {
            Condition::Unchanged { since } => !self.dominates(self.context.as_ref(), since.as_ref())?,
            _ => false,
        };
        if is_behind || !self.meets(&edit.condition)? {
            return Ok(Edited { done: false, before: None, number: 0, context: None });
        }
        if let Some(Environment { seed, .. }) = &mut self.collections.environment {
            *seed = xxhash_rust::xxh3::xxh3_64(&seed.to_be_bytes());
        }
        let mut state = KeyState { is_changed: false, ..self.clone() };
        state.value.take_if(|_| self.is_changed && mutant!(JudgeByTheRead));
        let answer = interpret(program, &mut state, &Setting { limits, now_ms, on_siblings: edit.on_siblings })?;
        let done = state.is_changed;
        if done {
            *self = state;
        }
        Ok(Edited { done, before: Some(answer), number: 0, context: None })
    }

    /// Whether any edit has changed the state. Later results then depend on a write that is still to be made.
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Applies an edit. An edit that fails changes nothing.
    ///
    /// # Errors
    /// [`Failure::Siblings`] if it needs one value and there are several; [`Failure::Invalid`] if the value is not an
    /// integer or the sum overflows; [`Failure::TooLarge`]; [`Failure::BadContext`].
    pub fn apply(&mut self, edit: &Edit, limits: &Limits, now_ms: u64) -> Result<Edited, Failure> {
        if self.siblings > 1 && edit.on_siblings == OnSiblings::Error && edit.needs_value() {
            return Err(Failure::Siblings { count: self.siblings as u32 });
        }
        if let Change::Put { metadata, .. } = &edit.change {
            collection::check_metadata(metadata.as_ref())?;
        }
        let needs_string = edit.fetch || matches!(edit.change, Change::Append { .. } | Change::Add { .. });
        if let Some(value) = self.value.as_ref().filter(|_| needs_string && self.is_collection()) {
            return Err(collection::wrong_type(value));
        }
        let is_present = self.value.is_some();
        let before = self.value.clone().filter(|_| edit.fetch);
        let holds = self.meets(&edit.condition)?;
        let undone = |before| Ok(Edited { done: false, before, number: 0, context: None });
        let (value, lifetime) = match &edit.change {
            _ if !holds => return undone(before),
            Change::Delete | Change::Expire { .. } if !is_present => return undone(before),
            Change::Expire { lifetime: Lifetime::Unlimited } if self.expires_ms.is_none() => return undone(before),
            // A TTL of zero deletes immediately, so that the next edit of the batch sees no value.
            Change::Delete
            | Change::Put { lifetime: Lifetime::Ms(0), .. }
            | Change::Expire { lifetime: Lifetime::Ms(0) } => (None, Lifetime::Unlimited),
            Change::Put { value, lifetime, .. } => (Some(value.clone()), *lifetime),
            Change::Append { bytes } => {
                let value =
                    self.value.as_ref().map_or_else(|| bytes.clone(), |value| [&value[..], bytes].concat().into());
                (Some(value), Lifetime::Same)
            }
            Change::Add { number } => (Some(self.sum(*number)?.to_string().into()), Lifetime::Same),
            Change::Expire { lifetime } => (self.value.clone(), *lifetime),
            Change::Run { .. } => return Err(Failure::Invalid("programs cannot be nested".into())),
        };
        let metadata = match &edit.change {
            Change::Put { metadata, .. } => metadata.clone(),
            _ if value.is_none() => None,
            _ => self.metadata.clone(),
        };
        if !collection::is_marker(metadata.as_ref()) {
            limits.check_value(value.as_deref().unwrap_or_default(), metadata.as_deref())?;
        }
        let number = match (&edit.change, &value) {
            (Change::Add { number }, _) => self.sum(*number)?,
            (_, value) => value.as_ref().map_or(0, |value| value.len() as i64),
        };
        if matches!(edit.change, Change::Expire { .. }) && self.is_mergeable() {
            // A mergeable value records its own expiry, so it has to be encoded again.
            self.collections.changed = self.collection()?;
        }
        let mut counter = self.collections.counter.take();
        self.collections.counter = match (&edit.change, self.writer()) {
            (Change::Add { number }, Some(writer)) => Counter::incremented(counter, self.string(), *number, writer),
            (Change::Expire { .. }, writer) => {
                // A counter has no metadata.
                if let Some((counter, writer)) = counter.as_mut().zip(writer).filter(|_| metadata.is_none()) {
                    counter.on_ttl_change(writer);
                }
                counter.filter(|_| value.is_some())
            }
            _ => None,
        };
        if lifetime != Lifetime::Same
            && let Some(ttl) = self.collections.ttl_register()
        {
            ttl.mark_written();
        }
        self.expires_ms = match lifetime {
            Lifetime::Same => self.expires_ms,
            Lifetime::Unlimited => None,
            Lifetime::Ms(ms) => Some(now_ms.saturating_add(ms)),
        };
        self.adopt_context(&edit.condition);
        (self.siblings, self.is_changed) = (usize::from(value.is_some()), true);
        (self.value, self.metadata) = (value, metadata);
        if !self.is_collection() {
            self.collections.changed = None;
        }
        Ok(Edited { done: true, before, number, context: None })
    }

    /// The write that stores this state. It replaces exactly the versions that were read.
    pub fn write(self, now_ms: u64) -> Operation {
        self.into_write(now_ms).0
    }

    /// Also returns the counter that the write stores.
    pub fn into_write(self, now_ms: u64) -> (Operation, Option<Counter>) {
        let writer = self.writer();
        let KeyState { key, context, mut value, mut metadata, expires_ms, collections, .. } = self;
        let mut counter = collections.counter.filter(Counter::has_entries);
        if let Some((counter, writer)) = counter.as_mut().zip(writer) {
            (value, metadata) = (Some(counter.encode(writer.stamp, expires_ms)), Some(collection::MARKER.into()));
        }
        // An unknown key gets an empty context. A write without one would replace values written since the read.
        let context = Some(context.unwrap_or_else(|| Context::default().encode(&key)));
        let write = match collections.changed.map(|collection| collection.encode_expiring(expires_ms)).or(value) {
            Some(value) => {
                let ttl_ms = expires_ms.map(|at| at.saturating_sub(now_ms));
                Operation::Put { key, value, metadata, context, ttl_ms, blind: None }
            }
            None => Operation::Delete { key, context },
        };
        (write, counter)
    }

    fn meets(&self, condition: &Condition) -> Result<bool, Failure> {
        Ok(match condition {
            Condition::Always => true,
            Condition::Absent => self.value.is_none() || self.is_changed && mutant!(JudgeByTheRead),
            Condition::Present => self.value.is_some(),
            Condition::Unchanged { since } => {
                !self.is_changed && self.dominates(since.as_ref(), self.context.as_ref())?
            }
        })
    }

    /// Adopts the context of a compare-and-set that succeeded.
    fn adopt_context(&mut self, condition: &Condition) {
        if let Condition::Unchanged { since: Some(since) } = condition {
            // The caller's read may have seen more versions than this one. The write must replace those too.
            self.context = Some(since.clone());
        }
    }

    /// Whether the encoded context `newer` covers everything that `older` does.
    fn dominates(&self, newer: Option<&Bytes>, older: Option<&Bytes>) -> Result<bool, Failure> {
        let decode = |context: Option<&Bytes>| match context {
            Some(context) => Context::decode(context, &self.key).map_err(|bad| Failure::BadContext(bad.to_string())),
            None => Ok(Context::default()),
        };
        Ok(decode(newer)?.dominates(&decode(older)?))
    }

    fn sum(&self, number: i64) -> Result<i64, Failure> {
        let current = self.value.as_deref().unwrap_or(b"0");
        let parsed = str::from_utf8(current).ok().and_then(|text| text.parse::<i64>().ok());
        // Accept only the canonical form: not `+1` or `01`.
        let parsed = parsed.filter(|parsed| parsed.to_string().as_bytes() == current);
        let current = parsed.ok_or_else(|| Failure::Invalid("value is not an integer or out of range".into()))?;
        current.checked_add(number).ok_or_else(|| Failure::Invalid("increment or decrement would overflow".into()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::version::{Actor, Dot};

    const NOW_MS: u64 = 1000;
    const METADATA: &[u8] = b"text/plain";

    fn edit(change: Change) -> Edit {
        Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Error }
    }

    fn put(value: &str) -> Change {
        Change::Put { value: Bytes::from(value.to_string()), metadata: None, lifetime: Lifetime::Unlimited }
    }

    fn state(values: &[(&str, Option<u64>)]) -> KeyState {
        let value = |(value, expires_ms): &(&str, Option<u64>)| Value {
            bytes: Bytes::from(value.to_string()),
            metadata: Some(Bytes::from_static(METADATA)),
            written_ms: 0,
            expires_ms: *expires_ms,
        };
        KeyState::new(Key::bare("k"), values.iter().map(value).collect(), None)
    }

    /// Applies an edit and summarizes its result and the new state.
    fn summary(state: &mut KeyState, edit: &Edit) -> String {
        let result = state.apply(edit, &Limits::default(), NOW_MS);
        let result = result.map_or_else(|failure| failure.to_string(), |e| format!("{} {}", e.done, e.number));
        let value = state.value.as_ref().map_or("nothing".into(), |value| value.escape_ascii().to_string());
        format!("{result}, then {value}{}", state.expires_ms.map_or(String::new(), |at| format!(" until {at}")))
    }

    #[test]
    fn each_change_has_its_documented_effect() {
        let append = |text: &'static str| Change::Append { bytes: Bytes::from_static(text.as_bytes()) };
        let expire = |lifetime| Change::Expire { lifetime };
        let add = |number| Change::Add { number };
        let mut key = state(&[]);
        for (change, outcome) in [
            (expire(Lifetime::Ms(5)), "false 0, then nothing"),
            (Change::Delete, "false 0, then nothing"),
            (add(-2), "true -2, then -2"),
            (expire(Lifetime::Ms(5)), "true 2, then -2 until 1005"),
            (add(12), "true 10, then 10 until 1005"),
            (append("0"), "true 3, then 100 until 1005"),
            (expire(Lifetime::Unlimited), "true 3, then 100"),
            (expire(Lifetime::Unlimited), "false 0, then 100"),
            (add(i64::MAX), "increment or decrement would overflow, then 100"),
            (append("x"), "true 4, then 100x"),
            (add(1), "value is not an integer or out of range, then 100x"),
            (put("+1"), "true 2, then +1"),
            (add(1), "value is not an integer or out of range, then +1"),
            (expire(Lifetime::Ms(0)), "true 0, then nothing"),
        ] {
            assert_eq!(summary(&mut key, &edit(change.clone())), outcome, "{change:?}");
        }
    }

    #[test]
    fn absent_and_present_test_for_a_value() {
        let with = |condition| Edit { condition, fetch: true, ..edit(put("new")) };
        let apply =
            |state: &mut KeyState, condition| state.apply(&with(condition), &Limits::default(), NOW_MS).unwrap();
        let (mut absent, mut present) = (state(&[]), state(&[("old", None)]));
        assert!(!apply(&mut absent, Condition::Present).done && !absent.is_changed());
        assert!(apply(&mut absent, Condition::Absent).done && absent.is_changed());
        let refused = apply(&mut present, Condition::Absent);
        assert_eq!((refused.done, refused.before.as_deref()), (false, Some(&b"old"[..])));
        assert!(apply(&mut present, Condition::Present).done);
        assert_eq!(apply(&mut present, Condition::Always).before.as_deref(), Some(&b"new"[..]));
    }

    #[test]
    fn unchanged_needs_a_context_that_covers_the_read() {
        let (key, actor) = (Key::bare("k"), |incarnation| Actor { incarnation, birth: 1 });
        let context = |dots: &[(u64, u64)]| {
            let mut context = Context::default();
            dots.iter().for_each(|(a, counter)| context.add(Dot { actor: actor(*a), counter: *counter }, 0));
            Some(context.encode(&key))
        };
        let (older, newer) = (context(&[(1, 1)]), context(&[(1, 1), (1, 2)]));
        let other = context(&[(1, 1), (2, 1)]);
        for (state, since, holds) in [
            (&None, &None, true),
            (&None, &older, true),
            (&older, &None, false),
            (&older, &older, true),
            (&newer, &older, false),
            (&older, &newer, true),
            (&newer, &other, false),
        ] {
            let edit = Edit { condition: Condition::Unchanged { since: since.clone() }, ..edit(put("new")) };
            let mut state = KeyState::new(key.clone(), vec![], state.clone());
            let mut apply = || state.apply(&edit, &Limits::default(), NOW_MS).unwrap().done;
            // Of two edits with the same context, only the first succeeds.
            assert_eq!([apply(), apply()], [holds, false], "{state:?}");
        }
        let malformed = Edit { condition: Condition::Unchanged { since: Some(Bytes::new()) }, ..edit(put("new")) };
        let refused = state(&[]).apply(&malformed, &Limits::default(), NOW_MS);
        assert!(matches!(refused, Err(Failure::BadContext(_))));
    }

    #[test]
    fn changes_in_place_keep_the_metadata() {
        let append = Change::Append { bytes: Bytes::from_static(b"0") };
        let expire = Change::Expire { lifetime: Lifetime::Ms(5) };
        let metadata_after = |changes: &[Change]| {
            let mut key = state(&[("1", None)]);
            for change in changes {
                key.apply(&edit(change.clone()), &Limits::default(), NOW_MS).unwrap();
            }
            match key.write(NOW_MS) {
                Operation::Put { metadata, .. } => metadata,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(metadata_after(&[append.clone(), Change::Add { number: 1 }, expire]).as_deref(), Some(METADATA));
        assert_eq!(metadata_after(&[put("2")]), None);
        assert_eq!(metadata_after(&[Change::Delete, append]), None);
    }

    #[test]
    fn a_program_does_all_or_nothing() {
        /// Appends the program text, and fails if the value becomes too long.
        fn interpret(program: &Bytes, state: &mut KeyState, setting: &Setting) -> Result<Bytes, Failure> {
            let append = edit(Change::Append { bytes: program.clone() });
            state.apply(&append, setting.limits, setting.now_ms)?;
            let value = state.value(setting.on_siblings)?.cloned().unwrap_or_default();
            if value.len() > 3 { Err(Failure::Invalid("long".into())) } else { Ok(value) }
        }
        let run = |state: &mut KeyState, program: &'static str, condition| {
            let change = Change::Run { program: Bytes::from_static(program.as_bytes()) };
            state.execute(&Edit { condition, ..edit(change) }, interpret, &Limits::default(), NOW_MS)
        };
        let mut key = state(&[("a", None)]);
        let mut newer = Context::default();
        newer.add(Dot { actor: Actor { incarnation: 1, birth: 1 }, counter: 1 }, 0);
        let since = Some(newer.encode(&key.key));
        assert!(!run(&mut key, "b", Condition::Unchanged { since }).unwrap().done, "the value is stale");
        let ran = run(&mut key, "bc", Condition::Always).unwrap();
        assert_eq!((ran.done, ran.before.as_deref()), (true, Some(&b"abc"[..])));
        assert!(run(&mut key, "d", Condition::Always).is_err());
        let refused = run(&mut key, "", Condition::Unchanged { since: None }).unwrap();
        assert_eq!((refused.done, refused.before), (false, None), "it was changed in this round");
        assert_eq!(key.value(OnSiblings::Error).unwrap().unwrap(), "abc");
    }

    #[test]
    fn siblings_fail_an_edit_that_needs_one_value() {
        let two = || state(&[("2", None), ("1", None)]);
        let add = edit(Change::Add { number: 1 });
        assert!(matches!(two().apply(&add, &Limits::default(), 0), Err(Failure::Siblings { count: 2 })));
        assert_eq!(summary(&mut two(), &Edit { on_siblings: OnSiblings::Newest, ..add.clone() }), "true 3, then 3");
        let mut replaced = two();
        assert_eq!(summary(&mut replaced, &edit(put("5"))), "true 1, then 5");
        assert_eq!(summary(&mut replaced, &add), "true 6, then 6");
    }

    #[test]
    fn an_oversized_result_is_refused() {
        let limits = Limits { value_bytes_max: 3, ..Limits::default() };
        let mut key = state(&[("abc", None)]);
        let append = edit(Change::Append { bytes: Bytes::from_static(b"d") });
        assert!(matches!(key.apply(&append, &limits, 0), Err(Failure::TooLarge { bytes: 4, .. })) && !key.is_changed());
    }

    proptest! {
        /// A batch gives the same results as one round per edit.
        #[test]
        fn sums_do_not_depend_on_rounds(numbers in proptest::collection::vec(-100i64..100, 1..20)) {
            let mut key = state(&[]);
            let mut sum = 0;
            for number in numbers {
                sum += number;
                let edited = key.apply(&edit(Change::Add { number }), &Limits::default(), 0).unwrap();
                prop_assert_eq!(edited.number, sum);
            }
        }
    }
}
