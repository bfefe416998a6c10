//! Pipelined RESP and HTTP connections. Responses arrive in request order.

use std::collections::VecDeque;
use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_core::key::Key;
use kv_wire::access::Login;
use kv_wire::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connection::{Credentials, RESPONSE_TIMEOUT};
use super::mix::Commands;
use crate::load::Reply;

const READ_CHUNK: usize = 64 << 10;
const LINE_END: &[u8] = b"\r\n";
const HEAD_END: &[u8] = b"\r\n\r\n";

/// Encodes requests and parses responses for one protocol.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// Appends a request, given the key, the value of a write, and extra HTTP headers.
    ask: fn(&mut BytesMut, &[u8], Option<&[u8]>, &str),
    /// Whether to authenticate once with `AUTH` instead of with a header on each request.
    has_auth: bool,
    /// Removes and returns the first response, if it is complete.
    answer: fn(&mut BytesMut) -> io::Result<Option<Reply>>,
    /// A command sent after each batch of writes. The writes complete when it is answered.
    confirm: Option<&'static [u8]>,
}

/// `SET` and `GET`.
pub const RESP: Dialect = Dialect { ask: ask_resp, has_auth: true, answer: answer_resp, confirm: None };
/// The same with a `WAIT 1` after the writes. It has a timeout, because Kvrocks sometimes does not answer it.
pub const REDIS_WAIT: Dialect = Dialect { confirm: Some(b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$3\r\n100\r\n"), ..RESP };
/// `PUT` and `GET` of `/buckets/default/keys/…`.
pub const HTTP: Dialect = Dialect { ask: ask_http, has_auth: false, answer: answer_http, confirm: None };
/// `/v3/kv/put` and `/v3/kv/range`.
pub const ETCD: Dialect = Dialect { ask: ask_etcd, ..HTTP };

/// The size to which a hash or sorted set grows.
pub const ELEMENTS: u64 = 10;

/// Request ID of a confirmation command.
const CONFIRMATION: u64 = u64::MAX;

#[derive(Debug)]
pub struct TextLine {
    pub commands: Commands,
    /// The requests sent so far.
    requests: u64,
    dialect: Dialect,
    stream: Stream,
    headers: String,
    /// ID of each unanswered request, and whether it is a write.
    asked: VecDeque<(u64, bool)>,
    /// Whether a write was queued since the last confirmation command.
    has_written: bool,
    /// Writes that are answered but not yet confirmed.
    unconfirmed: Vec<(u64, Reply)>,
    input: BytesMut,
    output: BytesMut,
}

impl TextLine {
    pub async fn open(dialect: Dialect, address: &str, credentials: &Credentials) -> io::Result<TextLine> {
        let stream = timeout(RESPONSE_TIMEOUT, credentials.transport.connect(address, None)).await??;
        let mut line = TextLine {
            commands: Commands::Strings,
            requests: 0,
            dialect,
            stream,
            headers: String::new(),
            asked: VecDeque::new(),
            has_written: false,
            unconfirmed: vec![],
            input: BytesMut::new(),
            output: BytesMut::new(),
        };
        if let Some(Login { user, secret }) = &credentials.login {
            if dialect.has_auth {
                line.prepare(&format!("AUTH {user} {}", secret.0)).await?;
            } else {
                line.headers = format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{user}:{}", secret.0)));
            }
        }
        Ok(line)
    }

    /// Runs a RESP command before the measurement.
    pub async fn prepare(&mut self, command: &str) -> io::Result<()> {
        self.output.put_slice(format!("{command}\r\n").as_bytes());
        self.asked.push_back((0, false));
        let mut parsed = vec![];
        while parsed.is_empty() {
            self.exchange(&mut parsed).await?;
        }
        parsed.remove(0).1.map_err(io::Error::other)
    }

    pub fn ask(&mut self, id: u64, key: &Key, value: Option<&Bytes>) {
        self.asked.push_back((id, value.is_some()));
        self.has_written |= value.is_some();
        self.requests += 1;
        let (out, value) = (&mut self.output, value.map(|value| &value[..]));
        let name = |prefix: &[u8]| [prefix, &key.name].concat();
        let element = [b'a' + (self.requests % ELEMENTS) as u8];
        match (self.commands, value) {
            (Commands::Incr, Some(_)) => put_command(out, &[&b"INCR"[..], &name(b"counter-")]),
            (Commands::Hset, Some(value)) => put_command(out, &[b"HSET", &name(b"hash-")[..], &element, value]),
            (Commands::Zadd, Some(_)) => {
                put_command(out, &[b"ZADD", &name(b"zset-")[..], self.requests.to_string().as_bytes(), &element]);
            }
            _ => (self.dialect.ask)(out, &key.name, value, &self.headers),
        }
    }

    /// Sends the queued requests, waits for responses and appends all complete ones.
    pub async fn exchange(&mut self, parsed: &mut Vec<(u64, Reply)>) -> io::Result<()> {
        if let Some(confirm) = self.dialect.confirm.filter(|_| std::mem::take(&mut self.has_written)) {
            self.asked.push_back((CONFIRMATION, false));
            self.output.put_slice(confirm);
        }
        self.stream.write_all_buf(&mut self.output).await?;
        self.stream.flush().await?;
        self.input.reserve(READ_CHUNK);
        let read = timeout(RESPONSE_TIMEOUT, self.stream.read_buf(&mut self.input)).await??;
        while let Some(answer) = (self.dialect.answer)(&mut self.input)? {
            match self.asked.pop_front() {
                Some((CONFIRMATION, _)) => parsed.append(&mut self.unconfirmed),
                Some((id, true)) if self.dialect.confirm.is_some() => self.unconfirmed.push((id, answer)),
                Some((id, _)) => parsed.push((id, answer)),
                // Kvrocks sends two replies at once to a `WAIT` that it has left blocked until the timeout.
                None if self.dialect.confirm.is_some() => {}
                None => return Err(io::Error::other("response without a request")),
            }
        }
        if read > 0 { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

fn ask_resp(out: &mut BytesMut, name: &[u8], value: Option<&[u8]>, _: &str) {
    let command: &[&[u8]] = match &value {
        Some(value) => &[b"SET", name, value],
        None => &[b"GET", name],
    };
    put_command(out, command);
}

pub fn put_command(out: &mut BytesMut, command: &[impl AsRef<[u8]>]) {
    out.put_slice(format!("*{}\r\n", command.len()).as_bytes());
    for word in command.iter().map(AsRef::as_ref) {
        out.put_slice(format!("${}\r\n", word.len()).as_bytes());
        out.put_slice(word);
        out.put_slice(LINE_END);
    }
}

fn answer_resp(input: &mut BytesMut) -> io::Result<Option<Reply>> {
    let Some(end) = find(input, LINE_END) else { return Ok(None) };
    let line = String::from_utf8_lossy(&input[..end]).into_owned();
    let (mut length, mut parsed) = (end + LINE_END.len(), Ok(()));
    if line == "$-1" {
        parsed = Err("not found".into());
    } else if let Some(bytes) = line.strip_prefix('$') {
        length += number(bytes)? + LINE_END.len();
    } else if let Some(error) = line.strip_prefix('-') {
        log::debug!("{error}");
        parsed = Err(error.split(' ').next().unwrap_or_default().to_string().into());
    }
    Ok(take(input, length).then_some(parsed))
}

fn ask_http(out: &mut BytesMut, name: &[u8], value: Option<&[u8]>, headers: &str) {
    let method = if value.is_some() { "PUT" } else { "GET" };
    // Benchmark keys need no escaping.
    out.put_slice(format!("{method} /buckets/default/keys/").as_bytes());
    out.put_slice(name);
    out.put_slice(b" HTTP/1.1\r\nHost: localhost\r\n");
    out.put_slice(headers.as_bytes());
    if let Some(value) = value {
        out.put_slice(format!("Content-Type: text/plain\r\nContent-Length: {}\r\n", value.len()).as_bytes());
    }
    out.put_slice(LINE_END);
    out.put_slice(value.unwrap_or_default());
}

fn ask_etcd(out: &mut BytesMut, name: &[u8], value: Option<&[u8]>, _: &str) {
    let key = STANDARD.encode(name);
    let (path, body) = match value {
        Some(value) => ("put", format!(r#"{{"key":"{key}","value":"{}"}}"#, STANDARD.encode(value))),
        None => ("range", format!(r#"{{"key":"{key}"}}"#)),
    };
    let head = format!("POST /v3/kv/{path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {}\r\n\r\n", body.len());
    out.put_slice(head.as_bytes());
    out.put_slice(body.as_bytes());
}

fn answer_http(input: &mut BytesMut) -> io::Result<Option<Reply>> {
    let Some(end) = find(input, HEAD_END) else { return Ok(None) };
    let head = String::from_utf8_lossy(&input[..end]).to_ascii_lowercase();
    let status = head.split(' ').nth(1).unwrap_or_default();
    let body = head.lines().find_map(|line| line.strip_prefix("content-length:")).map_or(Ok(0), number)?;
    let parsed = match status {
        "200" | "204" => Ok(()),
        "404" => Err("not found".into()),
        other => Err(format!("status {other}").into()),
    };
    Ok(take(input, end + HEAD_END.len() + body).then_some(parsed))
}

fn find(input: &[u8], end: &[u8]) -> Option<usize> {
    input.windows(end.len()).position(|window| window == end)
}

fn number(text: &str) -> io::Result<usize> {
    text.trim().parse().map_err(io::Error::other)
}

/// Consumes `length` bytes if that many are buffered.
fn take(input: &mut BytesMut, length: usize) -> bool {
    let is_whole = input.len() >= length;
    if is_whole {
        input.advance(length);
    }
    is_whole
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(dialect: Dialect, value: Option<&[u8]>) -> String {
        let mut out = BytesMut::new();
        (dialect.ask)(&mut out, b"k", value, "");
        String::from_utf8(out.into()).unwrap()
    }

    /// Parses a stream delivered one byte at a time.
    fn answers(dialect: Dialect, stream: &str) -> Vec<Reply> {
        let (mut input, mut parsed) = (BytesMut::new(), vec![]);
        for byte in stream.bytes() {
            input.put_u8(byte);
            parsed.extend((dialect.answer)(&mut input).unwrap());
        }
        assert!(input.is_empty());
        parsed
    }

    #[test]
    fn redis() {
        assert_eq!(asked(RESP, None), "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
        assert_eq!(asked(RESP, Some(b"v v")), "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\nv v\r\n");
        let parsed = answers(RESP, "+OK\r\n$2\r\n\r\n\r\n$-1\r\n-NOREPLICAS only 1\r\n");
        assert_eq!(parsed, [Ok(()), Ok(()), Err("not found".into()), Err("NOREPLICAS".into())]);
    }

    #[tokio::test]
    async fn a_second_reply_to_wait_is_ignored() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut line = TextLine::open(REDIS_WAIT, &address, &Credentials::default()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        line.ask(7, &Key::bare("k"), Some(&"v".into()));
        server.write_all(b"+OK\r\n:1\r\n:1\r\n").await.unwrap();
        server.shutdown().await.unwrap();
        let mut parsed = vec![];
        while parsed.is_empty() {
            line.exchange(&mut parsed).await.unwrap();
        }
        assert_eq!(line.exchange(&mut parsed).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(parsed, [(7, Ok(()))]);
    }

    #[test]
    fn etcd() {
        assert!(asked(ETCD, Some(b"v")).ends_with("\r\n\r\n{\"key\":\"aw==\",\"value\":\"dg==\"}"));
        assert!(asked(ETCD, None).starts_with("POST /v3/kv/range HTTP/1.1\r\n"));
    }

    #[test]
    fn http() {
        assert_eq!(asked(HTTP, None), "GET /buckets/default/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n");
        assert!(asked(HTTP, Some(b"vv")).ends_with("Content-Length: 2\r\n\r\nvv"));
        let stream = "HTTP/1.1 204 No Content\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc\
                      HTTP/1.1 404 Not Found\r\n\r\nHTTP/1.1 503 Busy\r\ncontent-length: 1\r\n\r\n\n";
        let parsed = answers(HTTP, stream);
        assert_eq!(parsed, [Ok(()), Ok(()), Err("not found".into()), Err("status 503".into())]);
    }
}
