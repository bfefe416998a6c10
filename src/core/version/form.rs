//! A hand-written MessagePack codec for objects and contexts.
//!
//! It produces the same bytes as serde, but faster: one client write encodes and decodes objects about a dozen times
//! across its replicas. Input that is not in exactly the form that serde writes falls back to serde.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Actor, Context, Dot, Object, Payload, Sibling, VersionVector};

const NIL: u8 = 0xc0;
/// The header of a one-entry map, and its key.
const VALUE: &[u8] = b"\x81\xa5Value";
const TOMBSTONE: &[u8] = b"\xa9Tombstone";

/// An output buffer, or a counter that measures the encoding so that it can be allocated exactly.
pub(super) trait Out {
    fn put(&mut self, bytes: &[u8]);
}

impl Out for usize {
    fn put(&mut self, bytes: &[u8]) {
        *self += bytes.len();
    }
}

impl Out for BytesMut {
    fn put(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }
}

/// A buffer of the measured size.
impl Out for &mut [u8] {
    fn put(&mut self, bytes: &[u8]) {
        let (first, rest) = std::mem::take(self).split_at_mut(bytes.len());
        first.copy_from_slice(bytes);
        *self = rest;
    }
}

/// A type with a hand-written encoding.
pub(super) trait Form: Sized {
    fn write(&self, to: &mut impl Out);

    fn read(from: &mut Reader) -> Option<Self>;

    /// The encoded size in bytes.
    fn length(&self) -> usize {
        let mut length = 0;
        self.write(&mut length);
        length
    }

    /// Decodes a prefix of `bytes`; `None` if it is not in the expected form. Byte strings are slices of the input.
    fn begins(bytes: &Bytes) -> Option<Self> {
        Self::read(&mut Reader { bytes, at: 0 })
    }
}

pub(super) struct Reader<'a> {
    bytes: &'a Bytes,
    at: usize,
}

impl Reader<'_> {
    fn take(&mut self, count: usize) -> Option<&[u8]> {
        let taken = self.bytes.get(self.at..self.at.checked_add(count)?)?;
        self.at += count;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    /// Consumes `expected` if it comes next.
    fn consume(&mut self, expected: &[u8]) -> bool {
        let is_next = self.bytes[self.at..].starts_with(expected);
        self.at += if is_next { expected.len() } else { 0 };
        is_next
    }

    fn big_endian(&mut self, count: usize) -> Option<u64> {
        Some(self.take(count)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn tuple(&mut self, length: u8) -> Option<()> {
        (self.byte()? == 0x90 | length).then_some(())
    }

    fn blob(&mut self) -> Option<Bytes> {
        let length = match self.byte()? {
            head @ 0xc4..=0xc6 => self.big_endian(1 << (head - 0xc4))? as usize,
            _ => return None,
        };
        let begin = self.at;
        self.take(length)?;
        Some(self.bytes.slice(begin..self.at))
    }
}

impl Form for u64 {
    fn write(&self, to: &mut impl Out) {
        let bytes = self.to_be_bytes();
        match *self {
            small @ 0..0x80 => to.put(&[small as u8]),
            0x80..0x100 => to.put(&[0xcc, bytes[7]]),
            0x100..0x1_0000 => to.put(&[0xcd, bytes[6], bytes[7]]),
            0x1_0000..0x1_0000_0000 => to.put(&[0xce, bytes[4], bytes[5], bytes[6], bytes[7]]),
            _ => {
                let mut word = [0xcf; 9];
                word[1..].copy_from_slice(&bytes);
                to.put(&word);
            }
        }
    }

    fn read(from: &mut Reader) -> Option<u64> {
        match from.byte()? {
            small @ 0..0x80 => Some(small.into()),
            head @ 0xcc..=0xcf => from.big_endian(1 << (head - 0xcc)),
            _ => None,
        }
    }
}

impl<T: Form> Form for Vec<T> {
    fn write(&self, to: &mut impl Out) {
        let length = (self.len() as u32).to_be_bytes();
        match self.len() {
            few @ 0..16 => to.put(&[0x90 | few as u8]),
            16..0x1_0000 => to.put(&[0xdc, length[2], length[3]]),
            _ => {
                to.put(&[0xdd]);
                to.put(&length);
            }
        }
        self.iter().for_each(|element| element.write(to));
    }

    fn read(from: &mut Reader) -> Option<Vec<T>> {
        let length = match from.byte()? {
            few @ 0x90..0xa0 => usize::from(few & 0xf),
            head @ (0xdc | 0xdd) => from.big_endian(if head == 0xdc { 2 } else { 4 })? as usize,
            _ => return None,
        };
        // Each element takes at least one byte, so the input's length bounds the allocation.
        let mut elements = Vec::with_capacity(length.min(from.bytes.len() - from.at));
        for _ in 0..length {
            elements.push(T::read(from)?);
        }
        Some(elements)
    }
}

fn write_blob(blob: &Bytes, to: &mut impl Out) {
    let length = (blob.len() as u32).to_be_bytes();
    match blob.len() {
        0..0x100 => to.put(&[0xc4, length[3]]),
        0x100..0x1_0000 => to.put(&[0xc5, length[2], length[3]]),
        _ => {
            to.put(&[0xc6]);
            to.put(&length);
        }
    }
    to.put(blob);
}

impl Form for Actor {
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x92]);
        self.incarnation.write(to);
        self.birth.write(to);
    }

    fn read(from: &mut Reader) -> Option<Actor> {
        from.tuple(2)?;
        Some(Actor { incarnation: u64::read(from)?, birth: u64::read(from)? })
    }
}

impl Form for (Actor, u64) {
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x92]);
        self.0.write(to);
        self.1.write(to);
    }

    fn read(from: &mut Reader) -> Option<(Actor, u64)> {
        from.tuple(2)?;
        Some((Actor::read(from)?, u64::read(from)?))
    }
}

impl Form for Dot {
    fn write(&self, to: &mut impl Out) {
        (self.actor, self.counter).write(to);
    }

    fn read(from: &mut Reader) -> Option<Dot> {
        <(Actor, u64)>::read(from).map(|(actor, counter)| Dot { actor, counter })
    }
}

impl Form for Context {
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x93]);
        self.vector.entries.write(to);
        self.dots.write(to);
        self.time.write(to);
    }

    fn read(from: &mut Reader) -> Option<Context> {
        from.tuple(3)?;
        let vector = VersionVector { entries: Vec::read(from)? };
        Some(Context { vector, dots: Vec::read(from)?, time: u64::read(from)? })
    }
}

impl Form for Sibling {
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x95]);
        self.dot.write(to);
        self.time.write(to);
        match &self.payload {
            Payload::Value(value) => {
                to.put(VALUE);
                write_blob(value, to);
            }
            Payload::Tombstone => to.put(TOMBSTONE),
        }
        match &self.metadata {
            Some(metadata) => write_blob(metadata, to),
            None => to.put(&[NIL]),
        }
        match &self.expires_ms {
            Some(expires_ms) => expires_ms.write(to),
            None => to.put(&[NIL]),
        }
    }

    fn read(from: &mut Reader) -> Option<Sibling> {
        from.tuple(5)?;
        let (dot, time) = (Dot::read(from)?, u64::read(from)?);
        let payload = if from.consume(VALUE) {
            Payload::Value(from.blob()?)
        } else {
            from.consume(TOMBSTONE).then_some(Payload::Tombstone)?
        };
        let metadata = if from.consume(&[NIL]) { None } else { Some(from.blob()?) };
        let expires_ms = if from.consume(&[NIL]) { None } else { Some(u64::read(from)?) };
        Some(Sibling { dot, time, payload, metadata, expires_ms })
    }
}

impl Form for Object {
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x92]);
        self.context.write(to);
        self.siblings.write(to);
    }

    fn read(from: &mut Reader) -> Option<Object> {
        from.tuple(2)?;
        Some(Object { context: Context::read(from)?, siblings: Vec::read(from)? })
    }
}

#[cfg(test)]
mod tests {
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

    proptest! {
        #[test]
        fn the_encoding_matches_serde(object in object()) {
            let mut written = BytesMut::with_capacity(object.length());
            object.write(&mut written);
            let by_serde = rmp_serde::to_vec(&object).unwrap();
            prop_assert!(written == by_serde[..]);
            prop_assert_eq!(written.len(), object.length());
            prop_assert_eq!(Object::begins(&written.freeze()), Some(object));
        }

        #[test]
        fn truncated_or_corrupt_input_decodes_as_with_serde(object in object(), at in any::<prop::sample::Index>(), with: u8) {
            let mut bytes = rmp_serde::to_vec(&object).unwrap();
            let at = at.index(bytes.len());
            prop_assert_eq!(Object::begins(&Bytes::copy_from_slice(&bytes[..at])), None);
            bytes[at] = with;
            if let Some(read) = Object::begins(&Bytes::copy_from_slice(&bytes)) {
                prop_assert_eq!(Some(read), crate::msgpack::decode(&bytes).ok());
            }
        }
    }
}
