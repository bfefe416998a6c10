//! A RESP connection that sends arbitrary commands.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::RESPONSE_TIMEOUT;
use super::text::put_command;
use crate::BenchError;

pub struct RespConnection(BufReader<TcpStream>);

impl RespConnection {
    pub async fn open(address: &str) -> Result<RespConnection, BenchError> {
        let stream = TcpStream::connect(address).await.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        Ok(RespConnection(BufReader::new(stream.map_err(BenchError::io(format!("connect to {address}")))?)))
    }

    /// Sends a command and discards its reply. Fails if the reply is an error, null or empty.
    pub async fn execute(&mut self, command: &[Vec<u8>]) -> Result<(), BenchError> {
        self.pipeline(&[command], |_| {}).await
    }

    /// Likewise for a command of words, but returns the strings and numbers of the reply.
    pub async fn query(&mut self, command: &str) -> Result<Vec<String>, BenchError> {
        let (words, mut reply) = (Vec::from_iter(command.split(' ').map(Vec::from)), vec![]);
        self.pipeline(&[words], |part| reply.push(String::from_utf8_lossy(part).into())).await.map(|()| reply)
    }

    /// Sends commands together, and calls `visit` with the strings and numbers of their replies.
    pub async fn pipeline(
        &mut self,
        commands: &[impl AsRef<[Vec<u8>]>],
        visit: impl FnMut(&[u8]),
    ) -> Result<(), BenchError> {
        let mut request = BytesMut::new();
        commands.iter().for_each(|command| put_command(&mut request, command.as_ref()));
        let result = timeout(RESPONSE_TIMEOUT, self.exchange(&request, commands.len(), visit)).await;
        let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        result.map_err(|source| BenchError::Io { what: commands[0].as_ref()[0].escape_ascii().to_string(), source })
    }

    async fn exchange(&mut self, request: &[u8], mut unread: usize, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        self.0.get_mut().write_all(request).await?;
        let (mut line, mut bulk) = (String::new(), vec![]);
        while unread > 0 {
            line.clear();
            self.0.read_line(&mut line).await?;
            let (marker, text) = line.trim_end().split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)?;
            match (marker, text.parse::<usize>()) {
                ("+" | ":", _) => visit(text.as_bytes()),
                ("*", Ok(length @ 1..)) => unread += length,
                ("$", Ok(length)) => {
                    bulk.resize(length + 2, 0);
                    self.0.read_exact(&mut bulk).await?;
                    visit(&bulk[..length]);
                }
                _ => return Err(io::Error::other(format!("the reply is {marker}{text}"))),
            }
            unread -= 1;
        }
        Ok(())
    }
}
