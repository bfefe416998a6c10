//! Parses and builds the paths of buckets and keys.
//!
//! Names are arbitrary bytes, so a path is split before it is percent-decoded. As in Riak, `+` is a space. A key may
//! contain literal slashes because it comes last; other names need `%2F`.
//!
//! Bucket `BUCKET` of a type other than `default` is the bucket `types/TYPE/BUCKET` in the other APIs.

use bytes::Bytes;
use kv_core::bucket::TYPES;
use kv_core::key::{DEFAULT_BUCKET, Key};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The bucket type of a path that names none.
const DEFAULT_TYPE: &[u8] = DEFAULT_BUCKET.as_bytes();
/// Everything except the unreserved characters of RFC 3986. Stored names depend on this set.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The URL style of a request. Links in the response use the same style.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// `/riak/BUCKET/KEY`, from before Riak 1.0.
    Old,
    /// `/buckets/BUCKET/keys/KEY`, with or without `/types/TYPE` before it.
    New,
}

/// The resource that a path names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// The buckets of a type.
    Buckets(Bytes),
    /// The properties of a bucket type. Those that it does not share with `default` are stored under this bucket name.
    Type(Bytes),
    /// The keys of a bucket.
    Keys(Bytes),
    /// The properties of a bucket.
    Properties(Bytes),
    /// Keys and properties together, in [`Form::Old`].
    Bucket(Bytes),
    Object(Key),
    /// The counters, sets and maps of a bucket.
    DataTypes(Bytes),
    DataType(Key),
    /// A counter in the form of Riak 1.4.
    Counter(Key),
}

impl Target {
    pub fn parse(path: &str) -> Option<(Form, Target)> {
        let path = path.strip_prefix('/')?;
        let bucket = |name| named(DEFAULT_TYPE, name);
        Some(match path.splitn(3, '/').collect::<Vec<_>>()[..] {
            ["riak"] | ["riak", ""] => (Form::Old, Target::Buckets(Bytes::from_static(DEFAULT_TYPE))),
            ["riak", name] | ["riak", name, ""] => (Form::Old, Target::Bucket(bucket(name)?)),
            ["riak", name, key] => (Form::Old, Target::Object(Key::new(bucket(name)?, unescape(key)?))),
            ["types", kind, "props" | "props/"] => {
                (Form::New, Target::Type([TYPES, escape(&unescape(kind)?).as_bytes()].concat().into()))
            }
            ["types", kind, rest] if !kind.is_empty() => (Form::New, Target::of_type(&unescape(kind)?, rest)?),
            _ => (Form::New, Target::of_type(DEFAULT_TYPE, path)?),
        })
    }

    fn of_type(kind: &[u8], path: &str) -> Option<Target> {
        Some(match path.splitn(4, '/').collect::<Vec<_>>()[..] {
            ["buckets"] | ["buckets", ""] => Target::Buckets(Bytes::copy_from_slice(kind)),
            ["buckets", name, "keys"] | ["buckets", name, "keys", ""] => Target::Keys(named(kind, name)?),
            ["buckets", name, "keys", key] => Target::Object(Key::new(named(kind, name)?, unescape(key)?)),
            ["buckets", name, "datatypes"] | ["buckets", name, "datatypes", ""] => {
                Target::DataTypes(named(kind, name)?)
            }
            ["buckets", name, "datatypes", key] => Target::DataType(Key::new(named(kind, name)?, unescape(key)?)),
            ["buckets", name, "counters", key] => Target::Counter(Key::new(named(kind, name)?, unescape(key)?)),
            ["buckets", name, "props"] | ["buckets", name, "props", ""] => Target::Properties(named(kind, name)?),
            _ => return None,
        })
    }
}

/// The bucket for a percent-encoded path segment.
fn named(kind: &[u8], name: &str) -> Option<Bytes> {
    if name.is_empty() { None } else { Some(bucket(kind, &unescape(name)?)) }
}

/// The name that the other APIs use for bucket `name` of type `kind`.
pub fn bucket(kind: &[u8], name: &[u8]) -> Bytes {
    if kind == DEFAULT_TYPE && !name.starts_with(TYPES) {
        return Bytes::copy_from_slice(name);
    }
    [TYPES, escape(kind).as_bytes(), b"/", name].concat().into()
}

/// The inverse of [`bucket`].
pub fn type_and_name(bucket: &[u8]) -> (Vec<u8>, &[u8]) {
    let typed = bucket.strip_prefix(TYPES).and_then(|rest| {
        let slash = rest.iter().position(|byte| *byte == b'/')?;
        Some((unescape(std::str::from_utf8(&rest[..slash]).ok()?)?, &rest[slash + 1..]))
    });
    typed.unwrap_or((DEFAULT_TYPE.into(), bucket))
}

pub fn bucket_path(form: Form, bucket: &[u8]) -> String {
    let (kind, name) = type_and_name(bucket);
    let name = escape(name);
    match form {
        Form::Old => format!("/riak/{name}"),
        Form::New if kind == DEFAULT_TYPE => format!("/buckets/{name}"),
        Form::New => format!("/types/{}/buckets/{name}", escape(&kind)),
    }
}

pub fn key_path(form: Form, key: &Key) -> String {
    let keys = if form == Form::Old { "" } else { "/keys" };
    format!("{}{keys}/{}", bucket_path(form, &key.bucket), escape(&key.name))
}

pub fn escape(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED).collect()
}

/// `None` if a `%` is not followed by two hexadecimal digits, which `percent_decode_str` would pass through.
pub fn unescape(text: &str) -> Option<Vec<u8>> {
    let is_escape =
        |rest: &str| rest.as_bytes().first_chunk::<2>().is_some_and(|d| d.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }
    let mut decoded = Vec::with_capacity(text.len());
    for (i, part) in text.split('+').enumerate() {
        if i > 0 {
            decoded.push(b' ');
        }
        decoded.extend(percent_decode_str(part));
    }
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(path: &str) -> Option<Target> {
        Target::parse(path).map(|(_, target)| target)
    }

    #[test]
    fn paths_of_all_forms() {
        let bucket = || Bytes::from_static(b"b");
        for (path, target) in [
            ("/buckets", Target::Buckets(DEFAULT_TYPE.into())),
            ("/types/t/buckets", Target::Buckets(b"t"[..].into())),
            ("/types/t/props", Target::Type("types/t".into())),
            ("/buckets/b/keys", Target::Keys(bucket())),
            ("/buckets/b/keys/", Target::Keys(bucket())),
            ("/buckets/b/props", Target::Properties(bucket())),
            ("/riak/b", Target::Bucket(bucket())),
            ("/riak/b/k", Target::Object(Key::new("b", "k"))),
            ("/buckets/b/keys/a%2Fb+c%20d%00%ff", Target::Object(Key::new("b", &b"a/b c d\0\xff"[..]))),
            ("/types/default/buckets/b/keys/k", Target::Object(Key::new("b", "k"))),
            ("/types/t/buckets/b/keys/k", Target::Object(Key::new("types/t/b", "k"))),
            ("/types/t/props/", Target::Type("types/t".into())),
            ("/buckets/b/keys/dir/", Target::Object(Key::new("b", "dir/"))),
            ("/buckets/b/keys/http://x//.././", Target::Object(Key::new("b", "http://x//.././"))),
            ("/buckets/b/keys//", Target::Object(Key::new("b", "/"))),
            ("/types/t/buckets/b/keys/a/b", Target::Object(Key::new("types/t/b", "a/b"))),
            ("/riak/b/dir/", Target::Object(Key::new("b", "dir/"))),
            ("/riak/b/", Target::Bucket(bucket())),
            ("/buckets/types%2Ft%2Fb/keys/k", Target::Object(Key::new("types/default/types/t/b", "k"))),
        ] {
            assert_eq!(parsed(path), Some(target), "{path}");
        }
        for path in [
            "",
            "/",
            "/bucket",
            "/buckets/b",
            "/buckets/a/b/keys/k",
            "/buckets//keys/k",
            "/riak//k",
            "/types/t",
            "/types//buckets",
            "/buckets/b/keys/%2",
            "/x/%zz",
        ] {
            assert_eq!(parsed(path), None, "{path}");
        }
    }

    #[test]
    fn escapes_are_strict_and_plus_is_a_space() {
        assert_eq!(escape(b"aZ9-_.~ +/%\xff"), "aZ9-_.~%20%2B%2F%25%FF");
        assert_eq!(unescape("+a%2b%2B++ä%25ff+").unwrap(), " a++  ä%ff ".as_bytes());
        for malformed in ["%", "%2", "%zz", "%%20", "%+1", "%2ä"] {
            assert_eq!(unescape(malformed), None, "{malformed}");
        }
    }

    proptest! {
        #[test]
        fn paths_round_trip(kind in "[a-z/%]{1,9}|default", name: Vec<u8>, key: Vec<u8>, old: bool) {
            let old = old && kind == "default" && !name.starts_with(TYPES);
            prop_assume!(!name.is_empty() && !key.is_empty());
            let bucket = bucket(kind.as_bytes(), &name);
            prop_assert_eq!(type_and_name(&bucket), (kind.into_bytes(), &name[..]));
            let (form, key) = (if old { Form::Old } else { Form::New }, Key::new(bucket, key));
            prop_assert_eq!(Target::parse(&key_path(form, &key)), Some((form, Target::Object(key))));
        }

        #[test]
        fn no_path_panics(path: String) {
            Target::parse(&path);
        }
    }
}
