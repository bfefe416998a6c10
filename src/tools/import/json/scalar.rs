//! Converts JSON values to byte strings.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

/// The encodings that `kv-cli` uses for non-UTF-8 bytes.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Binary {
    Base64(String),
    Hex(String),
}

/// Parses a key or bucket name, which can be a string, a number or encoded bytes.
pub fn name(written: &RawValue) -> Result<Vec<u8>, String> {
    let is_name = match written.get().as_bytes()[0] {
        b'"' | b'-' | b'0'..=b'9' => true,
        _ => binary(written).is_some(),
    };
    if is_name {
        bytes(written)
    } else {
        Err(format!("a key or bucket must be a string, not {}", shortened(written.get())))
    }
}

/// A string gives its contents, a `base64` or `hex` object gives the decoded bytes, and other JSON is kept as text
/// without whitespace.
pub fn bytes(written: &RawValue) -> Result<Vec<u8>, String> {
    let text = written.get();
    match (text.as_bytes()[0], binary(written)) {
        (b'"', _) => serde_json::from_str(text).map(String::into_bytes).map_err(|error| error.to_string()),
        (b'n', _) => Err("null is not a value; use \"\" for an empty value".into()),
        (_, Some(Binary::Base64(text))) => BASE64_STANDARD.decode(text).map_err(|error| format!("bad base64: {error}")),
        (_, Some(Binary::Hex(text))) => hex::decode(&text).map_err(|_| format!("bad hex: {}", shortened(&text))),
        (_, None) => Ok(without_spaces(text)),
    }
}

pub fn element(written: &RawValue) -> Result<Bytes, String> {
    bytes(written).map(Bytes::from)
}

fn binary(written: &RawValue) -> Option<Binary> {
    written.get().starts_with('{').then(|| serde_json::from_str(written.get()).ok()).flatten()
}

fn without_spaces(json: &str) -> Vec<u8> {
    let mut in_text = false;
    let mut escaped = false;
    let stays = |byte: &u8| {
        in_text ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        in_text || !byte.is_ascii_whitespace()
    };
    json.bytes().filter(stays).collect()
}

pub fn shortened(text: &str) -> String {
    text.chars().take(40).collect()
}
