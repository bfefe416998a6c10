//! The [hand-written encoding](crate::form) of objects and contexts.

use super::{Actor, Context, Dot, Object, Payload, Sibling, VersionVector};
use crate::form::{Decode, Encode, Out, Reader};

/// The header of a one-entry map, and its key.
const VALUE: &[u8] = b"\x81\xa5Value";
const TOMBSTONE: &[u8] = b"\xa9Tombstone";

impl Encode for (Actor, u64) {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x92, 0x92]);
        self.0.incarnation.write(to);
        self.0.birth.write(to);
        self.1.write(to);
    }
}

impl Decode for (Actor, u64) {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<(Actor, u64)> {
        from.expect(&[0x92, 0x92])?;
        Some((Actor { incarnation: from.read()?, birth: from.read()? }, from.read()?))
    }
}

impl Encode for Dot {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        (self.actor, self.counter).write(to);
    }
}

impl Decode for Dot {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Dot> {
        from.read().map(|(actor, counter)| Dot { actor, counter })
    }
}

impl Encode for Context {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x93]);
        self.vector.entries.write(to);
        self.dots.write(to);
        self.time.write(to);
    }
}

impl Decode for Context {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Context> {
        from.tuple(3)?;
        Some(Context { vector: VersionVector { entries: from.read()? }, dots: from.read()?, time: from.read()? })
    }
}

impl Encode for Sibling {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x95]);
        self.dot.write(to);
        self.time.write(to);
        match &self.payload {
            Payload::Value(value) => {
                to.put(VALUE);
                value.write(to);
            }
            Payload::Tombstone => to.put(TOMBSTONE),
        }
        self.metadata.write(to);
        self.expires_ms.write(to);
    }
}

impl Decode for Sibling {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Sibling> {
        from.tuple(5)?;
        let (dot, time) = (from.read()?, from.read()?);
        let payload = if from.consume(VALUE) {
            Payload::Value(from.read()?)
        } else {
            from.consume(TOMBSTONE).then_some(Payload::Tombstone)?
        };
        Some(Sibling { dot, time, payload, metadata: from.read()?, expires_ms: from.read()? })
    }
}

impl Encode for Object {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x92]);
        self.context.write(to);
        self.siblings.write(to);
    }
}

impl Decode for Object {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Object> {
        from.tuple(2)?;
        Some(Object { context: from.read()?, siblings: from.read()? })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    /// Numbers of all encoded lengths.
    fn number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64u32).prop_map(|(number, shift)| number >> shift)
    }

    fn dot() -> impl Strategy<Value = Dot> {
        (number(), number(), number())
            .prop_map(|(incarnation, birth, counter)| Dot { actor: Actor { incarnation, birth }, counter })
    }

    fn blob() -> impl Strategy<Value = Bytes> {
        prop_oneof![8 => 0..300usize, 1 => 65_000..66_000usize].prop_map(|length| Bytes::from(vec![7; length]))
    }

    fn object() -> impl Strategy<Value = Object> {
        let payload = prop_oneof![4 => blob().prop_map(Payload::Value), 1 => Just(Payload::Tombstone)];
        let sibling = (dot(), number(), payload, option::of(blob()), option::of(number())).prop_map(
            |(dot, time, payload, metadata, expires_ms)| Sibling { dot, time, payload, metadata, expires_ms },
        );
        let entries = vec(dot().prop_map(|dot| (dot.actor, dot.counter)), 0..20);
        (entries, vec(dot(), 0..20), number(), vec(sibling, 0..3)).prop_map(|(entries, dots, time, siblings)| Object {
            context: Context { vector: VersionVector { entries }, dots, time },
            siblings,
        })
    }

    fn read(bytes: &[u8]) -> Option<Object> {
        Reader::new(&Bytes::copy_from_slice(bytes), 0).read()
    }

    proptest! {
        #[test]
        fn the_encoding_matches_serde(object in object()) {
            let mut written = vec![0; object.length()];
            object.write(&mut &mut written[..]);
            let by_serde = rmp_serde::to_vec(&object).unwrap();
            prop_assert!(written == by_serde[..]);
            prop_assert_eq!(read(&written), Some(object));
        }

        #[test]
        fn truncated_or_corrupt_input_decodes_as_with_serde(object in object(), at in any::<prop::sample::Index>(), with: u8) {
            let mut bytes = rmp_serde::to_vec(&object).unwrap();
            let at = at.index(bytes.len());
            prop_assert_eq!(read(&bytes[..at]), None);
            bytes[at] = with;
            if let Some(read) = read(&bytes) {
                prop_assert_eq!(Some(read), crate::msgpack::decode(&bytes).ok());
            }
        }
    }
}
