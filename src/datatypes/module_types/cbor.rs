//! Decodes the documents of Redis 8.8: CBOR with the little-endian typed arrays of RFC 8746.

use kv_core::allowance;
use kv_json::{DEPTH_MAX, Number, OBJECT_PARTS, Object, PARTS_MAX, Value, decode_half};
use minicbor::Decoder;
use minicbor::data::Type;

use crate::{Error, Result};

const INVALID: Error = Error::Invalid("its CBOR is invalid");
/// A private tag.
const BFLOAT16_ARRAY: u64 = 0x10000;

impl From<minicbor::decode::Error> for Error {
    fn from(_: minicbor::decode::Error) -> Error {
        INVALID
    }
}

/// Counts the parts before they are allocated, because one byte of CBOR can take a hundred in memory.
struct Parts(usize);

impl Parts {
    fn add(&mut self, count: u64) -> Result<usize> {
        if count > (PARTS_MAX - self.0) as u64 {
            return Err(kv_json::Error::TooManyValues.into());
        }
        self.0 += count as usize;
        Ok(count as usize)
    }
}

pub fn decode(encoded: &[u8]) -> Result<Value<'_>> {
    allowance::spend(encoded.len())?;
    let mut decoder = Decoder::new(encoded);
    let root = value(&mut decoder, 0, &mut Parts(0))?;
    if decoder.position() == encoded.len() { Ok(root) } else { Err(INVALID) }
}

fn value<'a>(from: &mut Decoder<'a>, depth: usize, parts: &mut Parts) -> Result<Value<'a>> {
    Ok(match from.datatype()? {
        _ if depth > DEPTH_MAX => return Err(kv_json::Error::TooDeep.into()),
        Type::Null => from.null().map(|()| Value::Null)?,
        Type::Bool => Value::Boolean(from.bool()?),
        Type::U8 | Type::U16 | Type::U32 | Type::U64 => Value::Number(from.u64()?.into()),
        Type::I8 | Type::I16 | Type::I32 | Type::I64 => Value::Number(Number::Integer(from.i64()?)),
        Type::F16 => {
            let bits = from.input()[from.position() + 1..].first_chunk().ok_or(INVALID)?;
            from.set_position(from.position() + 1 + bits.len());
            Value::Number(Number::float(decode_half(u16::from_be_bytes(*bits)))?)
        }
        Type::F32 | Type::F64 => Value::Number(Number::float(from.f64()?)?),
        Type::String => Value::String(from.str()?.into()),
        Type::Array => {
            let count = parts.add(from.array()?.ok_or(INVALID)?)?;
            let mut elements = Vec::with_capacity(count.min(from.input().len()));
            for _ in 0..count {
                elements.push(value(from, depth + 1, parts)?);
            }
            Value::Array(elements)
        }
        Type::Map => {
            parts.add(OBJECT_PARTS as u64)?;
            let mut members = Box::<Object>::default();
            for _ in 0..parts.add(from.map()?.ok_or(INVALID)?)? {
                members.insert(from.str()?.into(), value(from, depth + 1, parts)?);
            }
            Value::Object(members)
        }
        Type::Tag => typed_array(from.tag()?.as_u64(), from.bytes()?, parts)?,
        _ => return Err(INVALID),
    })
}

fn typed_array(tag: u64, bytes: &[u8], parts: &mut Parts) -> Result<Value<'static>> {
    let width = match tag {
        64 | 72 => 1,
        69 | 77 | 84 | BFLOAT16_ARRAY => 2,
        70 | 78 | 85 => 4,
        71 | 79 | 86 => 8,
        _ => return Err(INVALID),
    };
    parts.add((bytes.len() / width) as u64)?;
    let unused_bits = 64 - 8 * width;
    let elements = bytes.chunks(width).map(|element| {
        let bits = element.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
        Ok(Value::Number(match tag {
            _ if element.len() < width => return Err(INVALID),
            64..72 => bits.into(),
            72..80 => Number::Integer((bits << unused_bits).cast_signed() >> unused_bits),
            84 => Number::float(decode_half(bits as u16))?,
            85 => Number::float(f32::from_bits(bits as u32).into())?,
            86 => Number::float(f64::from_bits(bits))?,
            _ => Number::float(f32::from_bits((bits as u32) << 16).into())?,
        }))
    });
    elements.collect::<Result<_>>().map(Value::Array)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_arrays_keep_their_numbers() {
        for (encoded, expected) in [
            (&b"\xd8\x48\x42\xff\x7f"[..], "[-1,127]"),
            (b"\xd8\x47\x48\xff\xff\xff\xff\xff\xff\xff\xff", "[18446744073709551615]"),
            (b"\xd8\x54\x46\x00\xc4\xff\x7b\x01\x00", "[-4.0,65504.0,5.960464477539063e-8]"),
            (b"\xd8\x55\x44\x00\x00\xc0\x3f", "[1.5]"),
            (b"\xda\x00\x01\x00\x00\x42\xc0\x3f", "[1.5]"),
            (b"\x82\xfa\x47\xc3\x50\x00\x39\x03\xe7", "[100000.0,-1000]"),
        ] {
            assert_eq!(decode(encoded).unwrap().to_text(100).unwrap(), expected.as_bytes());
            assert!(decode(&encoded[..encoded.len() - 1]).is_err());
        }
        assert!(decode(&[0x81; 100_000]).is_err());
    }

    #[test]
    fn too_many_values_are_refused_before_they_are_decoded() {
        let arrays = [
            (&b"\x9a"[..], 0x00, PARTS_MAX + 1),
            (b"\x9a", 0xa0, PARTS_MAX - OBJECT_PARTS),
            (b"\xd8\x40\x5a", 0x00, PARTS_MAX + 1),
        ];
        for (head, element, count) in arrays {
            let encoded = [head, &(count as u32).to_be_bytes(), &vec![element; count]].concat();
            assert!(matches!(decode(&encoded), Err(Error::Json(kv_json::Error::TooManyValues))));
        }
    }
}
