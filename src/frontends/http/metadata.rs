//! Headers that are stored with a value: content type and encoding, links, indexes and user metadata.
//!
//! The store treats them as opaque bytes. Only this API interprets them.

use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, LINK};
use bytes::{BufMut, Bytes, BytesMut};
use kv_core::collection::is_marker;
use kv_core::key::Key;
use kv_core::msgpack;
use serde::{Deserialize, Serialize, Serializer};

use super::error::{HttpError, HttpResult};
use super::target::{Form, Target, bucket_path, escape, key_path, unescape};

/// The version byte that starts the stored form.
const FORMAT: u8 = 1;
/// The content type of values written through other APIs.
const UNKNOWN_TYPE: &[u8] = b"application/octet-stream";
const COLLECTION_TYPE: &[u8] = b"application/json";
const USER_PREFIX: &str = "x-riak-meta-";
pub const INDEX_PREFIX: &str = "x-riak-index-";

/// Stored as a MessagePack array, so the field order is part of the format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Metadata {
    content_type: Bytes,
    encoding: Option<Bytes>,
    links: Vec<Link>,
    /// Sorted by name.
    user: Vec<(String, Bytes)>,
    /// Each field with its comma-separated values.
    indexes: Vec<(String, IndexValues)>,
}

/// Stored as a string if it is UTF-8, because older releases accept only strings.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
struct IndexValues(Bytes);

impl Serialize for IndexValues {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) => to.serialize_str(text),
            Err(_) => to.serialize_bytes(&self.0),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Link {
    key: Key,
    #[serde(with = "kv_core::blob")]
    tag: Bytes,
}

impl Metadata {
    pub fn of(headers: &HeaderMap) -> HttpResult<Metadata> {
        let value = |name| headers.get(name).map(|value| Bytes::copy_from_slice(value.as_bytes()));
        let content_type =
            value(CONTENT_TYPE).ok_or_else(|| HttpError::bad_request("Missing Content-Type request header"))?;
        check_type(&content_type)?;
        let user_header = |(name, value): (&HeaderName, &HeaderValue)| {
            let name = name.as_str().strip_prefix(USER_PREFIX)?;
            Some((name.to_string(), Bytes::copy_from_slice(value.as_bytes())))
        };
        let mut user: Vec<_> = headers.iter().filter_map(user_header).collect();
        user.sort();
        let (encoding, links, indexes) = (value(CONTENT_ENCODING), links(headers)?, indexes(headers)?);
        Ok(Metadata { content_type, encoding, links, user, indexes })
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(FORMAT);
        rmp_serde::encode::write(&mut (&mut out).writer(), self).expect("metadata serializes into memory");
        out.freeze()
    }

    /// Missing or unrecognized metadata decodes as an untyped value. A collection is shown as JSON.
    pub fn decode(stored: Option<&Bytes>) -> Metadata {
        let known = stored.and_then(|stored| stored.strip_prefix(&[FORMAT]));
        known.and_then(|encoded| msgpack::decode(encoded).ok()).unwrap_or_else(|| Metadata {
            content_type: Bytes::from_static(if is_marker(stored) { COLLECTION_TYPE } else { UNKNOWN_TYPE }),
            encoding: None,
            links: vec![],
            user: vec![],
            indexes: vec![],
        })
    }

    /// Takes the content type of `other`. `None` if that changes nothing.
    pub fn with_type_of(self, other: Metadata) -> Option<Metadata> {
        (self.content_type != other.content_type).then_some(Metadata { content_type: other.content_type, ..self })
    }

    /// The response headers for a value in `bucket`.
    pub fn headers(&self, form: Form, bucket: &[u8]) -> Vec<(HeaderName, HeaderValue)> {
        let up = format!("<{}>; rel=\"up\"", bucket_path(form, bucket));
        let link = |link: &Link| format!("<{}>; riaktag=\"{}\"", key_path(form, &link.key), escape(&link.tag));
        let links: Vec<String> = [up].into_iter().chain(self.links.iter().map(link)).collect();
        let mut headers = vec![(CONTENT_TYPE, self.content_type.clone()), (LINK, links.join(", ").into())];
        headers.extend(self.encoding.clone().map(|encoding| (CONTENT_ENCODING, encoding)));
        let prefixed = |prefix: &str, name: &str| HeaderName::from_bytes([prefix, name].concat().as_bytes()).ok();
        let user = self.user.iter().map(|(name, value)| (prefixed(USER_PREFIX, name), value.clone()));
        let indexes = self.indexes.iter().map(|(name, value)| (prefixed(INDEX_PREFIX, name), value.0.clone()));
        headers.extend(user.chain(indexes).filter_map(|(name, value)| Some((name?, value))));
        // These were valid headers when stored, unless another API wrote forged metadata.
        headers
            .into_iter()
            .filter_map(|(name, value)| Some((name, HeaderValue::from_maybe_shared(value).ok()?)))
            .collect()
    }
}

/// Requires the form `type/subtype`, with optional parameters.
fn check_type(content_type: &[u8]) -> HttpResult<()> {
    let text = String::from_utf8_lossy(content_type);
    let media = text.split(';').next().unwrap_or_default().trim();
    match media.split('/').collect::<Vec<_>>()[..] {
        [kind, subtype] if !kind.is_empty() && !subtype.is_empty() => Ok(()),
        _ => {
            let reason = format!("\"{media}\" is not a valid media type for the Content-type header.");
            Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason))
        }
    }
}

/// Parses links to keys. Skips `rel=` links, such as the bucket link that clients copy from responses.
fn links(headers: &HeaderMap) -> HttpResult<Vec<Link>> {
    let form = "Invalid Link header. Links must be of the form\n</buckets/BUCKET/keys/KEY>; riaktag=\"TAG\"";
    let invalid = || HttpError::bad_request(form);
    let mut links = vec![];
    for value in headers.get_all(LINK) {
        let value = str::from_utf8(value.as_bytes()).map_err(|_| invalid())?;
        for link in value.split(',').map(str::trim).filter(|link| !link.is_empty()) {
            let (path, parameter) = link.strip_prefix('<').and_then(|link| link.split_once('>')).ok_or_else(invalid)?;
            let parameter = parameter.trim_start_matches([';', ' ']);
            if parameter.starts_with("rel=") {
                continue;
            }
            let tag = parameter.strip_prefix("riaktag=\"").and_then(|tag| tag.strip_suffix('"')).and_then(unescape);
            match (Target::parse(path), tag) {
                (Some((_, Target::Object(key))), Some(tag)) => links.push(Link { key, tag: tag.into() }),
                _ => return Err(invalid()),
            }
        }
    }
    Ok(links)
}

/// Parses index headers: `_bin` fields take any bytes and `_int` fields take integers, separated by commas.
fn indexes(headers: &HeaderMap) -> HttpResult<Vec<(String, IndexValues)>> {
    let mut indexes = vec![];
    for name in headers.keys() {
        let Some(field) = name.as_str().strip_prefix(INDEX_PREFIX) else { continue };
        let values = headers.get_all(name).map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b", "[..]);
        let is_integer = |value: &str| {
            let digits = value.strip_prefix('-').unwrap_or(value);
            !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
        };
        if field.ends_with("_int") {
            let text = String::from_utf8_lossy(&values);
            if let Some(wrong) = text.split(',').map(str::trim).find(|value| !is_integer(value)) {
                return Err(HttpError::bad_request(format!("Could not parse field '{field}', value '{wrong}'.")));
            }
        } else if !field.ends_with("_bin") {
            return Err(HttpError::bad_request(format!("Unknown field type for field: '{field}'.")));
        }
        indexes.push((field.into(), IndexValues(values.into())));
    }
    indexes.sort();
    Ok(indexes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    fn rejection(lines: &[(&str, &str)]) -> String {
        Metadata::of(&headers(lines)).unwrap_err().to_string()
    }

    #[test]
    fn headers_round_trip() {
        let sent = headers(&[
            ("Content-Type", "text/plain; charset=utf-8"),
            ("Content-Encoding", "gzip"),
            ("X-Riak-Meta-Color", "red"),
            ("X-Riak-Index-age_int", "7, 8"),
            ("X-Riak-Index-age_int", "9"),
            ("Link", "</buckets/b>; rel=\"up\", </riak/b/k%2F1>; riaktag=\"a+friend\""),
            ("Link", "</types/t/buckets/b/keys/k>;riaktag=\"x\""),
            ("Authorization", "ignored"),
        ]);
        let stored = Metadata::of(&sent).unwrap();
        assert_eq!(Metadata::decode(Some(&stored.encode())), stored);
        let back = stored.headers(Form::New, b"b");
        let back: Vec<_> = back.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        let links = "</buckets/b>; rel=\"up\", </buckets/b/keys/k%2F1>; riaktag=\"a%20friend\", \
                     </types/t/buckets/b/keys/k>; riaktag=\"x\"";
        let wanted = [
            ("content-type", "text/plain; charset=utf-8"),
            ("link", links),
            ("content-encoding", "gzip"),
            ("x-riak-meta-color", "red"),
            ("x-riak-index-age_int", "7, 8, 9"),
        ];
        assert_eq!(back, wanted);
    }

    #[test]
    fn index_values_keep_their_bytes_and_their_stored_form() {
        for value in ["Zoë".as_bytes(), b"Zo\xeb"] {
            let mut sent = headers(&[("Content-Type", "text/plain")]);
            sent.insert(HeaderName::from_static("x-riak-index-name_bin"), HeaderValue::from_bytes(value).unwrap());
            let stored = Metadata::of(&sent).unwrap().encode();
            assert_eq!(Metadata::decode(Some(&stored)).headers(Form::New, b"b").last().unwrap().1.as_bytes(), value);
        }
        assert_eq!(rmp_serde::to_vec(&IndexValues("Zoë".into())).unwrap(), rmp_serde::to_vec("Zoë").unwrap());
    }

    #[test]
    fn unknown_metadata_is_untyped() {
        for stored in [None, Some(Bytes::from_static(b"\x01garbage")), Some(Bytes::from_static(b"\x07"))] {
            let headers = Metadata::decode(stored.as_ref()).headers(Form::Old, b"b");
            assert_eq!(headers[0].1, "application/octet-stream");
            assert_eq!((headers.len(), headers[1].1.to_str().unwrap()), (2, "</riak/b>; rel=\"up\""));
        }
    }

    #[test]
    fn errors_match_riak() {
        let text = ("Content-Type", "text/plain");
        for (lines, words) in [
            (&[][..], "400 Bad Request: Missing Content-Type request header"),
            (
                &[("Content-Type", "text")],
                "415 Unsupported Media Type: \"text\" is not a valid media type for the Content-type header.",
            ),
            (&[text, ("X-Riak-Index-age", "1")], "400 Bad Request: Unknown field type for field: 'age'."),
            (&[text, ("X-Riak-Index-a_int", "1, x")], "400 Bad Request: Could not parse field 'a_int', value 'x'."),
            (
                &[text, ("Link", "</buckets/b/keys/k>")],
                "400 Bad Request: Invalid Link header. Links must be of the form\n</buckets/BUCKET/keys/KEY>; riaktag=\"TAG\"",
            ),
            (
                &[text, ("Link", "</buckets/b/keys/>; riaktag=\"x\"")],
                "400 Bad Request: Invalid Link header. Links must be of the form\n</buckets/BUCKET/keys/KEY>; riaktag=\"TAG\"",
            ),
        ] {
            assert_eq!(rejection(lines), words);
        }
    }
}
