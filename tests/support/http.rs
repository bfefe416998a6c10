//! A minimal HTTP client that sends one request per connection.

use kv_wire::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::wait::until_ok;

/// A node's HTTP address.
pub struct Http(pub String);

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// Names are lowercase.
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Http {
    /// Sends a request on a new connection. Each header is a `Name: value` line.
    pub async fn ask(&self, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Response {
        let (mut stream, mut answer) = (self.send(method, path, headers, body).await, vec![]);
        stream.read_to_end(&mut answer).await.unwrap();
        Response::parse(&answer)
    }

    /// Sends a request without waiting. The response ends when the returned connection closes.
    pub async fn send(&self, method: &str, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> TcpStream {
        let mut stream = TcpStream::connect(&self.0).await.unwrap();
        stream.write_all(&self.request(method, path, headers, body.as_ref())).await.unwrap();
        stream
    }

    /// Sends a request on an existing connection, which may use TLS.
    pub async fn ask_on(&self, mut stream: Stream, method: &str, path: &str, headers: &[&str], body: &str) -> Response {
        let mut answer = vec![];
        stream.write_all(&self.request(method, path, headers, body.as_bytes())).await.unwrap();
        stream.read_to_end(&mut answer).await.unwrap();
        Response::parse(&answer)
    }

    fn request(&self, method: &str, path: &str, headers: &[&str], body: &[u8]) -> Vec<u8> {
        let mut request = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n", self.0);
        headers.iter().for_each(|header| request += &format!("{header}\r\n"));
        request += &format!("Content-Length: {}\r\n\r\n", body.len());
        [request.as_bytes(), body].concat()
    }

    pub async fn get(&self, path: &str) -> Response {
        self.ask("GET", path, &[], "").await
    }

    /// Waits until a `GET` returns `status` and a body that contains `text`.
    pub async fn until_answers(&self, path: &str, status: u16, text: &str) {
        until_ok(&format!("{path} of {} gives {status} with '{text}'", self.0), async || {
            let response = self.get(path).await;
            let is_expected = response.status == status && response.text().contains(text);
            if is_expected { Ok(()) } else { Err(format!("{}: {}", response.status, response.text())) }
        })
        .await;
    }

    /// Sends a `PUT` with `Content-Type: text/plain`.
    pub async fn put(&self, path: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Response {
        self.ask("PUT", path, &[&["Content-Type: text/plain"][..], headers].concat(), body).await
    }
}

impl Response {
    pub fn parse(answer: &[u8]) -> Response {
        let end = answer.windows(4).position(|window| window == b"\r\n\r\n").expect("headers have an end");
        let head = std::str::from_utf8(&answer[..end]).unwrap();
        let mut lines = head.split("\r\n");
        let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        let header = |line: &str| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.to_ascii_lowercase(), value.to_string())
        };
        let mut response = Response { status, headers: lines.map(header).collect(), body: answer[end + 4..].to_vec() };
        if response.header("transfer-encoding") == Some("chunked") {
            response.body = whole(&response.body);
        }
        response
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Decodes a chunked body.
fn whole(mut chunks: &[u8]) -> Vec<u8> {
    let mut whole = vec![];
    loop {
        let end = chunks.windows(2).position(|window| window == b"\r\n").expect("a length");
        let length = usize::from_str_radix(std::str::from_utf8(&chunks[..end]).unwrap(), 16).unwrap();
        if length == 0 {
            return whole;
        }
        whole.extend(&chunks[end + 2..end + 2 + length]);
        chunks = &chunks[end + 4 + length..];
    }
}
