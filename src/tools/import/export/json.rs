//! The JSON format of one exported key.
//!
//! It contains no causal context or dots, so it can be imported into any cluster as a new write. Siblings are imported
//! as siblings.

use std::io::{self, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv_cli_runtime::{Name, note};
use kv_client::{AnyContents, TypedEntry, TypedValue};
use kv_json::collection::{Binary, CollectionJson};
use serde::{Serialize, Serializer};

use crate::json::splitter::OBJECT_BYTES_MAX;

#[derive(Serialize)]
pub struct ExportedKey {
    pub bucket: Blob,
    pub key: Blob,
    /// Siblings, newest first.
    pub values: Vec<ExportedValue>,
}

#[derive(Serialize)]
pub struct ExportedValue {
    #[serde(flatten)]
    pub data: ExportedData,
    /// Opaque metadata, such as HTTP headers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Blob>,
    /// Unix time in milliseconds. Informational only: an import is a new write.
    pub written_ms: u64,
    /// Unix time in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

#[derive(Serialize)]
#[serde(untagged)]
pub enum ExportedData {
    String { value: Blob },
    Collection(CollectionJson<AnyContents>),
}

/// Serializes as a JSON string if the bytes are UTF-8, and otherwise as `{"base64": "..."}` (RFC 4648, padded).
pub struct Blob(pub Vec<u8>);

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) => to.serialize_str(text),
            Err(_) => to.collect_map([("base64", BASE64_STANDARD.encode(&self.0))]),
        }
    }
}

impl ExportedKey {
    /// `entry` must have the elements of its collection.
    pub fn new(bucket: &[u8], entry: TypedEntry) -> ExportedKey {
        let value = |value| match value {
            TypedValue::String(value) => ExportedValue {
                data: ExportedData::String { value: Blob(value.bytes.into()) },
                metadata: value.metadata.map(|metadata| Blob(metadata.into())),
                written_ms: value.written_ms,
                expires_ms: value.expires_ms,
            },
            TypedValue::Collection { contents, written_ms, expires_ms } => {
                let json = CollectionJson(contents.expect("the source has read the elements"), Binary::Base64);
                let data = ExportedData::Collection(json);
                ExportedValue { data, metadata: None, written_ms, expires_ms }
            }
        };
        ExportedKey {
            bucket: Blob(bucket.into()),
            key: Blob(entry.key.into()),
            values: entry.values.into_iter().map(value).collect(),
        }
    }
}

/// Returns the number of bytes written.
pub fn write_lines(bucket: &Name, entries: Vec<TypedEntry>, output: &mut dyn Write) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in entries {
        let exported = ExportedKey::new(bucket.as_ref(), entry);
        let mut line = serde_json::to_vec(&exported)?;
        if line.len() > OBJECT_BYTES_MAX {
            let key = serde_json::to_string(&exported.key)?;
            note(format_args!("warning: kv-cli import cannot read an entry as large as {key}; use an RDB file"));
        }
        line.push(b'\n');
        bytes += line.len() as u64;
        output.write_all(&line)?;
    }
    output.flush()?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exported(key: &[u8], values: &[&[u8]]) -> ExportedKey {
        let value = |bytes: &&[u8]| ExportedValue {
            data: ExportedData::String { value: Blob(bytes.to_vec()) },
            metadata: None,
            written_ms: 1,
            expires_ms: None,
        };
        ExportedKey { bucket: Blob(b"carts".into()), key: Blob(key.into()), values: values.iter().map(value).collect() }
    }

    #[test]
    fn text_stays_text_and_other_bytes_become_base64() {
        let line = serde_json::to_string(&exported("grün\n".as_bytes(), &[b"", &[0xff, 0x00]])).unwrap();
        let wanted = r#"{"bucket":"carts","key":"grün\n","values":[{"value":"","written_ms":1},{"value":{"base64":"/wA="},"written_ms":1}]}"#;
        assert_eq!(line, wanted);
    }
}
