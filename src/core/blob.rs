//! Zero-copy decoding of byte strings.
//!
//! A frame arrives as one reference-counted buffer. Inside [`within`], every field marked `#[serde(with =
//! "crate::blob")]` decodes to a slice of that buffer. A field decoded outside [`within`], or from another
//! buffer, is copied.
//!
//! In the other direction, an encoder can keep a large field without copying it.
//!
//! A slice keeps its whole frame alive, so data is re-encoded before it is stored.

use std::cell::RefCell;

use bytes::Bytes;
use serde::{Deserializer, Serializer, de};

/// From this length, an encoder can [`share`] a byte string while it is serialized.
pub const SHARED_BYTES_MIN: usize = 16 << 10;

thread_local! {
    static BUFFER: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Runs `decode` with `buffer` as the source that blobs are sliced from. In nested calls the innermost buffer applies.
pub fn within<T>(buffer: &Bytes, decode: impl FnOnce() -> T) -> T {
    let outer = BUFFER.with(|b| b.replace(Some(buffer.clone())));
    let decoded = decode();
    BUFFER.with(|b| b.replace(outer));
    decoded
}

pub(crate) const COMPACT_BYTES_MAX: usize = 502;

/// A short byte string that shares one allocation with its reference count.
struct Compact<const ROOM: usize> {
    length: u16,
    bytes: [u8; ROOM],
}

impl<const ROOM: usize> AsRef<[u8]> for Compact<ROOM> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.length.into()]
    }
}

/// Builds a byte string by calling `fill` on `length` zero bytes. Short strings take one allocation, where an ordinary
/// `Bytes` takes two once it is cloned. This matters for values that are kept in large numbers.
pub fn compact(length: usize, fill: impl FnOnce(&mut [u8])) -> Bytes {
    fn of<const ROOM: usize>(length: usize, fill: impl FnOnce(&mut [u8])) -> Bytes {
        let mut compact = Compact { length: length as u16, bytes: [0; ROOM] };
        fill(&mut compact.bytes[..length]);
        Bytes::from_owner(compact)
    }
    // With the reference count and the length, each size fills an allocator size class.
    match length {
        0..=54 => of::<54>(length, fill),
        55..=86 => of::<86>(length, fill),
        87..=118 => of::<118>(length, fill),
        119..=150 => of::<150>(length, fill),
        151..=182 => of::<182>(length, fill),
        183..=214 => of::<214>(length, fill),
        215..=246 => of::<246>(length, fill),
        247..=310 => of::<310>(length, fill),
        311..=374 => of::<374>(length, fill),
        375..=438 => of::<438>(length, fill),
        439..=COMPACT_BYTES_MAX => of::<COMPACT_BYTES_MAX>(length, fill),
        _ => {
            let mut bytes = vec![0; length];
            fill(&mut bytes);
            bytes.into()
        }
    }
}

/// Like [`compact`], for the concatenation of `parts`.
#[inline]
pub fn concat<const PARTS: usize>(parts: [&[u8]; PARTS]) -> Bytes {
    let length = parts.iter().map(|part| part.len()).sum();
    if length > COMPACT_BYTES_MAX {
        return parts.concat().into();
    }
    compact(length, |mut room| {
        // glibc's `memcpy` is slow for the dangling address of an empty slice.
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            let (filled, rest) = room.split_at_mut(part.len());
            filled.copy_from_slice(part);
            room = rest;
        }
    })
}

/// Writes a MessagePack byte string.
pub fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    if bytes.len() < SHARED_BYTES_MIN { to.serialize_bytes(bytes) } else { within(bytes, || to.serialize_bytes(bytes)) }
}

/// Returns `bytes` as a slice of the [`within`] buffer if possible, and otherwise as a copy.
pub fn share(bytes: &[u8]) -> Bytes {
    BUFFER.with(|b| match &*b.borrow() {
        Some(buffer) if contains(buffer, bytes) => buffer.slice_ref(bytes),
        _ => Bytes::copy_from_slice(bytes),
    })
}

/// Reads a byte string, as a slice of the [`within`] buffer if possible.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    from.deserialize_bytes(BlobVisitor)
}

/// Serde adapter for an optional byte string.
pub mod option {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Wrapped(#[serde(with = "super")] Bytes);

    /// Writes nil or a byte string.
    pub fn serialize<S: Serializer>(bytes: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
        bytes.clone().map(Wrapped).serialize(to)
    }

    /// Reads nil or a byte string.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Bytes>, D::Error> {
        Ok(Option::<Wrapped>::deserialize(from)?.map(|w| w.0))
    }
}

/// Serde adapter for an optional name. Valid UTF-8 is written as a string, because older releases accept only strings.
pub mod name {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    struct Name(Bytes);

    impl Serialize for Name {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            match std::str::from_utf8(&self.0) {
                Ok(text) => to.serialize_str(text),
                Err(_) => to.serialize_bytes(&self.0),
            }
        }
    }

    impl<'de> Deserialize<'de> for Name {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Name, D::Error> {
            from.deserialize_any(super::BlobVisitor).map(Name)
        }
    }

    /// Writes nil, a string or a byte string.
    pub fn serialize<S: Serializer>(name: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
        name.clone().map(Name).serialize(to)
    }

    /// Reads nil, a string or a byte string.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Bytes>, D::Error> {
        Ok(Option::<Name>::deserialize(from)?.map(|name| name.0))
    }
}

struct BlobVisitor;

impl<'de> de::Visitor<'de> for BlobVisitor {
    type Value = Bytes;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("a byte string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }

    /// JSON encodes bytes as an array of numbers.
    fn visit_seq<A: de::SeqAccess<'de>>(self, mut numbers: A) -> Result<Bytes, A::Error> {
        std::iter::from_fn(|| numbers.next_element::<u8>().transpose()).collect()
    }

    fn visit_borrowed_bytes<E: de::Error>(self, bytes: &'de [u8]) -> Result<Bytes, E> {
        Ok(share(bytes))
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
        Ok(bytes.into())
    }
}

fn contains(buffer: &Bytes, part: &[u8]) -> bool {
    let (outer, inner) = (buffer.as_ptr_range(), part.as_ptr_range());
    !part.is_empty() && outer.start <= inner.start && inner.end <= outer.end
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Carrier(#[serde(with = "crate::blob")] Bytes, #[serde(with = "crate::blob::option")] Option<Bytes>);

    #[test]
    fn slices_the_buffer_inside_and_copies_outside() {
        let sent = Carrier(Bytes::from_static(b"value"), Some(Bytes::from_static(b"context")));
        let frame = Bytes::from(rmp_serde::to_vec(&sent).unwrap());
        let sliced: Carrier = within(&frame, || crate::msgpack::decode(&frame)).unwrap();
        let copied: Carrier = crate::msgpack::decode(&frame).unwrap();
        assert_eq!((&sliced, &copied), (&sent, &sent));
        assert!(contains(&frame, &sliced.0) && contains(&frame, sliced.1.as_ref().unwrap()));
        assert!(!contains(&frame, &copied.0));
    }

    #[test]
    fn compact_bytes_behave_like_ordinary_bytes() {
        for length in 0..600 {
            let made =
                compact(length, |bytes| bytes.iter_mut().zip(1..).for_each(|(byte, number)| *byte = number as u8));
            assert_eq!(made, (0..length).map(|at| (at + 1) as u8).collect::<Vec<_>>());
            assert_eq!(made.slice(length / 2..).len(), length - length / 2);
        }
    }

    #[test]
    fn utf8_names_encode_as_strings() {
        #[derive(Serialize, Deserialize, PartialEq, Debug)]
        struct Named(#[serde(with = "crate::blob::name")] Option<Bytes>);
        for name in [None, Some("carts"), Some("")] {
            let now = rmp_serde::to_vec(&Named(name.map(Bytes::from))).unwrap();
            assert_eq!(now, rmp_serde::to_vec(&name).unwrap());
            assert_eq!(crate::msgpack::decode::<Named>(&now).unwrap(), Named(name.map(Bytes::from)));
        }
        let bytes = Named(Some(Bytes::from_static(b"b\xffin")));
        assert_eq!(crate::msgpack::decode::<Named>(&rmp_serde::to_vec(&bytes).unwrap()).unwrap(), bytes);
    }
}
