//! Parses one JSON object of an import, in either the export format or the shorter hand-written form.

use bytes::Bytes;
use kv_cli_runtime::duration::duration;
use kv_cli_runtime::now_ms;
use kv_core::collection::Kind;
use kv_core::key::{DEFAULT_BUCKET, Key};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::collection;
use super::scalar::{bytes, name};
use super::splitter::{OBJECT_BYTES_MAX, Object};
use crate::entry::{Data, Entry, Value};

pub const NOT_UTF8: &str = "invalid UTF-8";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ParseError {
    pub line: u64,
    /// The 1-based byte offset in the line, for JSON syntax errors.
    pub column: Option<usize>,
    pub reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonEntry<'a> {
    #[serde(borrow)]
    bucket: Option<&'a RawValue>,
    #[serde(borrow)]
    key: &'a RawValue,
    /// The hand-written form has one value, with its attributes at the top level.
    #[serde(borrow, default, deserialize_with = "including_null")]
    value: Option<&'a RawValue>,
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(borrow)]
    ttl: Option<&'a RawValue>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    expires_ms: Option<u64>,
    #[serde(borrow)]
    field_expires_ms: Option<&'a RawValue>,
    #[serde(rename = "written_ms")]
    _written_ms: Option<u64>,
    /// The export format lists all siblings.
    #[serde(borrow)]
    values: Option<Vec<JsonValue<'a>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "{\"value\": ...}")]
struct JsonValue<'a> {
    #[serde(borrow)]
    value: &'a RawValue,
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    expires_ms: Option<u64>,
    #[serde(borrow)]
    field_expires_ms: Option<&'a RawValue>,
    #[serde(rename = "written_ms")]
    _written_ms: Option<u64>,
}

impl Entry {
    pub fn read(object: &Object) -> Result<Entry, ParseError> {
        let invalid = |column, reason| ParseError { line: object.line, column, reason };
        if object.text.first() != Some(&b'{') {
            return Err(invalid(None, r#"expected an object such as {"key": "a", "value": "b"}"#.into()));
        }
        if object.text.len() > OBJECT_BYTES_MAX {
            let start = String::from_utf8_lossy(&object.text[..80]);
            let mib = OBJECT_BYTES_MAX >> 20;
            let advice = "use `kv-cli export --format rdb` for a key of that size";
            return Err(invalid(None, format!("the entry {start}... does not end within {mib} MiB; {advice}")));
        }
        let text = str::from_utf8(&object.text).map_err(|_| invalid(None, NOT_UTF8.into()))?;
        let written: JsonEntry = serde_json::from_str(text).map_err(|error| {
            let reason = error.to_string();
            let reason = reason.rsplit_once(" at line ").map_or(&*reason, |(reason, _)| reason).into();
            let before = if error.line() == 1 { object.column } else { 0 };
            ParseError { line: object.line + error.line() as u64 - 1, column: Some(before + error.column()), reason }
        })?;
        written.entry(object.line).map_err(|reason| invalid(None, reason))
    }
}

fn including_null<'a, D: serde::Deserializer<'a>>(from: D) -> Result<Option<&'a RawValue>, D::Error> {
    Deserialize::deserialize(from).map(Some)
}

impl JsonEntry<'_> {
    fn entry(self, line: u64) -> Result<Entry, String> {
        // `null` is no string, but it is a valid document.
        let value = self.value.filter(|value| self.kind.as_deref() == Some(Kind::Json.name()) || value.get() != "null");
        let values = match (value, self.values) {
            (Some(_), Some(_)) => return Err("\"value\" and \"values\" cannot both be present".into()),
            (None, None) => return Err("missing \"value\"; use \"\" for an empty value".into()),
            (None, Some(values)) if values.is_empty() => return Err("\"values\" is empty".into()),
            (None, Some(_)) if self.kind.is_some() => return Err("\"type\" belongs inside \"values\"".into()),
            (None, Some(_)) if self.field_expires_ms.is_some() => {
                return Err("\"field_expires_ms\" belongs inside \"values\"".into());
            }
            (None, Some(values)) => values,
            (Some(value), None) => {
                let JsonEntry { kind, metadata, expires_ms, field_expires_ms, _written_ms, .. } = self;
                vec![JsonValue { value, kind, metadata, expires_ms, field_expires_ms, _written_ms }]
            }
        };
        let mut values: Vec<Value> = values.into_iter().map(JsonValue::read).collect::<Result<_, _>>()?;
        if values.len() > 1 && values.iter().any(|value| matches!(value.data, Data::Collection(_))) {
            return Err("a collection cannot be imported with siblings; keep one of the \"values\"".into());
        }
        if let Some(ttl) = self.ttl {
            let ttl = duration(ttl.get().trim_matches('"')).map_err(|reason| format!("\"ttl\": {reason}"))?;
            values
                .iter_mut()
                .for_each(|value| value.expires_ms = Some(now_ms().saturating_add(ttl.as_millis() as u64)));
        }
        let bucket = self.bucket.map(name).transpose()?.unwrap_or_else(|| DEFAULT_BUCKET.into());
        Ok(Entry { line, key: Key::new(bucket, name(self.key)?), values })
    }
}

impl JsonValue<'_> {
    fn read(self) -> Result<Value, String> {
        let metadata = self.metadata.map(bytes).transpose()?.map(Bytes::from);
        let data = match self.kind.as_deref() {
            kind if kind != Some("hash") && self.field_expires_ms.is_some() => {
                return Err("only a hash can have \"field_expires_ms\"".into());
            }
            None | Some("string") => Data::String { bytes: bytes(self.value)?.into(), metadata },
            Some(_) if metadata.is_some() => return Err("only a string can have \"metadata\"".into()),
            Some(kind) => Data::Collection(collection::parse(kind, self.value, self.field_expires_ms)?),
        };
        Ok(Value { data, expires_ms: self.expires_ms })
    }
}

#[cfg(test)]
mod tests {
    use kv_client::{TypedEntry, TypedValue};

    use super::*;
    use crate::export::json::ExportedKey;

    fn read(text: &str) -> Result<Entry, ParseError> {
        Entry::read(&Object { line: 7, column: 0, text: text.into() })
    }

    fn value(text: &str) -> Result<String, String> {
        let entry = read(&format!(r#"{{"key":"a","value":{text}}}"#)).map_err(|invalid| invalid.reason)?;
        Ok(String::from_utf8(string(&entry.values[0]).0.to_vec()).unwrap())
    }

    fn string(value: &Value) -> (&[u8], Option<&[u8]>, Option<u64>) {
        let Data::String { bytes, metadata } = &value.data else { panic!("{value:?}") };
        (bytes, metadata.as_deref(), value.expires_ms)
    }

    #[test]
    fn only_a_document_can_be_null() {
        assert!(read(r#"{"key":"a","type":"ReJSON-RL","value":null}"#).is_ok());
        assert!(read(r#"{"key":"a","type":"ReJSON-RL"}"#).is_err());
        assert!(value("null").is_err());
    }

    #[test]
    fn an_export_round_trips() {
        for bytes in [&b"plain"[..], b"", b"\x00\x01", b"\xff\xfe", "\u{1f980}\"\\".as_bytes(), br#"{"base64":"eA=="}"#]
        {
            let value = |expires_ms: Option<u64>| kv_client::Value {
                bytes: Bytes::copy_from_slice(bytes),
                metadata: expires_ms.map(|_| Bytes::copy_from_slice(bytes)),
                written_ms: 5,
                expires_ms,
            };
            let values = [value(None), value(Some(9))].map(TypedValue::String).into();
            let listed = TypedEntry::new(Bytes::copy_from_slice(bytes), values);
            let line = serde_json::to_string(&ExportedKey::new(b"carts", listed)).unwrap();
            let entry = read(&line).unwrap();
            assert_eq!(entry.key, Key::new("carts", bytes.to_vec()));
            let found = entry.values.iter().map(string);
            assert_eq!(found.collect::<Vec<_>>(), [(bytes, None, None), (bytes, Some(bytes), Some(9))]);
        }
    }

    #[test]
    fn each_json_type_is_converted_to_bytes() {
        for (written, wanted) in [
            (r#""b\n\u00fc""#, "b\nü"),
            ("12345678901234567890.10", "12345678901234567890.10"),
            ("true", "true"),
            ("{\n  \"a b\": [1, \"c \\\" d\"]\n}", r#"{"a b":[1,"c \" d"]}"#),
            (r#"{"base64": "YmM="}"#, "bc"),
            (r#"{"hex": "6263"}"#, "bc"),
            (r#"{"hex": "6a6B"}"#, "jk"),
            (r#"{"hex": ""}"#, ""),
        ] {
            assert_eq!(value(written).as_deref(), Ok(wanted));
        }
        for (written, complaint) in
            [("null", "missing \"value\""), (r#"{"base64":"!"}"#, "bad base64"), (r#"{"hex":"6"}"#, "bad hex")]
        {
            assert!(value(written).unwrap_err().starts_with(complaint), "{written}");
        }
    }

    #[test]
    fn the_short_form_has_defaults() {
        let entry = read(r#"{"value": "b", "key": 5, "ttl": "10m"}"#).unwrap();
        assert_eq!(entry.key, Key::bare("5"));
        let left = entry.values[0].expires_ms.unwrap() - now_ms();
        assert!((590_000..=600_000).contains(&left), "{left}");
    }

    #[test]
    fn errors_name_the_problem() {
        let complaint = |text: &str| read(text).unwrap_err().reason;
        assert_eq!(complaint("no json"), r#"expected an object such as {"key": "a", "value": "b"}"#);
        assert!(complaint(r#"{"key":"a"}"#).starts_with("missing \"value\""));
        assert!(complaint(r#"{"key":"a","values":[]}"#).contains("is empty"));
        assert!(complaint(r#"{"key":"a","values":["b"]}"#).contains(r#"expected {"value": ...}"#));
        assert!(complaint(r#"{"key":"a","value":"b","values":[]}"#).contains("both"));
        assert!(complaint(r#"{"key":["a"],"value":"b"}"#).contains("must be a string"));
        assert!(complaint(r#"{"key":"a","value":"b","ttl":600}"#).contains("a unit"));
        assert!(complaint(r#"{"Key":"a","value":"b"}"#).starts_with("unknown field `Key`, expected one of"));

        let invalid = Entry::read(&Object { line: 7, column: 4, text: b"{\"key\": 'a'}".to_vec() }).unwrap_err();
        assert_eq!((invalid.line, invalid.column, invalid.reason.as_str()), (7, Some(13), "expected value"));
        let latin = Object { line: 1, column: 0, text: b"{\"key\":\"gr\xfcn\",\"value\":1}".to_vec() };
        assert_eq!(Entry::read(&latin).unwrap_err().reason, NOT_UTF8);
    }
}
