//! Turns the result of a read into a response.
//!
//! A single value is the body. Siblings give `300 Multiple Choices`, with either a list of tags for `?vtag=` or, if the
//! client prefers `multipart/mixed`, all values. A missing key gives `404`, which for a tombstone includes the context
//! for the next write.

use std::time::{Duration, UNIX_EPOCH};

use actix_web::http::StatusCode;
use actix_web::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, HttpDate, LAST_MODIFIED,
};
use actix_web::{HttpResponse, HttpResponseBuilder};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use kv_core::key::Key;
use kv_core::request::Value;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::accept::{plain_text_quality, quality};
use super::conditions::Validators;
use super::error::{HttpError, HttpResult};
use super::header_case::capitalized;
use super::metadata::Metadata;
use super::target::Form;

/// The causal context, in base64.
pub const VCLOCK: HeaderName = HeaderName::from_static("x-riak-vclock");
/// Marks a 404 for a tombstone.
pub const DELETED: HeaderName = HeaderName::from_static("x-riak-deleted");

pub struct ReadResult {
    pub key: Key,
    /// All siblings, newest first.
    pub values: Vec<Value>,
    /// `None` if no replica knows the key.
    pub context: Option<Bytes>,
}

/// The parts of a request that shape the response.
pub struct ResponseFormat<'r> {
    pub form: Form,
    /// Selects one sibling.
    pub vtag: Option<&'r str>,
    pub headers: &'r HeaderMap,
}

impl ReadResult {
    /// `None` if the key has no value.
    pub fn validators(&self) -> Option<Validators> {
        let modified_ms = self.values.iter().map(|value| value.written_ms).max()?;
        let etag = match &self.values[..] {
            [only] => vtag(only),
            _ => format!("{:016x}", xxh3_64(self.context.as_deref().unwrap_or_default())),
        };
        Some(Validators { etag, modified_ms })
    }

    pub fn not_found(&self) -> HttpError {
        match &self.context {
            Some(context) => HttpError::not_found().header(DELETED, "true").header(VCLOCK, encode(context)),
            None => HttpError::not_found(),
        }
    }

    pub fn not_modified(&self) -> HttpResponse {
        let mut response = HttpResponse::NotModified();
        if let Some(present) = self.validators() {
            self.insert_common_headers(&mut response, &present.etag, present.modified_ms);
        }
        response.finish()
    }

    /// `status` applies to a single value.
    pub fn respond(&self, status: StatusCode, format: &ResponseFormat) -> HttpResult {
        let chosen = match (format.vtag, &self.values[..]) {
            (_, []) => return Err(self.not_found()),
            (Some(tag), values) => values.iter().find(|value| vtag(value) == tag).ok_or_else(HttpError::not_found)?,
            (None, [only]) => only,
            (None, _) => return Ok(self.choices(format)),
        };
        let mut response = HttpResponse::build(status);
        self.insert_common_headers(&mut response, &vtag(chosen), chosen.written_ms);
        for header in Metadata::decode(chosen.metadata.as_ref()).headers(format.form, &self.key.bucket) {
            response.append_header(header);
        }
        Ok(response.body(chosen.bytes.clone()))
    }

    fn insert_common_headers(&self, response: &mut HttpResponseBuilder, etag: &str, modified_ms: u64) {
        if let Some(context) = &self.context {
            response.insert_header((VCLOCK, encode(context)));
        }
        response.insert_header((ETAG, format!("\"{etag}\"")));
        response.insert_header((LAST_MODIFIED, date(modified_ms)));
        // The writer chose the content type. A browser must not run the value with the reader's credentials.
        response.insert_header((CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox")));
    }

    fn choices(&self, format: &ResponseFormat) -> HttpResponse {
        let mut response = HttpResponse::build(StatusCode::MULTIPLE_CHOICES);
        if let Some(present) = self.validators() {
            self.insert_common_headers(&mut response, &present.etag, present.modified_ms);
        }
        if !prefers_multipart(format.headers) {
            let tags: String = self.values.iter().map(|value| vtag(value) + "\n").collect();
            return response.insert_header((CONTENT_TYPE, "text/plain")).body(format!("Siblings:\n{tags}"));
        }
        let tags: Vec<String> = self.values.iter().map(vtag).collect();
        // A value cannot feasibly contain a hash that depends on itself.
        let boundary = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(tags.concat().as_bytes()));
        let mut body = BytesMut::new();
        for (value, tag) in self.values.iter().zip(&tags) {
            body.put_slice(format!("\r\n--{boundary}\r\n").as_bytes());
            let own = [
                (ETAG, HeaderValue::from_str(tag)),
                (LAST_MODIFIED, HeaderValue::from_str(&date(value.written_ms).to_string())),
            ];
            let own = own.into_iter().filter_map(|(name, value)| Some((name, value.ok()?)));
            let kept = Metadata::decode(value.metadata.as_ref()).headers(format.form, &self.key.bucket);
            for (name, value) in kept.into_iter().chain(own) {
                for part in [capitalized(&name).as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                    body.put_slice(part);
                }
            }
            body.put_slice(b"\r\n");
            body.put_slice(&value.bytes);
        }
        body.put_slice(format!("\r\n--{boundary}--\r\n").as_bytes());
        response.insert_header((CONTENT_TYPE, format!("multipart/mixed; boundary={boundary}"))).body(body.freeze())
    }
}

/// Encodes a context for [`VCLOCK`].
pub fn encode(context: &[u8]) -> String {
    BASE64_STANDARD.encode(context)
}

/// Identifies a sibling. It is stable and the same on all nodes.
pub fn vtag(value: &Value) -> String {
    let mut hash = Xxh3::new();
    hash.update(&value.written_ms.to_be_bytes());
    let metadata = value.metadata.as_deref().unwrap_or_default();
    hash.update(&metadata.len().to_be_bytes());
    hash.update(metadata);
    hash.update(&value.bytes);
    format!("{:016x}", hash.digest())
}

/// HTTP dates end with the year 9999. Only a forged context produces a later time.
fn date(ms: u64) -> HttpDate {
    const LAST_MS: u64 = 253_402_300_799_000;
    (UNIX_EPOCH + Duration::from_millis(ms.min(LAST_MS))).into()
}

/// On a tie, the client gets the list of tags.
fn prefers_multipart(headers: &HeaderMap) -> bool {
    quality(headers, &["multipart/mixed", "multipart/*", "*/*"]) > plain_text_quality(headers)
}

#[cfg(test)]
mod tests {
    use actix_web::body::MessageBody;
    use actix_web::http::header::ACCEPT;

    use super::*;

    fn value(text: &'static str, written_ms: u64) -> Value {
        Value { bytes: Bytes::from_static(text.as_bytes()), metadata: None, written_ms, expires_ms: None }
    }

    fn found(values: Vec<Value>) -> ReadResult {
        ReadResult { key: Key::new("b", "k"), values, context: Some(Bytes::from_static(b"context")) }
    }

    fn accepting(accept: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_str(accept).unwrap());
        headers
    }

    fn header(response: &HttpResponse, name: HeaderName) -> &str {
        response.headers().get(name).unwrap().to_str().unwrap()
    }

    fn text(response: HttpResponse) -> String {
        let body = response.into_body().try_into_bytes().expect("a whole body");
        String::from_utf8(body.into()).unwrap()
    }

    #[test]
    fn dates_are_clamped() {
        assert_eq!(date(u64::MAX).to_string(), "Fri, 31 Dec 9999 23:59:59 GMT");
    }

    #[test]
    fn multipart_is_negotiated() {
        for (accept, all) in [
            ("*/*", false),
            ("text/plain, */*;q=0.5", false),
            ("multipart/mixed", true),
            ("multipart/mixed, application/json, */*;q=0.5", true),
            ("multipart/*;q=0.5, text/plain;q=0.4", true),
            ("multipart/mixed;q=0.3, text/*", false),
            ("garbage", false),
        ] {
            assert_eq!(prefers_multipart(&accepting(accept)), all, "{accept}");
        }
    }

    #[test]
    fn siblings_are_listed_or_sent_as_multipart() {
        let siblings = found(vec![value("new", 2000), value("old", 1000)]);
        let tags = [vtag(&siblings.values[0]), vtag(&siblings.values[1])];
        let headers = accepting("*/*");
        let format = ResponseFormat { form: Form::New, vtag: None, headers: &headers };
        let listed = siblings.respond(StatusCode::OK, &format).unwrap();
        assert_eq!((listed.status().as_u16(), header(&listed, LAST_MODIFIED)), (300, "Thu, 01 Jan 1970 00:00:02 GMT"));
        assert_eq!(text(listed), format!("Siblings:\n{}\n{}\n", tags[0], tags[1]));

        let one = siblings.respond(StatusCode::OK, &ResponseFormat { vtag: Some(&tags[1]), ..format }).unwrap();
        assert_eq!((header(&one, ETAG), one.status()), (&*format!("\"{}\"", tags[1]), StatusCode::OK));
        assert_eq!(header(&one, CONTENT_SECURITY_POLICY), "sandbox");
        assert_eq!(text(one), "old");

        let headers = accepting("multipart/mixed");
        let all = siblings
            .respond(StatusCode::OK, &ResponseFormat { form: Form::New, vtag: None, headers: &headers })
            .unwrap();
        let kind = header(&all, CONTENT_TYPE).to_string();
        let boundary = kind.strip_prefix("multipart/mixed; boundary=").unwrap();
        let part = |tag: &str, second: u32, text: &str| {
            format!(
                "\r\n--{boundary}\r\nContent-Type: application/octet-stream\r\nLink: </buckets/b>; rel=\"up\"\r\n\
                 Etag: {tag}\r\nLast-Modified: Thu, 01 Jan 1970 00:00:0{second} GMT\r\n\r\n{text}"
            )
        };
        let parts = part(&tags[0], 2, "new") + &part(&tags[1], 1, "old");
        assert_eq!(text(all), format!("{parts}\r\n--{boundary}--\r\n"));
    }

    #[test]
    fn last_modified_is_clamped() {
        let headers = HeaderMap::new();
        let format = ResponseFormat { form: Form::New, vtag: None, headers: &headers };
        let late = found(vec![value("late", u64::MAX >> 16)]).respond(StatusCode::OK, &format).unwrap();
        assert_eq!(header(&late, LAST_MODIFIED), "Fri, 31 Dec 9999 23:59:59 GMT");
    }

    #[test]
    fn a_tombstone_returns_its_context() {
        let not_found = found(vec![]).not_found();
        assert_eq!(not_found, HttpError::not_found().header(DELETED, "true").header(VCLOCK, "Y29udGV4dA=="));
    }
}
