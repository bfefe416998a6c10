//! Parsing and display of key and bucket names.
//!
//! A name is a byte string. Printable text is entered and shown unchanged. An unprintable or ambiguous name is escaped
//! as in `kv-cli keys --json`: `"a\nb"` for UTF-8 and `{"base64":"//4="}` otherwise. Arguments accept both forms, so
//! every printed name can be passed back. A name that itself looks escaped is escaped again. Quoted text that needs no
//! escaping is taken literally, including the quotes.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kv_core::key::DEFAULT_BUCKET;
use serde::Deserialize;
use serde_json::json;

use crate::text::{self, quoted};

/// A key, a bucket name or a key prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Name(Vec<u8>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Base64 {
    base64: String,
}

impl Name {
    /// With an implementation of `From<String>`, clap would accept an argument that bypasses [`Name::parse`].
    pub fn new(bytes: impl Into<Vec<u8>>) -> Name {
        Name(bytes.into())
    }

    /// Parses a command-line argument. Fails only on invalid base64.
    pub fn parse(argument: OsString) -> Result<Name, String> {
        let argument = argument.into_vec();
        let escaped = std::str::from_utf8(&argument).ok().and_then(unescape);
        escaped.unwrap_or(Ok(argument)).map(Name)
    }

    /// Parses the output of [`Name::as_json`].
    pub fn from_json(text: &[u8]) -> Result<Name, String> {
        if let Ok(text) = serde_json::from_slice::<String>(text) {
            return Ok(Name(text.into_bytes()));
        }
        match std::str::from_utf8(text).ok().and_then(in_base64) {
            Some(bytes) => bytes.map(Name),
            None => {
                Err("expected a key in the format of `kv-cli keys --json`: \"text\" or {\"base64\":\"//4=\"}".into())
            }
        }
    }

    pub fn as_json(&self) -> serde_json::Value {
        self.as_text().map_or_else(|| json!({ "base64": BASE64_STANDARD.encode(&self.0) }), Into::into)
    }

    pub fn as_text(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }

    pub fn is_default_bucket(&self) -> bool {
        self.0 == DEFAULT_BUCKET.as_bytes()
    }

    /// Formats the name as a shell argument that parses back to the same name.
    pub fn argument(&self) -> String {
        match self.as_text() {
            Some(text) if text.starts_with('-') => quoted(self.escaped()),
            _ => quoted(self.to_string()),
        }
    }

    fn escaped(&self) -> String {
        text::json(&self.as_json().to_string()).into_owned()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self.as_text() {
            Some(text) if is_plain(text) => f.write_str(text),
            _ => f.write_str(&self.escaped()),
        }
    }
}

impl AsRef<[u8]> for Name {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Name> for Bytes {
    fn from(name: Name) -> Bytes {
        name.0.into()
    }
}

/// Whether `text` needs no escaping. `-` does, because `kv-cli delete -` reads standard input.
fn is_plain(text: &str) -> bool {
    text != "-" && !text.contains(text::is_control) && unescape(text).is_none()
}

/// Decodes `text` if it is an escaped name.
fn unescape(text: &str) -> Option<Result<Vec<u8>, String>> {
    if !text.starts_with('"') {
        return in_base64(text);
    }
    let escaped: String = serde_json::from_str(text).ok()?;
    (escaped.starts_with('-') || !is_plain(&escaped)).then(|| Ok(escaped.into_bytes()))
}

fn in_base64(text: &str) -> Option<Result<Vec<u8>, String>> {
    let Base64 { base64 } = text.starts_with('{').then(|| serde_json::from_str(text).ok())??;
    Some(BASE64_STANDARD.decode(base64).map_err(|error| format!("bad base64: {error}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Name {
        Name::parse(text.into()).unwrap()
    }

    #[test]
    fn printable_text_is_unchanged() {
        for text in ["foo", "user 1", "ключ/é", r#""foo""#, r#""user\/1""#, r"a\nb", r#"{"a":1}"#, r#""open"#, "-5", ""]
        {
            assert_eq!((parse(text).as_ref(), parse(text).to_string().as_str()), (text.as_bytes(), text));
        }
    }

    #[test]
    fn unprintable_names_are_escaped_as_json() {
        let escaped = |bytes: &[u8]| Name::new(bytes).to_string();
        assert_eq!(escaped(b"user 1\n\x1b"), r#""user 1\n\u001b""#);
        assert_eq!(escaped(b"\xff\xfe"), r#"{"base64":"//4="}"#);
        assert_eq!(escaped(br#"{"base64":"//4="}"#), r#""{\"base64\":\"//4=\"}""#, "a key that looks escaped");
        assert_eq!(parse(r#"{ "base64": "Zm9v" }"#), Name::new("foo"), "non-canonical JSON is accepted");
        assert!(Name::parse(r#"{"base64":"//4"}"#.into()).unwrap_err().contains("base64"));
    }

    #[test]
    fn arguments_never_look_like_options() {
        assert_eq!(Name::new("--yes").argument(), r#"'"--yes"'"#);
        assert_eq!(Name::new("-").to_string(), r#""-""#);
        assert_eq!(Name::new("it's").argument(), r"'it'\''s'");
        assert_eq!(parse(r#""--yes""#), Name::new("--yes"));
        assert_eq!(Name::new(r#""--yes""#).to_string(), r#""\"--yes\"""#);
    }

    proptest! {
        #[test]
        fn printed_names_parse_back(name in prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..20),
            r#"["{}a-z:\\n\n\t -]{0,12}"#.prop_map(String::into_bytes),
        ]) {
            let name = Name::new(name);
            let shown = name.to_string();
            prop_assert!(!shown.contains(text::is_control), "{shown:?}");
            prop_assert_eq!(&parse(&shown), &name);
            // The escaped form, used as a name itself, must also round-trip.
            let escaped = Name::new(shown);
            prop_assert_eq!(parse(&escaped.to_string()), escaped);
            prop_assert_eq!(Name::from_json(name.as_json().to_string().as_bytes()).unwrap(), name);
        }
    }
}
