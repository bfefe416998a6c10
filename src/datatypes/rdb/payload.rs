//! The payload of `DUMP` and `RESTORE`: a type, a value, the version and a checksum.

use bytes::Bytes;

use crate::decoder::{self, Splitter, Templates};
use crate::format::{CRC, opcodes};
use crate::input::Input;
use crate::{Encoder, Error, Result, Value, Version, module};

/// Uses the oldest version that holds the value.
pub fn encode(value: &Value) -> Result<Bytes> {
    let mut encoder = Encoder::new(vec![], None);
    match value {
        Value::String(string) => encoder.string(string)?,
        Value::Collection(contents) => encoder.collection(&|visit| visit(contents))?,
        Value::Unsupported(description) => return Err(Error::Unknown(description.clone())),
    }
    let (body, version) = encoder.finish();
    Ok(seal(body, version))
}

pub(crate) fn seal(mut body: Vec<u8>, version: Version) -> Bytes {
    body.extend(version.number().to_le_bytes());
    body.extend(CRC.checksum(&body).to_le_bytes());
    body.into()
}

/// The payload of `FUNCTION DUMP`, from the source code of each library.
pub fn encode_libraries<'a>(sources: impl IntoIterator<Item = &'a Bytes>) -> Result<Bytes> {
    let mut encoder = Encoder::new(vec![], Some(Version::REDIS_7));
    sources.into_iter().try_for_each(|source| encoder.library(source))?;
    let (body, version) = encoder.finish();
    Ok(seal(body, version))
}

pub fn decode_libraries(payload: &[u8], bytes_max: usize) -> Result<Vec<Bytes>> {
    let (mut input, _) = open(payload, bytes_max)?;
    let mut sources = vec![];
    while !input.is_at_end()? {
        if input.byte()? != opcodes::LIBRARY {
            return Err(Error::Corrupt("library"));
        }
        sources.push(input.string()?);
        if input.has_skipped || input.offset() > bytes_max as u64 {
            return Err(Error::TooLarge);
        }
    }
    Ok(sources)
}

fn open(payload: &[u8], bytes_max: usize) -> Result<(Input<'_>, Version)> {
    let (sealed, checksum) = payload.split_last_chunk().ok_or(Error::Checksum)?;
    let (body, version) = sealed.split_last_chunk().ok_or(Error::Checksum)?;
    let version = Version(u16::from_le_bytes(*version));
    // Zero stands for no checksum, as in the payloads that Redis 8.10 writes to its AOF.
    let checksum = u64::from_le_bytes(*checksum);
    if !version.is_known() || checksum != 0 && checksum != CRC.checksum(sealed) {
        return Err(Error::Checksum);
    }
    let mut input = Input::of_slice(body, bytes_max);
    input.decompressed_bytes_left = bytes_max as u64;
    Ok((input, version))
}

/// # Errors
/// [`Error::Checksum`] also for an unknown version. [`Error::TooLarge`] if the value needs over `bytes_max` of memory.
pub fn decode(payload: &[u8], bytes_max: usize) -> Result<Value> {
    let (mut input, version) = open(payload, bytes_max)?;
    let mut code = input.byte()?;
    if code == opcodes::KEY_METADATA {
        module::skip_metadata(&mut input)?;
        code = input.byte()?;
    }
    let splitter = Splitter { part_bytes: bytes_max, sink: &mut |_| Err(Error::TooLarge) };
    match decoder::decode(&mut input, version, code, &Templates::new(), splitter)? {
        _ if input.has_skipped => Err(Error::TooLarge),
        _ if !input.is_at_end()? => Err(Error::TrailingData),
        Value::Collection(contents) if contents.is_vacant(0) => Err(Error::Corrupt("empty collection")),
        value => Ok(value),
    }
}
