//! `kv-server health`: a readiness probe for container images that have no HTTP client.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::Duration;

pub const READY: &str = "/health/ready";
pub const CLUSTER: &str = "/health/cluster";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the answer of the node whose `http.listen` is given. Exits with 0 or 1, because Docker reserves 2.
pub fn run(listen: Result<String, String>, path: &str) -> ExitCode {
    let answer =
        listen.and_then(|listen| ask(&listen, path).map_err(|error| format!("no answer from {listen}: {error}")));
    let (is_ready, text) = answer.unwrap_or_else(|reason| (false, reason));
    // The reader may have closed the pipe.
    _ = writeln!(io::stdout(), "{text}");
    if is_ready { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Requests a probe's path. Returns whether the probe passed, and the body of the response.
pub fn ask(listen: &str, path: &str) -> io::Result<(bool, String)> {
    let mut stream = match listen.rsplit_once(':') {
        Some(("0.0.0.0", port)) => TcpStream::connect(format!("127.0.0.1:{port}")),
        Some(("[::]", port)) => TcpStream::connect(format!("[::1]:{port}")),
        _ => TcpStream::connect(listen),
    }?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").map_or(response.as_str(), |(_, body)| body);
    Ok((response.starts_with("HTTP/1.1 200"), body.into()))
}
