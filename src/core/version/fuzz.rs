//! The `kv::fuzzing` target for contexts and objects. The input is a mode byte followed by up to three objects.

use bytes::{BufMut, Bytes, BytesMut};

use super::mint::{Life, Time, Write};
use super::{BadContext, Context, Dot, Object, Payload, Record, Sibling, clock, context, object};
use crate::bucket::{BlindWrite, Conflict};
use crate::key::Key;
use crate::limits::Limits;
use crate::msgpack;

/// Decodes contexts and objects, and merges and mints with them as a replica would.
pub fn check(input: &[u8]) {
    let [how, rest @ ..] = input else { return };
    let conflict = if how & 1 == 0 { Conflict::Siblings } else { Conflict::Lww };
    stored(&Bytes::copy_from_slice(rest));
    forged(rest);
    let objects = objects(rest);
    for one in &objects {
        opaque(&one.context, *how);
        for other in &objects {
            contexts_join(&one.context, &other.context);
            replicas_meet(one, other, conflict);
            mint(one, &other.context, conflict, *how);
        }
    }
    if let [a, b, c] = &objects[..] {
        let left = joined(&joined(a, b, conflict), c, conflict);
        let right = joined(a, &joined(b, c, conflict), conflict);
        assert_eq!(left.context, right.context);
    }
}

/// Anything that decodes as a record must round-trip.
fn stored(bytes: &Bytes) {
    if let Ok(record) = Record::decode(bytes) {
        assert_eq!(Record::decode(&record.encode().0).as_ref(), Ok(&record));
    }
}

/// A forged context with a valid checksum must still be validated.
fn forged(body: &[u8]) {
    let key = Key::bare("key");
    assert!(Context::decode(body, &key).is_err());
    let mut sealed = BytesMut::new();
    sealed.put_u8(context::FORMAT);
    sealed.put_slice(body);
    let checksum = context::checksum(&sealed, &key);
    sealed.put_u64(checksum);
    if let Ok(context) = Context::decode(&sealed, &key) {
        opaque(&context, 0);
        contexts_join(&context, &context);
    }
}

/// Decodes consecutive objects.
fn objects(mut rest: &[u8]) -> Vec<Object> {
    let next = || {
        let before = rest;
        msgpack::decode_prefix::<Object>(&mut rest).ok()?;
        let mut encoded = BytesMut::new();
        encoded.put_u8(object::FORMAT);
        encoded.put_slice(&before[..before.len() - rest.len()]);
        Object::decode(&encoded.freeze()).ok()
    };
    let mut objects: Vec<Object> = std::iter::from_fn(next).take(3).collect();
    // Contexts that cover the same writes have the same time, unless one is forged.
    let time = objects.iter().map(|object| object.context.time).max().unwrap_or(0);
    for object in &mut objects {
        object.context.time = time;
        assert_eq!(Object::decode(&object.encode()).as_ref(), Ok(&*object));
    }
    objects
}

/// An encoded context must round-trip, and be rejected if altered.
fn opaque(context: &Context, damage: u8) {
    let (key, other) = (Key::bare("key"), Key::bare("other"));
    let opaque = context.encode(&key);
    assert_eq!(Context::decode(&opaque, &key).as_ref(), Ok(context));
    assert_eq!(Context::decode(&opaque, &other), Err(BadContext::Checksum));
    let mut damaged = opaque.to_vec();
    damaged[usize::from(damage) % opaque.len()] ^= damage | 1;
    assert!(Context::decode(&damaged, &key).is_err());
}

fn contexts_join(one: &Context, other: &Context) {
    let join = |one: &Context, other: &Context| {
        let mut joined = one.clone();
        joined.join(other);
        joined
    };
    let both = join(one, other);
    assert_eq!(both, join(other, one));
    assert_eq!(both, join(&both, one));
    assert!(both.dominates(one) && both.dominates(other));
    assert!(both.entries() <= one.entries() + other.entries());
}

fn joined(one: &Object, other: &Object, conflict: Conflict) -> Object {
    let mut joined = one.clone();
    joined.merge(other, conflict);
    assert_eq!(Object::decode(&joined.encode()).as_ref(), Ok(&joined));
    joined
}

/// Two replicas must converge after exchanging their objects.
fn replicas_meet(one: &Object, other: &Object, conflict: Conflict) {
    // A dot identifies one write, unless it is forged.
    let differs = |s: &Sibling| other.siblings.iter().any(|t| t.dot == s.dot && t != s);
    if one.siblings.iter().any(differs) {
        return;
    }
    let (left, right) = (joined(one, other, conflict), joined(other, one, conflict));
    let (left, right) = (joined(&left, &right, conflict), joined(&right, &left, conflict));
    assert_eq!(left, right);
    assert_eq!(left.clock(), right.clock());
    // Only the newest command survives. A forged object can have one that its context does not record.
    let commands = [one, other].into_iter().filter_map(Object::newest_command);
    let newest = commands.map(|command| command.time).fold(left.context.newest_command(), u64::max);
    let gives_way = |s: &Sibling| clock::is_command(s.time) && s.time <= newest;
    let is_kept = |s: &Sibling| left.holds(s.dot) || gives_way(s);
    let is_wanted = |s: &Sibling| s.payload != Payload::Tombstone && conflict == Conflict::Siblings;
    let unseen = |s: &&Sibling| is_wanted(s) && !other.context.covers(s.dot);
    assert!(one.siblings.iter().filter(unseen).all(is_kept), "a value disappeared that nobody covered");
}

/// Mints a write with the arbitrary context `seen` at a replica that holds `object`.
fn mint(object: &Object, seen: &Context, conflict: Conflict, how: u8) {
    // No real counter is this high.
    let own = object.context.vector.iter().find(|(_, counter)| *counter < u64::MAX).map(|(actor, _)| actor);
    let mut life = Life::begin(own.map_or(1, |own| own.incarnation));
    let record = Record { mark: own, since_ms: 0, object: object.clone() };
    let write = Write {
        payload: if how & 2 == 0 { Payload::Value(Bytes::from_static(b"v")) } else { Payload::Tombstone },
        metadata: None,
        context: (how & 4 == 0).then(|| seen.clone()),
        blind: if how & 8 == 0 { BlindWrite::Supersede } else { BlindWrite::Sibling },
        conflict,
        expires_ms: None,
        now_ms: 1 << 40,
        time: Time::at_ms(1 << 40),
    };
    let (is_value, is_blind) = (write.payload != Payload::Tombstone, write.context.is_none());
    let Ok(minted) = record.mint(write, &mut life, &Limits::default()) else { return };
    let (dot, after): (Dot, _) = (minted.dot, &minted.record.object);
    assert!(!object.context.covers(dot) && (is_blind || !seen.covers(dot)), "a dot that was used");
    assert!(after.context.dominates(&object.context) && after.context.covers(dot) && minted.context.covers(dot));
    assert_eq!(Object::decode(&after.encode()).as_ref(), Ok(after));
    if is_value && conflict == Conflict::Siblings {
        assert!(after.holds(dot), "a write that nobody finds");
    }
}

/// Seed inputs: a single value, siblings, and another replica's version.
pub fn seeds() -> Vec<Vec<u8>> {
    let write = |value: &'static [u8], context, blind| Write {
        payload: Payload::Value(Bytes::from_static(value)),
        metadata: Some(Bytes::from_static(b"m")),
        context,
        blind,
        conflict: Conflict::Siblings,
        expires_ms: Some(5),
        now_ms: 1,
        time: Time::at_ms(1),
    };
    let (mut one, mut two) = (Life::begin(1), Life::begin(2));
    let mint = |record: Record, write: Write, life: &mut Life| {
        record.mint(write, life, &Limits::default()).expect("no limit is near")
    };
    let first = mint(Record::default(), write(b"a", None, BlindWrite::Supersede), &mut one);
    let beside = mint(first.record.clone(), write(b"b", None, BlindWrite::Sibling), &mut one);
    let elsewhere = mint(Record::default(), write(b"c", Some(beside.context.clone()), BlindWrite::Sibling), &mut two);
    let bodies = [first, beside, elsewhere].map(|minted| minted.record.object.encode().slice(1..));
    (0..4).map(|how| [&[how], &bodies.concat()[..]].concat()).collect()
}
