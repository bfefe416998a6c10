//! Helpers for `--json` output.

use std::time::Instant;

use kv_client::{Context, TypedValue};
use kv_json::collection::{Binary, CollectionJson};
use serde::{Serialize, Serializer};
use serde_json::json;

/// Returns a string if `bytes` is UTF-8, and otherwise `{"hex": "..."}`.
pub fn bytes(bytes: &[u8]) -> serde_json::Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({ "hex": hex::encode(bytes) }),
    }
}

/// Serializes directly, because a `serde_json::Value` would reorder the members of a JSON document.
pub struct StoredValue<'a>(pub &'a TypedValue);

impl Serialize for StoredValue<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            TypedValue::String(value) => bytes(&value.bytes).serialize(to),
            TypedValue::Collection { contents, .. } => {
                contents.as_ref().map(|contents| CollectionJson(contents, Binary::Hex)).serialize(to)
            }
        }
    }
}

pub fn context(context: Option<&Context>) -> serde_json::Value {
    json!(context.map(Context::to_string))
}

/// Milliseconds since `start`, with microsecond precision.
pub fn time_ms(start: Instant) -> serde_json::Value {
    json!(start.elapsed().as_micros() as f64 / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_utf8_bytes_are_hex_encoded() {
        assert_eq!(bytes("grün".as_bytes()), json!("grün"));
        assert_eq!(bytes(&[0xff, 0x00]), json!({ "hex": "ff00" }));
    }
}
