//! Connects to whichever of a name's addresses answers first, as in RFC 8305.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// All attempts begin within this time, which is half of the default connect timeout.
const SPREAD: Duration = Duration::from_millis(500);

/// An attempt continues beside the later ones, and its failure starts the next one at once.
pub(crate) async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    if addresses.len() < 2 {
        return TcpStream::connect(addresses).await;
    }
    let delay = SPREAD / addresses.len() as u32;
    let mut untried = addresses.iter().copied();
    let mut attempts = JoinSet::new();
    let mut last_error = io::ErrorKind::AddrNotAvailable.into();
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        let Ok(finished) = timeout(delay, attempts.join_next()).await else { continue };
        match finished.transpose()? {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) => last_error = error,
            None => return Err(last_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn bound() -> TcpSocket {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    }

    #[tokio::test]
    async fn silent_and_refusing_addresses_are_passed_over() {
        // Linux drops the SYNs for a listener whose backlog is full.
        let full = bound().listen(0).unwrap();
        let silent = full.local_addr().unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();
        let closed = bound();
        let refusing = closed.local_addr().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();

        let stream = timeout(Duration::from_secs(30), connect(&[silent, refusing, open])).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), open);
        assert_eq!(connect(&[refusing; 2]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
