//! Changes that depend on what is there: increments and appends, and writes only if a key has a value, has none, or was not written since a
//! read.
//!
//! Whoever executes them reads the key, applies all edits that wait for it to what it [`Held`], one after the other, and writes the outcome
//! once, with the context of that read. What this promises, and what not, is said where it is done: `node::coordinator::ordering`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Failure, Operation, Value};
use crate::core::bucket::OnSiblings;
use crate::core::key::Key;
use crate::core::limits::Limits;
use crate::core::version::Context;
use crate::mutant;

/// A change, and when it is made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Edit {
    /// Only then.
    pub condition: Condition,
    /// What.
    pub change: Change,
    /// Whether the value that was there before is wanted.
    pub fetch: bool,
    /// What to do about several values, if it matters what is there.
    pub on_siblings: OnSiblings,
}

/// When a change is made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// Whatever is there.
    Always,
    /// If the key has no value.
    Absent,
    /// If it has one.
    Present,
    /// If nothing was written since a read: whoever asks has judged by himself what that found.
    Unchanged {
        /// The context of the read; `None` if no replica knew the key.
        #[serde(with = "crate::core::blob::option")]
        since: Option<Bytes>,
    },
}

/// What is made of a value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Another value.
    Put {
        /// The bytes.
        #[serde(with = "crate::core::blob")]
        value: Bytes,
        /// What to keep with it, as for a plain write. Changes of a value in place leave this alone.
        #[serde(with = "crate::core::blob::option")]
        metadata: Option<Bytes>,
        /// How long it lives.
        lifetime: Lifetime,
    },
    /// No value.
    Delete,
    /// The value with these bytes at its end; of no value these bytes.
    Append {
        /// Which.
        #[serde(with = "crate::core::blob")]
        bytes: Bytes,
    },
    /// The value, a decimal number, and this; no value is 0.
    Add {
        /// How much.
        number: i64,
    },
    /// The same value with another lifetime.
    Expire {
        /// Which.
        lifetime: Lifetime,
    },
    /// What a program makes of it that may look at it first. Nodes that speak the first version of the frames know none.
    Run {
        /// For the [`Interpret`] of whoever executes it.
        #[serde(with = "crate::core::blob")]
        program: Bytes,
    },
}

/// Runs a program: it looks at what a key holds, makes edits of its own, and answers. One that fails has done nothing.
pub type Interpret = fn(&Bytes, &mut Held, &Setting) -> Result<Bytes, Failure>;

/// What edits are applied by.
#[derive(Clone, Copy, Debug)]
pub struct Setting<'a> {
    /// How large values may be.
    pub limits: &'a Limits,
    /// The wall clock.
    pub now_ms: u64,
    /// What to do about several values.
    pub on_siblings: OnSiblings,
}

/// How long a changed value lives.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Lifetime {
    /// As long as the one before.
    Same,
    /// For ever.
    Unlimited,
    /// So many milliseconds from now.
    Ms(u64),
}

/// What came of an edit.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Edited {
    /// Whether something was changed. If not, the condition did not hold, or there was nothing to change.
    pub done: bool,
    /// What was there before, if that was wanted; what a program answers.
    #[serde(with = "crate::core::blob::option")]
    pub before: Option<Bytes>,
    /// The sum after an `Add`; the length of the value after any other change.
    pub number: i64,
    /// The write, and all that it covered: to follow one's own change. `None` if nothing was changed, or if others were made after it
    /// in the same write, which would be covered unseen.
    #[serde(with = "crate::core::blob::option")]
    pub context: Option<Bytes>,
}

/// What a key holds while edits are applied to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Held {
    key: Key,
    /// Of the read; `None` if no replica knew the key.
    context: Option<Bytes>,
    siblings: usize,
    value: Option<Bytes>,
    metadata: Option<Bytes>,
    expires_ms: Option<u64>,
    is_changed: bool,
}

impl Held {
    /// As a read found it: every sibling, newest first, and the context.
    pub fn new(key: Key, values: Vec<Value>, context: Option<Bytes>) -> Held {
        let (siblings, newest) = (values.len(), values.into_iter().next());
        let (value, metadata, expires_ms) =
            newest.map_or((None, None, None), |newest| (Some(newest.bytes), newest.metadata, newest.expires_ms));
        Held { key, context, siblings, value, metadata, expires_ms, is_changed: false }
    }

    /// The value; of siblings the newest.
    ///
    /// # Errors
    /// [`Failure::Siblings`] if there are several, and that is not wanted.
    pub fn value(&self, on_siblings: OnSiblings) -> Result<Option<&Bytes>, Failure> {
        match self.siblings {
            count @ 2.. if on_siblings == OnSiblings::Error => Err(Failure::Siblings { count: count as u32 }),
            _ => Ok(self.value.as_ref()),
        }
    }

    /// What is kept with the value.
    pub fn metadata(&self) -> Option<&Bytes> {
        self.metadata.as_ref()
    }

    /// When the value counts as deleted, in milliseconds since 1970.
    pub fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }

    /// Applies an edit that may be a program, whose own edits are made all or none.
    ///
    /// # Errors
    /// Those of [`Held::apply`], and what the program fails with.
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
        let mut held = Held { is_changed: false, ..self.clone() };
        held.value.take_if(|_| self.is_changed && mutant!(JudgeByTheRead));
        let answer = interpret(program, &mut held, &Setting { limits, now_ms, on_siblings: edit.on_siblings })?;
        let done = held.is_changed;
        if done {
            *self = held;
        }
        Ok(Edited { done, before: Some(answer), number: 0, context: None })
    }

    /// Whether any edit has changed it: what later ones answer then rests on a write that is still to come.
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Applies an edit at this time by the wall clock. One that fails changes nothing.
    ///
    /// # Errors
    /// [`Failure::Siblings`] if it needs one value and there are several; [`Failure::TooLarge`]; [`Failure::Invalid`] if the
    /// value is no number, or the sum none that fits; [`Failure::BadContext`].
    pub fn apply(&mut self, edit: &Edit, limits: &Limits, now_ms: u64) -> Result<Edited, Failure> {
        if self.siblings > 1 && edit.on_siblings == OnSiblings::Error && edit.needs_value() {
            return Err(Failure::Siblings { count: self.siblings as u32 });
        }
        let is_present = self.value.is_some();
        let before = self.value.clone().filter(|_| edit.fetch);
        let holds = self.meets(&edit.condition)?;
        let undone = |before| Ok(Edited { done: false, before, number: 0, context: None });
        let (value, lifetime) = match &edit.change {
            _ if !holds => return undone(before),
            Change::Delete | Change::Expire { .. } if !is_present => return undone(before),
            Change::Expire { lifetime: Lifetime::Unlimited } if self.expires_ms.is_none() => return undone(before),
            // What has no time to live is gone for the next edit too.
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
            Change::Run { .. } => return Err(Failure::Invalid("a program within a program".into())),
        };
        let metadata = match &edit.change {
            Change::Put { metadata, .. } => metadata.clone(),
            _ if value.is_none() => None,
            _ => self.metadata.clone(),
        };
        limits.check_value(value.as_deref().unwrap_or_default(), metadata.as_deref())?;
        let number = match (&edit.change, &value) {
            (Change::Add { number }, _) => self.sum(*number)?,
            (_, value) => value.as_ref().map_or(0, |value| value.len() as i64),
        };
        self.expires_ms = match lifetime {
            Lifetime::Same => self.expires_ms,
            Lifetime::Unlimited => None,
            Lifetime::Ms(ms) => Some(now_ms.saturating_add(ms)),
        };
        self.follow(&edit.condition);
        (self.siblings, self.is_changed) = (usize::from(value.is_some()), true);
        (self.value, self.metadata) = (value, metadata);
        Ok(Edited { done: true, before, number, context: None })
    }

    /// The write that makes it so. It covers exactly what was read.
    pub fn write(self, now_ms: u64) -> Operation {
        let Held { key, context, value, metadata, expires_ms, .. } = self;
        // Of an unknown key one that covers nothing: without any the write would cover what came since the read.
        let context = Some(context.unwrap_or_else(|| Context::default().encode(&key)));
        match value {
            Some(value) => {
                let ttl_ms = expires_ms.map(|at| at.saturating_sub(now_ms));
                Operation::Put { key, value, metadata, context, ttl_ms, blind: None }
            }
            None => Operation::Delete { key, context },
        }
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

    /// A change was made under this condition.
    fn follow(&mut self, condition: &Condition) {
        if let Condition::Unchanged { since: Some(since) } = condition {
            // Its read may have found more than this one did. That was judged, and is replaced too.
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
        let held = self.value.as_deref().unwrap_or(b"0");
        let parsed = str::from_utf8(held).ok().and_then(|text| text.parse::<i64>().ok());
        // Only as it would be written: neither +1 nor 01.
        let parsed = parsed.filter(|parsed| parsed.to_string().as_bytes() == held);
        let held = parsed.ok_or_else(|| Failure::Invalid("value is not an integer or out of range".into()))?;
        held.checked_add(number).ok_or_else(|| Failure::Invalid("increment or decrement would overflow".into()))
    }
}

impl Edit {
    /// Bytes that it carries.
    pub fn weight(&self) -> usize {
        match &self.change {
            Change::Put { value, metadata, .. } => value.len() + metadata.as_ref().map_or(0, Bytes::len),
            Change::Append { bytes } | Change::Run { program: bytes } => bytes.len(),
            Change::Delete | Change::Add { .. } | Change::Expire { .. } => 0,
        }
    }

    /// Whether it matters what is there, beyond whether there is something.
    fn needs_value(&self) -> bool {
        let is_blind = matches!(&self.change, Change::Put { lifetime, .. } if *lifetime != Lifetime::Same)
            || self.change == Change::Delete;
        self.fetch || !is_blind
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::version::{Actor, Dot};
    use proptest::prelude::*;

    const NOW_MS: u64 = 1000;
    /// What is kept with a value.
    const KEPT: &[u8] = b"text/plain";

    fn edit(change: Change) -> Edit {
        Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Error }
    }

    fn put(value: &str) -> Change {
        Change::Put { value: Bytes::from(value.to_string()), metadata: None, lifetime: Lifetime::Unlimited }
    }

    fn held(values: &[(&str, Option<u64>)]) -> Held {
        let value = |(value, expires_ms): &(&str, Option<u64>)| Value {
            bytes: Bytes::from(value.to_string()),
            metadata: Some(Bytes::from_static(KEPT)),
            written_ms: 0,
            expires_ms: *expires_ms,
        };
        Held::new(Key::bare("k"), values.iter().map(value).collect(), None)
    }

    /// Applies an edit; what came of it in few words, and what is there then.
    fn told(held: &mut Held, edit: &Edit) -> String {
        let came = held.apply(edit, &Limits::default(), NOW_MS);
        let came = came.map_or_else(|failure| failure.to_string(), |e| format!("{} {}", e.done, e.number));
        let value = held.value.as_ref().map_or("nothing".into(), |value| value.escape_ascii().to_string());
        format!("{came}, then {value}{}", held.expires_ms.map_or(String::new(), |at| format!(" until {at}")))
    }

    #[test]
    fn each_change_does_what_it_says() {
        let append = |text: &'static str| Change::Append { bytes: Bytes::from_static(text.as_bytes()) };
        let expire = |lifetime| Change::Expire { lifetime };
        let add = |number| Change::Add { number };
        let mut key = held(&[]);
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
            assert_eq!(told(&mut key, &edit(change.clone())), outcome, "{change:?}");
        }
    }

    #[test]
    fn conditions_are_about_whether_there_is_a_value() {
        let with = |condition| Edit { condition, fetch: true, ..edit(put("new")) };
        let apply = |held: &mut Held, condition| held.apply(&with(condition), &Limits::default(), NOW_MS).unwrap();
        let (mut absent, mut present) = (held(&[]), held(&[("old", None)]));
        assert!(!apply(&mut absent, Condition::Present).done && !absent.is_changed());
        assert!(apply(&mut absent, Condition::Absent).done && absent.is_changed());
        let refused = apply(&mut present, Condition::Absent);
        assert_eq!((refused.done, refused.before.as_deref()), (false, Some(&b"old"[..])));
        assert!(apply(&mut present, Condition::Present).done);
        assert_eq!(apply(&mut present, Condition::Always).before.as_deref(), Some(&b"new"[..]));
    }

    #[test]
    fn only_who_has_seen_everything_finds_it_unchanged() {
        let (key, actor) = (Key::bare("k"), |incarnation| Actor { incarnation, birth: 1 });
        let context = |dots: &[(u64, u64)]| {
            let mut context = Context::default();
            dots.iter().for_each(|(a, counter)| context.add(Dot { actor: actor(*a), counter: *counter }, 0));
            Some(context.encode(&key))
        };
        let (older, newer) = (context(&[(1, 1)]), context(&[(1, 1), (1, 2)]));
        let other = context(&[(1, 1), (2, 1)]);
        for (held, since, holds) in [
            (&None, &None, true),
            (&None, &older, true),
            (&older, &None, false),
            (&older, &older, true),
            (&newer, &older, false),
            (&older, &newer, true),
            (&newer, &other, false),
        ] {
            let edit = Edit { condition: Condition::Unchanged { since: since.clone() }, ..edit(put("new")) };
            let mut held = Held::new(key.clone(), vec![], held.clone());
            let mut apply = || held.apply(&edit, &Limits::default(), NOW_MS).unwrap().done;
            // Of two that have read the same only one succeeds.
            assert_eq!([apply(), apply()], [holds, false], "{held:?}");
        }
        let strange = Edit { condition: Condition::Unchanged { since: Some(Bytes::new()) }, ..edit(put("new")) };
        let refused = held(&[]).apply(&strange, &Limits::default(), NOW_MS);
        assert!(matches!(refused, Err(Failure::BadContext(_))));
    }

    #[test]
    fn what_is_kept_with_a_value_stays_while_it_is_changed_in_place() {
        let append = Change::Append { bytes: Bytes::from_static(b"0") };
        let expire = Change::Expire { lifetime: Lifetime::Ms(5) };
        let kept = |changes: &[Change]| {
            let mut key = held(&[("1", None)]);
            for change in changes {
                key.apply(&edit(change.clone()), &Limits::default(), NOW_MS).unwrap();
            }
            match key.write(NOW_MS) {
                Operation::Put { metadata, .. } => metadata,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(kept(&[append.clone(), Change::Add { number: 1 }, expire]).as_deref(), Some(KEPT));
        assert_eq!(kept(&[put("2")]), None);
        assert_eq!(kept(&[Change::Delete, append]), None);
    }

    #[test]
    fn a_program_does_all_or_nothing() {
        /// Appends what it is, looks, and fails if that is too long.
        fn interpret(program: &Bytes, held: &mut Held, setting: &Setting) -> Result<Bytes, Failure> {
            let append = edit(Change::Append { bytes: program.clone() });
            held.apply(&append, setting.limits, setting.now_ms)?;
            let value = held.value(setting.on_siblings)?.cloned().unwrap_or_default();
            if value.len() > 3 { Err(Failure::Invalid("long".into())) } else { Ok(value) }
        }
        let run = |held: &mut Held, program: &'static str, condition| {
            let change = Change::Run { program: Bytes::from_static(program.as_bytes()) };
            held.execute(&Edit { condition, ..edit(change) }, interpret, &Limits::default(), NOW_MS)
        };
        let mut key = held(&[("a", None)]);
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
    fn siblings_stop_who_needs_one_value() {
        let two = || held(&[("2", None), ("1", None)]);
        let add = edit(Change::Add { number: 1 });
        assert!(matches!(two().apply(&add, &Limits::default(), 0), Err(Failure::Siblings { count: 2 })));
        assert_eq!(told(&mut two(), &Edit { on_siblings: OnSiblings::Newest, ..add.clone() }), "true 3, then 3");
        let mut replaced = two();
        assert_eq!(told(&mut replaced, &edit(put("5"))), "true 1, then 5");
        assert_eq!(told(&mut replaced, &add), "true 6, then 6");
    }

    #[test]
    fn what_would_be_too_large_is_not_done() {
        let limits = Limits { value_bytes_max: 3, ..Limits::default() };
        let mut key = held(&[("abc", None)]);
        let append = edit(Change::Append { bytes: Bytes::from_static(b"d") });
        assert!(matches!(key.apply(&append, &limits, 0), Err(Failure::TooLarge { bytes: 4, .. })) && !key.is_changed());
    }

    proptest! {
        /// One round with many edits is as good as a round for each.
        #[test]
        fn sums_do_not_depend_on_rounds(numbers in proptest::collection::vec(-100i64..100, 1..20)) {
            let mut key = held(&[]);
            let mut sum = 0;
            for number in numbers {
                sum += number;
                let edited = key.apply(&edit(Change::Add { number }), &Limits::default(), 0).unwrap();
                prop_assert_eq!(edited.number, sum);
            }
        }
    }
}
