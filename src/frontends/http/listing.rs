//! Streams key and bucket listings as JSON, buffering at most two pages.
//!
//! `?keys=stream` sends one object per page. A temporary failure becomes a final object with an `error` field, even on
//! the first page, because some Riak clients hang on any other status. `?keys=true` sends a single object, and on
//! failure the connection is aborted so that the listing cannot be mistaken for complete.

use std::pin::Pin;
use std::task::{Context, Poll};

use actix_web::HttpResponse;
use actix_web::body::{BodySize, MessageBody};
use bytes::Bytes;
use kv_node::runtime::tasks;
use serde_json::{Map, Value};
use tokio::sync::mpsc;

use super::error::{HttpError, HttpResult};
use super::name_source::NameSource;
use super::target::{escape, unescape};

struct ChunkedBody(mpsc::Receiver<HttpResult<Bytes>>);

impl MessageBody for ChunkedBody {
    type Error = HttpError;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<HttpResult<Bytes>>> {
        self.0.poll_recv(cx)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Style {
    Whole,
    Stream,
}

impl Style {
    /// Parses `?keys=` or `?buckets=`; `None` if no listing was requested.
    pub fn of(parameter: Option<&str>) -> Option<Style> {
        match parameter {
            Some("true") => Some(Style::Whole),
            Some("stream") => Some(Style::Stream),
            _ => None,
        }
    }
}

struct Writer {
    style: Style,
    /// Further members of the object, each followed by a comma.
    extra: String,
    /// `keys` or `buckets`.
    field: &'static str,
    begun: bool,
}

impl Writer {
    fn begin(&mut self) -> String {
        self.begun = true;
        match self.style {
            Style::Whole => format!("{{{}\"{}\":[", self.extra, self.field),
            Style::Stream if self.extra.is_empty() => String::new(),
            Style::Stream => format!("{{{}}}", self.extra.trim_end_matches(',')),
        }
    }

    fn names(&mut self, names: &[Bytes]) -> String {
        if names.is_empty() {
            return String::new();
        }
        let before = match (self.begun, self.style) {
            (false, _) => self.begin(),
            (true, Style::Whole) => ",".into(),
            (true, Style::Stream) => String::new(),
        };
        let names: Vec<String> = names.iter().map(|name| json(&text(name))).collect();
        let names = names.join(",");
        match self.style {
            Style::Whole => before + &names,
            Style::Stream => format!("{before}{{\"{}\":[{names}]}}", self.field),
        }
    }

    fn end(&mut self) -> String {
        let before = if self.begun { String::new() } else { self.begin() };
        match self.style {
            Style::Whole => before + "]}",
            Style::Stream => format!("{before}{{\"{}\":[]}}", self.field),
        }
    }
}

/// Streams the names as the array `field`, next to the members in `extra`. An error on the first page becomes the HTTP
/// status, unless it is temporary and the style is `Stream`.
pub async fn send(
    style: Style,
    extra: Map<String, Value>,
    field: &'static str,
    mut names: impl NameSource + 'static,
) -> HttpResult {
    let mut page = names.next_page().await;
    if style == Style::Whole || page.as_ref().is_err_and(|error| !error.is_temporary()) {
        page = Ok(page?);
    }
    let (chunks, body) = mpsc::channel(1);
    tasks::spawn(async move {
        let extra = extra.iter().map(|(name, value)| format!("{}:{value},", json(name))).collect();
        let mut writer = Writer { style, extra, field, begun: false };
        loop {
            let (chunk, is_last) = match page {
                Ok(Some(found)) => (writer.names(&found), false),
                Ok(None) => (writer.end(), true),
                Err(error) => return abort(&chunks, style, error).await,
            };
            // Sending fails if the client has disconnected.
            if !chunk.is_empty() && chunks.send(Ok(chunk.into())).await.is_err() || is_last {
                return;
            }
            page = names.next_page().await;
        }
    });
    Ok(HttpResponse::Ok().content_type("application/json").body(ChunkedBody(body)))
}

async fn abort(chunks: &mpsc::Sender<HttpResult<Bytes>>, style: Style, error: HttpError) {
    log::info!("listing aborted: {error}");
    let last = match style {
        // Riak clients match on `timeout`.
        Style::Stream => Ok(format!("{{\"error\":{}}}", json(&format!("timeout: {}", error.reason()))).into()),
        Style::Whole => Err(error),
    };
    let _ = chunks.send(last).await;
}

/// Names that are not UTF-8 are percent-encoded. So are names that could be mistaken for such an encoding, which keeps
/// different names different.
fn text(name: &[u8]) -> String {
    str::from_utf8(name).ok().filter(|text| !is_encoded_binary(text)).map_or_else(|| escape(name), String::from)
}

/// Whether `text` results from applying [`escape`] one or more times to bytes that are not UTF-8.
fn is_encoded_binary(text: &str) -> bool {
    // Each further application inserts `25` after every `%`.
    let repeats = |rest: &str| rest.len() - rest.trim_start_matches("25").len();
    let Some(inserted) = text.split('%').skip(1).map(repeats).min() else { return false };
    let parts = text.split('%').enumerate().map(|(i, part)| if i == 0 { part } else { &part[inserted..] });
    let once = parts.collect::<Vec<_>>().join("%");
    unescape(&once).is_some_and(|bytes| str::from_utf8(&bytes).is_err() && escape(&bytes) == once)
}

/// Escapes `}`, because Riak's Python client treats the first one as the end of an object.
fn json(text: &str) -> String {
    Value::from(text).to_string().replace('}', "\\u007d")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(style: Style, extra: &str, pages: &[&[&'static [u8]]]) -> String {
        let mut writer = Writer { style, extra: extra.into(), field: "keys", begun: false };
        let pages = pages.iter().map(|page| page.iter().copied().map(Bytes::from_static).collect::<Vec<_>>());
        let written: String = pages.map(|page| writer.names(&page)).collect();
        written + &writer.end()
    }

    #[test]
    fn one_object_or_one_for_each_page() {
        let pages: [&[&[u8]]; 4] = [&[], &[b"a", b"\"b}"], &[], &[b"\xff/"]];
        assert_eq!(written(Style::Whole, "", &pages), r#"{"keys":["a","\"b\u007d","%FF%2F"]}"#);
        assert_eq!(written(Style::Stream, "", &pages), r#"{"keys":["a","\"b\u007d"]}{"keys":["%FF%2F"]}{"keys":[]}"#);
        assert_eq!([written(Style::Whole, "", &[]), written(Style::Stream, "", &[])], [r#"{"keys":[]}"#; 2]);
    }

    #[test]
    fn different_names_are_listed_differently() {
        for unchanged in ["100%", "a%20b", "caf%C3%A9", "%ff", "%FF id", "%25", "%2525", "%FF%", "Zoë"] {
            assert_eq!(text(unchanged.as_bytes()), unchanged);
        }
        let mut name = b"%25\xff/25".to_vec();
        for _ in 0..4 {
            let listed = text(&name);
            assert_eq!(listed, escape(&name));
            name = listed.into_bytes();
        }
    }

    #[test]
    fn legacy_paths_include_properties() {
        let props = r#""props":{},"#;
        assert_eq!(written(Style::Whole, props, &[&[b"a"]]), r#"{"props":{},"keys":["a"]}"#);
        assert_eq!(written(Style::Stream, props, &[&[b"a"]]), r#"{"props":{}}{"keys":["a"]}{"keys":[]}"#);
        assert_eq!(written(Style::Whole, props, &[]), r#"{"props":{},"keys":[]}"#);
    }
}
