//! The query parameters of the console's API.
//!
//! Names travel in the query because browsers remove the path segments `.` and `..`, even if they are escaped.

use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpRequest};
use bytes::Bytes;
use kv_core::key::Key;

use crate::error::{HttpError, HttpResult};
use crate::target::unescape;

/// Values are arbitrary bytes.
pub struct Query(Vec<(String, Bytes)>);

impl Query {
    pub fn parse(query: &str) -> HttpResult<Query> {
        let pair = |(name, value): (&str, &str)| match unescape(value) {
            Some(value) => Ok((name.to_string(), value.into())),
            None => Err(HttpError::bad_request(format!("{name}: a % must be followed by two hexadecimal digits"))),
        };
        query.split('&').filter_map(|pair| pair.split_once('=')).map(pair).collect::<Result<_, _>>().map(Query)
    }

    /// An empty value counts as absent.
    pub fn get(&self, name: &str) -> Option<Bytes> {
        self.0.iter().find(|(known, value)| known == name && !value.is_empty()).map(|(_, value)| value.clone())
    }

    pub fn require(&self, name: &str) -> HttpResult<Bytes> {
        self.get(name).ok_or_else(|| HttpError::bad_request(format!("the query parameter {name} is required")))
    }

    pub fn number(&self, name: &str) -> HttpResult<Option<u64>> {
        let parse = |value: Bytes| str::from_utf8(&value).ok()?.parse().ok();
        let invalid = || HttpError::bad_request(format!("{name} must be a non-negative integer"));
        self.get(name).map(|value| parse(value).ok_or_else(invalid)).transpose()
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value == "true")
    }

    pub fn key(&self) -> HttpResult<Key> {
        Ok(Key::new(self.require("bucket")?, self.require("key")?))
    }
}

impl FromRequest for Query {
    type Error = HttpError;
    type Future = Ready<HttpResult<Query>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Query::parse(request.query_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_bytes() {
        let query = Query::parse("bucket=a%2Fb&key=%FF+..=&prefix=&ttl_ms=7&flag").unwrap();
        assert_eq!(query.key(), Ok(Key::new("a/b", &b"\xff ..="[..])));
        assert_eq!((query.get("prefix"), query.number("ttl_ms")), (None, Ok(Some(7))));
        assert!(query.number("key").is_err() && query.require("flag").is_err());
        assert!(Query::parse("key=%F").is_err());
    }
}
