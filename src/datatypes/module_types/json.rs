//! The blob of a JSON document is its canonical text.

use bytes::Bytes;
use kv_core::collection::{BLOB_BYTES_MAX, Kind};
use kv_json::{Style, Value, Writer};

use crate::{Field, ModuleType, RdbValue, Result, UNKNOWN_ENCODING, cbor};

/// Every server with JSON loads this one.
const TEXT_VERSION: u16 = 3;
const CBOR_VERSION: u16 = 4;
const INDENTED_BYTES_MAX: usize = 64 << 10;

pub struct JsonType;

impl ModuleType for JsonType {
    fn kind(&self) -> Kind {
        Kind::Json
    }

    fn module(&self) -> &'static str {
        "ReJSON"
    }

    fn normalize(&self, blob: &Bytes) -> Result<Bytes> {
        Ok(Value::parse(blob)?.to_text(BLOB_BYTES_MAX)?.into())
    }

    fn decode_rdb(&self, value: &RdbValue) -> Result<Bytes> {
        match (value.version, &value.fields[..]) {
            (TEXT_VERSION, [Field::String(text)]) => self.normalize(text),
            (CBOR_VERSION, [Field::String(encoded)]) => Ok(cbor::decode(encoded)?.to_text(BLOB_BYTES_MAX)?.into()),
            _ => Err(UNKNOWN_ENCODING),
        }
    }

    fn encode_rdb(&self, blob: &Bytes) -> Result<RdbValue> {
        Ok(RdbValue { version: TEXT_VERSION, fields: vec![Field::String(blob.clone())] })
    }

    fn display(&self, blob: &Bytes) -> Result<Bytes> {
        let mut writer = Writer::new(Style { indent: b"  ", newline: b"\n", space: b" " }, INDENTED_BYTES_MAX);
        let is_small = blob.len() <= INDENTED_BYTES_MAX && writer.value(&Value::parse(blob)?).is_ok();
        Ok(if is_small { writer.finish().into() } else { blob.clone() })
    }
}
