//! Conditional requests (RFC 9110, section 13).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use actix_web::http::header::{self, HeaderMap, HeaderName, HttpDate, from_comma_delimited};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Conditions {
    matches: Option<Tags>,
    none_matches: Option<Tags>,
    modified_since: Option<SystemTime>,
    unmodified_since: Option<SystemTime>,
}

/// Entity tags as they were sent, or `*`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Tags(Vec<String>);

/// What preconditions are compared with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Validators {
    /// Without quotes.
    pub etag: String,
    /// Unix time of the last write.
    pub modified_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Met,
    NotModified,
    /// Names the header whose precondition failed.
    Failed(&'static str),
}

impl Conditions {
    /// Malformed dates are ignored.
    pub fn of(headers: &HeaderMap) -> Conditions {
        let date = |name: HeaderName| {
            let date: HttpDate = headers.get(name)?.to_str().ok()?.parse().ok()?;
            Some(SystemTime::from(date))
        };
        Conditions {
            matches: Tags::of(headers, header::IF_MATCH),
            none_matches: Tags::of(headers, header::IF_NONE_MATCH),
            modified_since: date(header::IF_MODIFIED_SINCE),
            unmodified_since: date(header::IF_UNMODIFIED_SINCE),
        }
    }

    pub fn any(&self) -> bool {
        *self != Conditions::default()
    }

    /// `current` is `None` if the key has no value.
    pub fn evaluate(&self, current: Option<&Validators>, is_read: bool) -> Verdict {
        // HTTP dates have a resolution of one second.
        let modified = current.map(|current| UNIX_EPOCH + Duration::from_secs(current.modified_ms / 1000));
        let unchanged = |header| if is_read { Verdict::NotModified } else { Verdict::Failed(header) };
        if let Some(tags) = &self.matches {
            if !tags.include(current) {
                return Verdict::Failed("If-Match");
            }
        } else if let (Some(since), Some(modified)) = (self.unmodified_since, modified)
            && modified > since
        {
            return Verdict::Failed("If-Unmodified-Since");
        }
        if let Some(tags) = &self.none_matches {
            if tags.include(current) {
                return unchanged("If-None-Match");
            }
        } else if let (Some(since), Some(modified)) = (self.modified_since, modified)
            && modified <= since
        {
            return unchanged("If-Modified-Since");
        }
        Verdict::Met
    }
}

impl Tags {
    /// `None` if the header is absent. An empty or malformed one matches nothing, so that it cannot lift a condition.
    fn of(headers: &HeaderMap, name: HeaderName) -> Option<Tags> {
        headers.contains_key(&name).then(|| Tags(from_comma_delimited(headers.get_all(name)).unwrap_or_default()))
    }

    /// The parts of a multipart response have tags without quotes, which actix-web's `EntityTag` would ignore.
    fn include(&self, current: Option<&Validators>) -> bool {
        let Some(current) = current else { return false };
        self.0.iter().any(|tag| tag == "*" || tag.trim_start_matches("W/").trim_matches('"') == current.etag)
    }
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::Verdict::*;
    use super::*;

    const AT: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const BEFORE: &str = "Sun, 06 Nov 1994 08:49:36 GMT";
    const AT_MS: u64 = 784_111_777_000;

    fn verdicts(name: &'static str, value: &str) -> [Verdict; 3] {
        let mut headers = HeaderMap::new();
        headers.insert(HeaderName::from_static(name), HeaderValue::from_str(value).unwrap());
        let conditions = Conditions::of(&headers);
        let current = Validators { etag: "a".into(), modified_ms: AT_MS + 999 };
        [(Some(&current), true), (Some(&current), false), (None, false)]
            .map(|(current, is_read)| conditions.evaluate(current, is_read))
    }

    /// The verdicts are for a read, a write, and a write to a missing key.
    #[test]
    fn each_header_by_itself() {
        for (name, value, expected) in [
            ("if-match", "\"b\", \"a\"", [Met, Met, Failed("If-Match")]),
            ("if-match", "a", [Met, Met, Failed("If-Match")]),
            ("if-match", "*", [Met, Met, Failed("If-Match")]),
            ("if-match", "b", [Failed("If-Match"), Failed("If-Match"), Failed("If-Match")]),
            ("if-match", "", [Failed("If-Match"); 3]),
            ("if-match", ",", [Failed("If-Match"); 3]),
            ("if-match", "\"ä\"", [Failed("If-Match"); 3]),
            ("if-none-match", "*", [NotModified, Failed("If-None-Match"), Met]),
            ("if-none-match", "W/\"a\"", [NotModified, Failed("If-None-Match"), Met]),
            ("if-none-match", "\"b\"", [Met, Met, Met]),
            ("if-modified-since", AT, [NotModified, Failed("If-Modified-Since"), Met]),
            ("if-modified-since", BEFORE, [Met, Met, Met]),
            ("if-unmodified-since", AT, [Met, Met, Met]),
            ("if-unmodified-since", BEFORE, [Failed("If-Unmodified-Since"), Failed("If-Unmodified-Since"), Met]),
            ("if-unmodified-since", "yesterday", [Met, Met, Met]),
        ] {
            assert_eq!(verdicts(name, value), expected, "{name}: {value}");
        }
    }
}
