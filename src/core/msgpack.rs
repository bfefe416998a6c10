//! The MessagePack reader for all frames and stored records. `rmp_serde` writes them.
//!
//! `rmp_serde`'s own reader accepts every MessagePack type in every position, so it compiles each message type against
//! arrays, maps, byte strings and extensions. That would be a third of the library's machine code. This reader accepts
//! what the writer produces for the requested type: a struct or sequence is an array, and an enum is its variant's name
//! or a map from that name to its content.
//!
//! It is also faster. A native `Get` takes 1,940 instructions to decode here and 2,470 with `rmp_serde` 1.3, and the
//! difference is 3% of the whole request.

use std::fmt::Display;
use std::ops::RangeInclusive;

use rmp::Marker;
use serde::Serialize;
use serde::de::value::BorrowedBytesDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Unexpected, Visitor};

/// Deeper nesting is refused, so that input cannot overflow the stack.
const DEPTH_MAX: u16 = 1024;

/// The input is not a valid encoding of the requested type.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
#[expect(clippy::box_collection, reason = "a thin pointer keeps every `Result` of the decoder small")]
pub struct DecodeError(Box<String>);

impl de::Error for DecodeError {
    #[cold]
    fn custom<T: Display>(message: T) -> DecodeError {
        DecodeError(Box::new(message.to_string()))
    }

    /// The error may be logged, so it quotes only what could be a newer release's variant, and not a misplaced key.
    #[cold]
    fn unknown_variant(found: &str, expected: &'static [&'static str]) -> DecodeError {
        let is_name = found.starts_with(char::is_uppercase) && found.bytes().all(|byte| byte.is_ascii_alphabetic());
        let shown = if is_name { found } else { "?" };
        DecodeError::custom(format_args!("unknown variant `{shown}`, expected one of {}", expected.join(", ")))
    }
}

type Result<T> = std::result::Result<T, DecodeError>;

pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    append(value, &mut out);
    out
}

/// `rmp_serde` compiles each element type for a serializer that owns a vector in any case, so any other writer doubles
/// the code.
pub fn append<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    let mut serializer = rmp_serde::Serializer::new(std::mem::take(out));
    value.serialize(&mut serializer).expect("encoding to memory succeeds");
    *out = serializer.into_inner();
}

/// Decodes the value at the start of `bytes` and ignores whatever follows it.
pub fn decode<'de, T: Deserialize<'de>>(mut bytes: &'de [u8]) -> Result<T> {
    decode_prefix(&mut bytes)
}

/// Decodes the value at the start of `bytes` and advances `bytes` past it.
pub fn decode_prefix<'de, T: Deserialize<'de>>(bytes: &mut &'de [u8]) -> Result<T> {
    let mut reader = Reader { rest: bytes, depth: 0 };
    let value = T::deserialize(&mut reader)?;
    *bytes = reader.rest;
    Ok(value)
}

/// For `#[serde(deserialize_with)]`: also accepts the struct as a map from field names to values.
pub(crate) fn array_or_map<'de, D, T>(from: D) -> std::result::Result<T, D::Error>
where
    D: de::Deserializer<'de>,
    T: Deserialize<'de>,
{
    T::deserialize(SelfDescribing(from))
}

/// Decodes whatever the input holds, instead of the type that the caller expects.
pub struct SelfDescribing<D>(pub D);

impl<'de, D: de::Deserializer<'de>> de::Deserializer<'de> for SelfDescribing<D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> std::result::Result<V::Value, D::Error> {
        self.0.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// A scalar, or the header of an array or map.
#[derive(Clone, Copy)]
enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Str(&'de [u8]),
    Bin(&'de [u8]),
    Array(usize),
    Map(usize),
}

impl Token<'_> {
    #[cold]
    fn mismatch(self, expected: &dyn de::Expected) -> DecodeError {
        let found = match self {
            Token::Nil => Unexpected::Unit,
            Token::Bool(value) => Unexpected::Bool(value),
            Token::Unsigned(value) => Unexpected::Unsigned(value),
            Token::Signed(value) => Unexpected::Signed(value),
            Token::Float(value) => Unexpected::Float(value),
            Token::Str(_) => Unexpected::Other("string"),
            Token::Bin(_) => Unexpected::Other("byte string"),
            Token::Array(_) => Unexpected::Seq,
            Token::Map(_) => Unexpected::Map,
        };
        de::Error::invalid_type(found, expected)
    }
}

struct Reader<'de> {
    rest: &'de [u8],
    depth: u16,
}

// These methods are not generic, so they are compiled once for all message types.
impl<'de> Reader<'de> {
    #[inline(always)]
    fn take(&mut self, length: usize) -> Result<&'de [u8]> {
        self.rest.split_off(..length).ok_or_else(|| de::Error::custom("the input ends inside a value"))
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("N bytes were taken"))
    }

    fn length<const N: usize>(&mut self) -> Result<usize> {
        Ok(self.fixed::<N>()?.into_iter().fold(0, |length, byte| length << 8 | usize::from(byte)))
    }

    fn sized<const N: usize>(&mut self) -> Result<&'de [u8]> {
        let length = self.length::<N>()?;
        self.take(length)
    }

    #[inline(always)]
    fn read_token(&mut self) -> Result<Token<'de>> {
        Ok(match Marker::from_u8(self.fixed::<1>()?[0]) {
            Marker::Null => Token::Nil,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(u8::from_be_bytes(self.fixed()?).into()),
            Marker::U16 => Token::Unsigned(u16::from_be_bytes(self.fixed()?).into()),
            Marker::U32 => Token::Unsigned(u32::from_be_bytes(self.fixed()?).into()),
            Marker::U64 => Token::Unsigned(u64::from_be_bytes(self.fixed()?)),
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed(i8::from_be_bytes(self.fixed()?).into()),
            Marker::I16 => Token::Signed(i16::from_be_bytes(self.fixed()?).into()),
            Marker::I32 => Token::Signed(i32::from_be_bytes(self.fixed()?).into()),
            Marker::I64 => Token::Signed(i64::from_be_bytes(self.fixed()?)),
            Marker::F32 => Token::Float(f32::from_be_bytes(self.fixed()?).into()),
            Marker::F64 => Token::Float(f64::from_be_bytes(self.fixed()?)),
            Marker::FixStr(length) => Token::Str(self.take(length.into())?),
            Marker::Str8 => Token::Str(self.sized::<1>()?),
            Marker::Str16 => Token::Str(self.sized::<2>()?),
            Marker::Str32 => Token::Str(self.sized::<4>()?),
            Marker::Bin8 => Token::Bin(self.sized::<1>()?),
            Marker::Bin16 => Token::Bin(self.sized::<2>()?),
            Marker::Bin32 => Token::Bin(self.sized::<4>()?),
            Marker::FixArray(length) => Token::Array(length.into()),
            Marker::Array16 => Token::Array(self.length::<2>()?),
            Marker::Array32 => Token::Array(self.length::<4>()?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.length::<2>()?),
            Marker::Map32 => Token::Map(self.length::<4>()?),
            _ => return Err(de::Error::custom("MessagePack extension types are not supported")),
        })
    }

    #[inline(never)]
    fn token(&mut self) -> Result<Token<'de>> {
        self.read_token()
    }

    /// Consumes the next byte if it is one of these markers, which is the common case for each type.
    #[inline(always)]
    fn marker_in(&mut self, markers: RangeInclusive<u8>) -> Option<u8> {
        let (marker, rest) = self.rest.split_first().filter(|(marker, _)| markers.contains(marker))?;
        self.rest = rest;
        Some(marker - markers.start())
    }

    #[inline(never)]
    fn unsigned(&mut self) -> Result<u64> {
        if let Some(small) = self.marker_in(0..=0x7f) {
            return Ok(small.into());
        }
        match self.read_token()? {
            Token::Unsigned(value) => Ok(value),
            Token::Signed(value) if value >= 0 => Ok(value.unsigned_abs()),
            other => Err(other.mismatch(&"an unsigned integer")),
        }
    }

    /// The writer stores a 128-bit integer as a byte string.
    fn wide(&mut self) -> Result<i128> {
        match self.token()? {
            Token::Unsigned(value) => Ok(value.into()),
            Token::Signed(value) => Ok(value.into()),
            Token::Bin(bytes) if let Ok(bytes) = bytes.try_into() => Ok(i128::from_be_bytes(bytes)),
            other => Err(other.mismatch(&"a 128-bit integer")),
        }
    }

    /// Reads an array's header and returns its length. [`Reader::leave`] must follow the elements.
    #[inline(never)]
    fn enter_array(&mut self, expected: &dyn de::Expected) -> Result<usize> {
        if let Some(length) = self.marker_in(0x90..=0x9f) {
            return self.enter().map(|()| length.into());
        }
        match self.token()? {
            Token::Array(length) => self.enter().map(|()| length),
            other => Err(other.mismatch(expected)),
        }
    }

    /// Reads a variant's name, and whether content follows it. [`Reader::leave`] must follow the content.
    #[inline(never)]
    fn enter_variant(&mut self) -> Result<(&'de [u8], bool)> {
        self.enter()?;
        let has_content = self.marker_in(0x81..=0x81).is_some();
        if let Some(length) = self.marker_in(0xa0..=0xbf) {
            return Ok((self.take(length.into())?, has_content));
        }
        match self.token()? {
            Token::Str(name) => Ok((name, has_content)),
            Token::Map(1) if !has_content && let Token::Str(name) = self.token()? => Ok((name, true)),
            other => Err(other.mismatch(&"an enum variant")),
        }
    }

    fn enter(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth < DEPTH_MAX { Ok(()) } else { Err(de::Error::custom("values are nested too deeply")) }
    }

    #[inline(never)]
    fn leave(&mut self, unread: usize) -> Result<()> {
        self.depth -= 1;
        if unread == 0 { Ok(()) } else { Err(de::Error::custom(format_args!("{unread} more elements than expected"))) }
    }

    fn elements<T>(&mut self, left: usize, visit: impl FnOnce(&mut Elements<'_, 'de>) -> Result<T>) -> Result<T> {
        let mut elements = Elements { reader: self, left };
        let value = visit(&mut elements)?;
        elements.reader.leave(elements.left)?;
        Ok(value)
    }
}

macro_rules! unsigned {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.visit_u64(self.unsigned()?)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Str(bytes) if let Ok(text) = str::from_utf8(bytes) => visitor.visit_borrowed_str(text),
            Token::Str(bytes) | Token::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(length) => self.enter().and_then(|()| self.elements(length, |array| visitor.visit_seq(array))),
            Token::Map(length) => self.enter().and_then(|()| self.elements(length, |map| visitor.visit_map(map))),
        }
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 f32 f64 char str string byte_buf unit map identifier ignored_any
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.marker_in(0xc2..=0xc3) {
            Some(value) => visitor.visit_bool(value == 1),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.marker_in(0xc4..=0xc4) {
            Some(_) => visitor.visit_borrowed_bytes(self.sized::<1>()?),
            None => self.deserialize_any(visitor),
        }
    }

    unsigned!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i128(self.wide()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u128(self.wide()?.cast_unsigned())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.rest.strip_prefix(&[Marker::Null.to_u8()]) {
            Some(rest) => {
                self.rest = rest;
                visitor.visit_none()
            }
            None => visitor.visit_some(self),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = self.enter_array(&visitor)?;
        self.elements(length, |array| visitor.visit_seq(array))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &'static str, _: Names, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &'static str, _: Names, visitor: V) -> Result<V::Value> {
        let (name, has_content) = self.enter_variant()?;
        let value = visitor.visit_enum(Variant { reader: self, name, has_content })?;
        self.leave(0)?;
        Ok(value)
    }
}

type Names = &'static [&'static str];

/// The unread elements of an array, or entries of a map.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        // The header is untrusted, and each element takes at least one byte.
        Some(self.left.min(self.reader.rest.len()))
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    name: &'de [u8],
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Reader<'de>> {
        if self.has_content { Ok(self.reader) } else { Err(de::Error::custom("a variant lacks its content")) }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(BorrowedBytesDeserializer::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { Deserialize::deserialize(self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_seq(self.content()?, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: Names, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_seq(self.content()?, visitor)
    }
}

#[cfg(test)]
mod tests;
