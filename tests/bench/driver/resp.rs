//! A RESP connection that sends arbitrary commands.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::RESPONSE_TIMEOUT;
use super::text::put_command;
use crate::BenchError;
use crate::load::closed::{self, Caller};
use crate::load::{PendingReply, Reply};
use crate::measure::Load;

/// The words of a command.
pub type Command = Vec<Vec<u8>>;
/// The pipelines of one connection.
type Script<'a> = Box<dyn Iterator<Item = Vec<Command>> + 'a>;

pub fn words(command: &str) -> Command {
    command.split(' ').map(Vec::from).collect()
}

pub struct RespConnection(BufReader<TcpStream>);

impl RespConnection {
    pub async fn open(address: &str) -> Result<RespConnection, BenchError> {
        let stream = TcpStream::connect(address).await.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        Ok(RespConnection(BufReader::new(stream.map_err(BenchError::io(format!("connect to {address}")))?)))
    }

    /// Sends a command of words, and returns the strings and numbers of the reply.
    pub async fn query(&mut self, command: &str) -> Result<Vec<String>, BenchError> {
        let mut reply = vec![];
        self.pipeline(&[words(command)], &mut |part| reply.push(String::from_utf8_lossy(part).into())).await?;
        Ok(reply)
    }

    /// Sends commands together, and calls `visit` with the strings and numbers of their replies. Fails if a reply is an
    /// error, null or empty.
    pub async fn pipeline(&mut self, commands: &[Command], visit: &mut dyn FnMut(&[u8])) -> Result<(), BenchError> {
        let mut request = BytesMut::new();
        commands.iter().for_each(|command| put_command(&mut request, command));
        let result = timeout(RESPONSE_TIMEOUT, self.exchange(&request, commands.len(), visit)).await;
        let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        result.map_err(|source| BenchError::Io { what: commands[0][0].escape_ascii().to_string(), source })
    }

    async fn exchange(&mut self, request: &[u8], mut unread: usize, visit: &mut dyn FnMut(&[u8])) -> io::Result<()> {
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

/// Spreads `clients` connections over `addresses`, each with one pipeline in flight. Returns the number of pipelines.
pub async fn run_scripts<'a>(
    addresses: &[String],
    clients: usize,
    script: &dyn Fn(usize) -> Script<'a>,
) -> Result<u64, BenchError> {
    let mut callers = vec![];
    for client in 0..clients {
        let connection = RespConnection::open(&addresses[client % addresses.len()]).await?;
        callers.push(ScriptCaller { connection, script: script(client), queued: vec![] });
    }
    Ok(closed::run(&mut callers, &Load::untimed(clients, 1)).await.require_success("commands")?.ops)
}

struct ScriptCaller<'a> {
    connection: RespConnection,
    script: Script<'a>,
    queued: Vec<Command>,
}

impl Caller for ScriptCaller<'_> {
    fn queue(&mut self, _: u64) -> bool {
        self.queued = self.script.next().unwrap_or_default();
        !self.queued.is_empty()
    }

    fn exchange<'a>(&'a mut self, replies: &'a mut Vec<(u64, Reply)>) -> PendingReply<'a> {
        Box::pin(async move {
            self.connection.pipeline(&self.queued, &mut |_| {}).await.map_err(|error| error.to_string())?;
            replies.push((0, Ok(())));
            Ok(())
        })
    }
}
