//! Minting: assigning a dot to a new write. No other code creates dots.

use bytes::Bytes;

use super::fence::Ballot;
use super::{Actor, Context, Dot, Merged, Object, Payload, Record, Sibling, Timestamp, clock};
use crate::bucket::{BlindWrite, Conflict};
use crate::collection::{self, merge};
use crate::limits::Limits;
use crate::mutant;
use crate::request::Failure;

/// An incarnation of a replica: a period in which it cannot have lost a write.
///
/// A new one begins at every start and after every failed write or fsync. Only its own actors may mint further dots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Life {
    incarnation: u64,
    births: u64,
}

impl Life {
    /// `incarnation` must be random, so that it is never reused.
    pub fn begin(incarnation: u64) -> Life {
        Life { incarnation, births: 0 }
    }

    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns the actor of `mark` if it belongs to this incarnation, or else a new actor.
    fn actor(&mut self, mark: Option<Actor>, seen: &Context) -> Actor {
        match mark {
            Some(own) if own.incarnation == self.incarnation || mutant!(ContinueForeignMark) => own,
            // The injected bug uses the store itself as the actor.
            _ if mutant!(ContinueAfterWipe) => Actor { incarnation: self.incarnation, birth: 1 },
            _ => loop {
                self.births += 1;
                let born = Actor { incarnation: self.incarnation, birth: self.births };
                // Only a forged context can mention an actor that does not exist yet.
                if seen.highest(born) == 0 {
                    return born;
                }
            },
        }
    }
}

/// A client's write, before it has a dot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    pub payload: Payload,
    pub metadata: Option<Bytes>,
    /// The causal context that the writer had read.
    pub context: Option<Context>,
    /// Whether a write without a context supersedes the existing siblings.
    pub blind: BlindWrite,
    /// How the bucket treats concurrent writes.
    pub conflict: Conflict,
    /// When the value expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The wall clock, in Unix milliseconds.
    pub now_ms: u64,
    pub time: Time,
}

/// How a write's timestamp is chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Time {
    /// This timestamp, or a later one if the replica has seen later writes.
    Now(Timestamp),
    /// Exactly this timestamp: the ballot with which an edit has [claimed](super::fence) the key.
    Claimed(Timestamp),
    /// The write's mergeable value already names its dot and timestamp, and was computed from exactly the version in
    /// its context. The ballot is that of its claim, if it has one.
    Stamped(merge::Stamp, Option<Ballot>),
}

impl Time {
    /// [`Time::Now`] from a wall clock reading.
    pub fn at_ms(now_ms: u64) -> Time {
        Time::Now(clock::from_wall_us(now_ms * 1000))
    }
}

/// The result of [`Record::mint`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Minted {
    pub record: Record,
    pub dot: Dot,
    /// The writer's new causal context: its write and everything that the write superseded.
    pub context: Context,
    pub doubt: Option<Doubt>,
}

/// A version counter regression: an incoming context has a higher counter for this replica's own actor than the replica
/// does. Either the replica has lost writes or the context is forged. The next write starts a new actor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Doubt {
    pub actor: Actor,
    /// The local counter.
    pub remembered: u64,
    /// The counter in the incoming context.
    pub claimed: u64,
}

impl Record {
    /// The dot of this replica's next write. A new actor is reserved for the caller.
    pub fn next_dot(&self, life: &mut Life) -> Dot {
        let actor = life.actor(self.mark, &self.object.context);
        Dot { actor, counter: self.object.context.vector.get(actor) + 1 }
    }

    /// Whether a write that was computed from the version `seen`, with a dot from [`Record::next_dot`], is still valid.
    pub fn accepts(&self, dot: Dot, seen: &Context, life: &Life) -> bool {
        let context = &self.object.context;
        dot.actor.incarnation == life.incarnation
            && (dot.counter == 1 || self.mark == Some(dot.actor))
            && dot.counter == context.highest(dot.actor) + 1
            && (&context.vector, &context.dots) == (&seen.vector, &seen.dots)
    }

    /// Applies a write: removes the siblings that its context covers, and adds a sibling with a new dot.
    ///
    /// Fails only if the result exceeds a limit. A write that reduces the excess is allowed.
    pub fn mint(mut self, write: Write, life: &mut Life, limits: &Limits) -> Result<Minted, Failure> {
        let doubt = self.doubt(life, |own| write.context.as_ref().map_or(0, |c| c.highest(own)));
        let before = Size::of(&self.object);
        let is_plain = write.context.is_none() && write.blind == BlindWrite::Supersede;
        let object = &mut self.object;
        let mut seen = match (write.context, write.blind) {
            (Some(context), _) => context,
            (None, BlindWrite::Supersede) => object.context.clone(),
            (None, BlindWrite::Sibling) => Context::default(),
        };
        object.remove_seen(&seen);
        object.context.join(&seen);
        // The replica's own new actor does not count, or restarts would eventually make a busy key unwritable.
        let context_entries = object.context.entries();
        if write.payload != Payload::Tombstone {
            // An expired value counts as a tombstone, which a value displaces. Its dot stays in the context.
            let is_kept = |s: &Sibling| s.payload == Payload::Tombstone || !s.is_deleted(write.now_ms);
            object.siblings.retain(|s| is_kept(s) || merge::value_of(s).is_some());
        }

        let dot = if let Time::Stamped(stamp, _) = write.time { stamp.dot() } else { self.next_dot(life) };
        let object = &mut self.object;
        let time = match write.time {
            Time::Claimed(time) if time == object.context.newest_command() => {
                // The claim is retained, so its ballot is older than this write. See `Object::written_ms`.
                object.context.time = object.context.time.max(clock::from_wall_us(write.now_ms * 1000));
                time
            }
            Time::Claimed(time) => time,
            Time::Stamped(stamp, _) => stamp.time(),
            Time::Now(now) if is_plain => clock::next_plain(now, object.context.time),
            Time::Now(now) => clock::next(now, object.context.time),
        };
        object.context.add(dot, time);
        let Write { payload, metadata, expires_ms, .. } = write;
        let is_value = payload != Payload::Tombstone;
        object.insert(Sibling { dot, time, payload, metadata, expires_ms });
        object.settle(write.conflict);
        if object.siblings.len() > 1 {
            merge::refresh_expiry(object);
        }
        if mutant!(DropDot) {
            object.siblings.retain(|s| s.dot == dot);
        }
        // A collection cannot be resolved against a string, so it must not gain a sibling.
        let others = object.siblings.iter().filter(|s| s.dot != dot && !s.is_deleted(write.now_ms));
        let concurrent = others.filter_map(collection::value_of).find(|value| collection::kind_of(value).is_some());
        if let Some(value) = concurrent.filter(|_| is_value && object.holds(dot)) {
            return Err(collection::wrong_type(value));
        }
        check(limits, before, Size { context_entries, ..Size::of(object) })?;

        // With no concurrent sibling left, the writer's next write may supersede the key's whole history.
        if object.siblings.iter().all(|s| s.dot == dot) {
            seen.join(&object.context);
        }
        seen.add(dot, time);
        self.mark = Some(dot.actor);
        Ok(Minted { record: self, dot, context: seen, doubt })
    }

    /// Merges an object from another replica.
    pub fn merge(&mut self, other: Object, conflict: Conflict, life: &Life) -> (Merged, Option<Doubt>) {
        let doubt = self.doubt(life, |own| other.context.highest(own));
        // Fast path: the incoming object usually descends from the local one.
        let merged = if !self.object.has_all_of(&other) && self.object.is_superseded_by(&other) {
            let siblings = other.siblings.len();
            self.object = other;
            self.object.settle(conflict);
            if self.object.siblings.len() == siblings { Merged::Replaced } else { Merged::Changed }
        } else {
            self.object.merge(&other, conflict)
        };
        // Dropping the mark is a change that must be persisted.
        (if doubt.is_some() && merged == Merged::Unchanged { Merged::Changed } else { merged }, doubt)
    }

    /// Drops the mark if `claimed` has a higher counter for its actor. A mark from an earlier incarnation is ignored:
    /// its last write may have reached other replicas and been lost here.
    fn doubt(&mut self, life: &Life, claimed: impl Fn(Actor) -> u64) -> Option<Doubt> {
        let actor = self.mark.filter(|own| own.incarnation == life.incarnation)?;
        let (remembered, claimed) = (self.object.context.vector.get(actor), claimed(actor));
        (claimed > remembered).then(|| {
            self.mark = None;
            Doubt { actor, remembered, claimed }
        })
    }
}

/// The quantities that [`Limits`] bounds.
#[derive(Clone, Copy)]
struct Size {
    siblings: usize,
    value_bytes: usize,
    context_entries: usize,
}

impl Size {
    fn of(object: &Object) -> Size {
        // Commands limit the size of a collection, of which a write carries only a part.
        let strings = object.siblings.iter().filter(|sibling| collection::value_of(sibling).is_none());
        Size {
            siblings: object.siblings.len(),
            value_bytes: strings.map(Sibling::value_bytes).sum(),
            context_entries: object.context.entries(),
        }
    }
}

fn check(limits: &Limits, before: Size, after: Size) -> Result<(), Failure> {
    let exceeds = |old: usize, new: usize, limit: u32| new > limit as usize && new >= old;
    let too_many =
        |what: &str, have: usize, limit: u32| Err(Failure::TooMany { what: what.into(), have: have as u32, limit });
    if exceeds(before.siblings, after.siblings, limits.siblings_max) {
        return too_many("siblings", after.siblings, limits.siblings_max);
    }
    if exceeds(before.value_bytes, after.value_bytes, limits.object_bytes_max) {
        let (bytes, limit) = (after.value_bytes as u64, limits.object_bytes_max as u64);
        return Err(Failure::TooLarge { what: "object".into(), bytes, limit });
    }
    if exceeds(before.context_entries + 1, after.context_entries, limits.context_entries_max) {
        return too_many("context entries", after.context_entries, limits.context_entries_max);
    }
    Ok(())
}
