//! The request-head target of `kv::fuzzing`. Input: an 8-byte [`Timestamp`], a line with path and query, and
//! headers.

use actix_web::ResponseError;
use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use kv_core::bucket::BucketSettings;
use kv_core::key::Key;
use kv_core::request::Value;
use kv_core::version::{Actor, Context, Dot, Payload, Sibling, Timestamp};

use super::conditions::{Conditions, Verdict};
use super::metadata::Metadata;
use super::object::context;
use super::parameters::Parameters;
use super::read_result::{ReadResult, ResponseFormat, VCLOCK, encode};
use super::target::{Form, Target, key_path};

const N: u8 = 3;

/// Parses the head as an object request, and builds responses from the value that it would store.
pub fn check(input: &[u8]) {
    let Some((time, head)) = input.split_first_chunk::<8>() else { return };
    let (line, headers) = read(head);
    let (path, query) = line.split_once('?').unwrap_or((&line, ""));
    let target = Target::parse(path);
    let parameters = Parameters::parse(query).unwrap_or_default();
    check_quorums(&parameters);
    if let (Ok(Some(context)), Some(header)) = (context(&headers, &VCLOCK), headers.get(&VCLOCK)) {
        assert_eq!(encode(&context).as_bytes(), header.as_bytes().trim_ascii());
    }
    let (form, key) = match target {
        Some((form, Target::Object(key))) => (form, key),
        _ => (Form::New, Key::bare("key")),
    };
    if !key.name.is_empty() {
        assert_eq!(Target::parse(&key_path(form, &key)), Some((form, Target::Object(key.clone()))));
    }
    let metadata = Metadata::of(&headers).ok().map(|metadata| {
        check_round_trip(&metadata, form, &key);
        metadata.encode()
    });
    answer(Timestamp::from_be_bytes(*time), metadata, key, form, &parameters, &headers);
}

/// Returns the first line and the valid headers after it.
fn read(head: &[u8]) -> (String, HeaderMap) {
    let mut lines = head.split(|byte| *byte == b'\n');
    let line = String::from_utf8_lossy(lines.next().unwrap_or_default()).into_owned();
    let header = |line: &[u8]| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let name = HeaderName::from_bytes(&line[..colon]).ok()?;
        Some((name, HeaderValue::from_bytes(line[colon + 1..].trim_ascii()).ok()?))
    };
    let mut headers = HeaderMap::new();
    lines.filter_map(header).for_each(|(name, value)| headers.append(name, value));
    (line, headers)
}

/// Accepted quorums are within N.
fn check_quorums(parameters: &Parameters) {
    if let Ok(options) = parameters.read(N) {
        assert!([options.r, options.pr].iter().flatten().all(|size| size.of(N) <= N));
        assert!(options.r.is_none_or(|r| r.of(N) > 0));
    }
    if let Ok(options) = parameters.clone().delete().write(&BucketSettings::default(), N) {
        assert!([options.w, options.pw].iter().flatten().all(|size| size.of(N) <= N));
        assert!(options.w.is_none_or(|w| w.of(N) > 0));
    }
}

/// Metadata survives both storage and conversion to headers.
fn check_round_trip(metadata: &Metadata, form: Form, key: &Key) {
    assert_eq!(&Metadata::decode(Some(&metadata.encode())), metadata);
    let mut headers = HeaderMap::new();
    metadata.headers(form, &key.bucket).into_iter().for_each(|(name, value)| headers.append(name, value));
    assert_eq!(Metadata::of(&headers).as_ref(), Ok(metadata));
}

/// Responds with zero, one and two values.
fn answer(
    time: Timestamp,
    metadata: Option<Bytes>,
    key: Key,
    form: Form,
    parameters: &Parameters,
    headers: &HeaderMap,
) {
    let dot = Dot { actor: Actor { incarnation: 1, birth: 1 }, counter: 1 };
    let mut seen = Context::default();
    seen.add(dot, time);
    let written_ms = Sibling { dot, time, payload: Payload::Tombstone, metadata: None, expires_ms: None }.written_ms();
    let value = Value { bytes: Bytes::from_static(b"value"), metadata, written_ms, expires_ms: None };
    let other = Value { metadata: None, ..value.clone() };
    let conditions = Conditions::of(headers);
    for values in [vec![], vec![value.clone()], vec![value, other]] {
        let found = ReadResult { key: key.clone(), values, context: Some(seen.encode(&key)) };
        let present = found.validators();
        for is_read in [false, true] {
            let verdict = conditions.evaluate(present.as_ref(), is_read);
            assert!(conditions.any() || verdict == Verdict::Met);
            assert!(is_read || verdict != Verdict::NotModified);
        }
        let format = ResponseFormat { form, vtag: parameters.vtag.as_deref(), headers };
        let response = found.respond(StatusCode::OK, &format).unwrap_or_else(|error| error.error_response());
        assert!(response.status().as_u16() < 500);
        found.not_modified();
    }
}

/// A read, a write and a delete that together use every parameter and header.
pub fn seeds() -> Vec<Vec<u8>> {
    let heads = [
        "/buckets/b/keys/k%2F1?r=quorum&pr=1&notfound_ok=true&basic_quorum=false&vtag=00&timeout=500\n\
         Accept: multipart/mixed;q=0.5, */*\nIf-None-Match: \"a\", W/\"b\"\nIf-Modified-Since: Sun, 06 Nov 1994 08:49:37 GMT",
        "/types/t/buckets/b/keys/k?w=all&dw=1&pw=one&node_confirms=2&n_val=3&returnbody=true\n\
         Content-Type: text/plain; charset=utf-8\nContent-Encoding: gzip\nX-Riak-Vclock: AQIDBA==\nX-Riak-Meta-Color: red\n\
         X-Riak-Index-age_int: 7, 8\nX-Riak-Index-name_bin: ab\nLink: </buckets/b/keys/k>; riaktag=\"x%20y\", </buckets/b>; rel=\"up\"",
        "/riak/b/k+1?rw=2&sloppy_quorum=default\nIf-Match: *\nIf-Unmodified-Since: Sun, 06 Nov 1994 08:49:37 GMT\n\
         Link: </riak/b/k%2F1>; riaktag=\"a\"\nContent-Type: a/b",
    ];
    heads.map(|head| [&[0, 0, 1, 0x94, 0, 0, 0, 0], head.as_bytes()].concat()).into()
}
