//! Encoding round trips, and decoding of corrupt or forged input.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::Config;

use super::world::{World, steps};
use crate::bucket::{BlindWrite, Conflict};
use crate::key::Key;
use crate::limits::Limits;
use crate::version::mint::{Life, Time, Write};
use crate::version::{Actor, BadContext, Context, Dot, Object, Payload, Record};

/// Random bytes, half of which start with a valid format byte.
fn noise() -> impl Strategy<Value = Vec<u8>> {
    let body = || proptest::collection::vec(any::<u8>(), 0..120);
    prop_oneof![body(), (1u8..=2, body()).prop_map(|(format, body)| [vec![format], body].concat())]
}

fn write(context: Option<Context>) -> Write {
    Write {
        payload: Payload::Tombstone,
        metadata: None,
        context,
        blind: BlindWrite::Supersede,
        conflict: Conflict::Siblings,
        expires_ms: None,
        now_ms: 1,
        time: Time::at_ms(1),
    }
}

proptest! {
    #![proptest_config(Config { failure_persistence: None, ..Config::with_cases(200) })]

    #[test]
    fn all_encodings_round_trip(steps in steps(), key: Vec<u8>, other: Vec<u8>) {
        let world = World::run(Conflict::Siblings, &steps);
        let (key, other) = (Key::bare(key), Key::bare(other));
        for object in world.objects() {
            prop_assert_eq!(Object::decode(&object.encode()), Ok(object));
        }
        for record in world.records() {
            let (stored, sent) = record.encode();
            prop_assert_eq!(&sent, &record.object.encode());
            prop_assert_eq!(Record::split(&stored), Ok((record.mark, sent)));
            prop_assert_eq!(Record::decode(&stored), Ok(record));
        }
        for context in world.contexts() {
            let opaque = context.encode(&key);
            if key != other {
                prop_assert_eq!(Context::decode(&opaque, &other), Err(BadContext::Checksum));
            }
            prop_assert_eq!(Context::decode(&opaque, &key), Ok(context));
        }
    }

    #[test]
    fn nothing_truncated_is_accepted(steps in steps()) {
        let world = World::run(Conflict::Siblings, &steps);
        let key = Key::bare("key");
        for record in world.records() {
            let (stored, _) = record.encode();
            for end in 0..stored.len() {
                prop_assert!(Record::decode(&stored.slice(..end)).is_err());
            }
        }
        for opaque in world.contexts().iter().map(|context| context.encode(&key)) {
            for end in 0..opaque.len() {
                prop_assert!(Context::decode(&opaque[..end], &key).is_err());
            }
        }
    }

    /// A context has a checksum, so corruption is always detected. An object has none, but whatever decodes must be
    /// safe to use.
    #[test]
    fn damage_never_panics(steps in steps(), position: usize, damage in 1u8..) {
        let world = World::run(Conflict::Siblings, &steps);
        let key = Key::bare("key");
        let damaged = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            let position = position % bytes.len();
            bytes[position] ^= damage;
            bytes
        };
        for context in world.contexts() {
            prop_assert!(Context::decode(&damaged(&context.encode(&key)), &key).is_err());
        }
        for object in world.objects() {
            let Ok(changed) = Object::decode(&damaged(&object.encode()).into()) else { continue };
            prop_assert_eq!(Object::decode(&changed.encode()), Ok(changed.clone()));
            for mut record in world.records() {
                record.merge(changed.clone(), Conflict::Siblings, &Life::begin(1));
                let minted = record.mint(write(None), &mut Life::begin(1), &Limits::default());
                prop_assert!(minted.is_ok());
            }
        }
    }

    #[test]
    fn noise_never_panics(noise in noise()) {
        let bytes = Bytes::from(noise);
        prop_assert!(Context::decode(&bytes, &Key::bare("key")).is_err());
        if let Ok(record) = Record::decode(&bytes) {
            prop_assert_eq!(Record::decode(&record.encode().0), Ok(record));
        }
        if let Ok(object) = Object::decode(&bytes) {
            prop_assert_eq!(Object::decode(&object.encode()), Ok(object));
        }
    }
}

#[test]
fn bad_contexts_say_why() {
    let key = Key::bare("key");
    let good = Context::default().encode(&key);
    assert_eq!(Context::decode(b"", &key), Err(BadContext::Truncated));
    assert_eq!(Context::decode(b"\x02 of a later version", &key), Err(BadContext::Format(2)));
    assert_eq!(Context::decode(&good[..good.len() - 1], &key), Err(BadContext::Checksum));
    assert_eq!(Context::decode(&good, &Key::new("bucket", "key")), Err(BadContext::Checksum));
    let dot = Dot { actor: Actor { incarnation: 1, birth: 1 }, counter: 3 };
    let unordered = Context { dots: vec![dot, dot], ..Context::default() };
    assert_eq!(Context::decode(&unordered.encode(&key), &key), Err(BadContext::Malformed));
    // The encoding is canonical: a dot that directly follows the vector must be part of it.
    let following = Context { dots: vec![Dot { counter: 1, ..dot }], ..Context::default() };
    assert_eq!(Context::decode(&following.encode(&key), &key), Err(BadContext::Malformed));
}

/// The checksum does not stop forgery: a client can claim any counter, even for a future actor. No claim may cause a
/// new dot to be already covered.
#[test]
fn a_forged_maximum_counter_is_harmless() {
    let (own, stranger) = (Actor { incarnation: 7, birth: 1 }, Actor { incarnation: 8, birth: 1 });
    let everything = [own, stranger].map(|actor| (actor, u64::MAX)).into_iter().collect();
    let forged = Context { vector: everything, ..Context::default() };
    let beyond = Context { dots: vec![Dot { actor: stranger, counter: 5 }], ..Context::default() };
    let mut life = Life::begin(7);
    let minted = Record::default().mint(write(Some(forged)), &mut life, &Limits::default()).expect("no limit");
    assert_eq!(minted.dot, Dot { actor: Actor { incarnation: 7, birth: 2 }, counter: 1 });
    let minted = minted.record.mint(write(Some(beyond)), &mut life, &Limits::default()).expect("no limit");
    assert!(minted.record.object.holds(minted.dot));
}

/// This must also be fast, which requires binary search in the context.
#[test]
fn a_forged_context_with_many_actors_is_harmless() {
    const CLAIMS: u64 = 300_000;
    let dot = |birth| Dot { actor: Actor { incarnation: 7, birth }, counter: 2 };
    let forged = Context { dots: (1..=CLAIMS).map(dot).collect(), ..Context::default() };
    let limits = Limits { context_entries_max: u32::MAX, ..Limits::default() };
    let minted = Record::default().mint(write(Some(forged)), &mut Life::begin(7), &limits).expect("no limit");
    assert_eq!(minted.dot, Dot { actor: Actor { incarnation: 7, birth: CLAIMS + 1 }, counter: 1 });
}

/// An object's context must cover its own siblings.
#[test]
fn objects_that_contradict_themselves_are_refused() {
    let minted = Record::default().mint(write(None), &mut Life::begin(1), &Limits::default()).expect("no limit");
    let object = Object { context: Context::default(), ..minted.record.object };
    let error = Object::decode(&object.encode()).unwrap_err().to_string();
    assert_eq!(error, "sibling 1.1:1 is not in the object's own context");
    let empty = Object::decode(&Bytes::new()).unwrap_err().to_string();
    assert_eq!(empty, "empty object");
}
