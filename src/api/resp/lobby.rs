//! Who is not served yet: because the node does not serve, or because a locked one does not know who is there.
//!
//! A Redis that still reads its data answers `LOADING`, and clients know what to do: try again, or another one. So does a node that is no member
//! of its cluster yet, on the same connection that it serves afterwards.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::{timeout, timeout_at};

use super::commands;
use super::connection::parser_limits;
use super::protocol::{self, Reply};
use super::protocol::{Parser, ParserLimits};
use super::session::Session;
use super::step::Step;
use crate::api::door::{Door, SEE_LOG};
use crate::api::stranger;
use crate::node::NodeHandle;
use crate::node::env::now;
use crate::wire::net::{self, Stream};
use crate::wire::stranger::Protocol;

/// Words that end a connection: a goodbye, and what begins a browser's request, whose body must not be taken for commands later.
const LAST: [&[u8]; 3] = [b"quit", b"post", b"host:"];
/// How long somebody has to log in who has sent a command: he may be typing.
const TYPING: Duration = Duration::from_secs(60);

/// What a connection has sent and nobody has answered yet.
#[derive(Default)]
pub struct Unread {
    /// Knows the command that has begun.
    pub parser: Parser,
    /// What follows.
    pub input: BytesMut,
}

/// Answers each command with `LOADING` until the node serves; `None` if the connection ends before. Strangers to a node with a lock or a password are not
/// told what it waits for.
///
/// # Errors
/// If the connection breaks, or is silent for too long.
pub async fn until_served(door: &Door, stream: &mut Stream) -> io::Result<Option<(NodeHandle, Unread)>> {
    let (mut node, mut unread) = (door.node.clone(), Unread::default());
    let (node_limits, is_guarded) =
        (&door.config.limits, door.config.resp.password.is_some() || door.config.is_locked());
    let (limits, idle) = (parser_limits(!is_guarded, node_limits), Duration::from_millis(node_limits.idle_timeout_ms));
    let mut is_new = true;
    loop {
        if let Some(node) = &*node.borrow_and_update() {
            return Ok(Some((node.clone(), unread)));
        }
        if is_new && let Some(other) = Protocol::of(&unread.input).filter(|other| *other != Protocol::Redis) {
            stream.write_all(&stranger::answer(&door.config, Protocol::Redis, other)).await?;
            return Ok(None);
        }
        is_new &= unread.input.is_empty();
        let reason = (!is_guarded).then(|| door.reception.waits_for());
        let (answers, is_last) = unread.refuse(limits, reason.as_deref().unwrap_or(SEE_LOG));
        stream.write_all(&answers).await?;
        stream.flush().await?;
        if is_last {
            return Ok(None);
        }
        tokio::select! {
            biased;
            changed = node.changed() => if changed.is_err() { return Ok(None) },
            read = timeout(idle, stream.read_buf(&mut unread.input)) => match read {
                Ok(read) => if read? == 0 { return Ok(None) },
                Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "idle (limits.idle_timeout_ms)")),
            },
        }
    }
}

/// Answers a stranger's commands until he is none any more; `false` if the connection ends before.
///
/// # Errors
/// If it breaks, or that takes too long.
pub async fn until_logged_in(
    door: &Door,
    stream: &mut Stream,
    session: &mut Session,
    unread: &mut Unread,
) -> io::Result<bool> {
    let (began, mut patience) = (now(), door.patience());
    let (limits, mut answers) = (parser_limits(false, &door.config.limits), BytesMut::new());
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "it has not logged in in time");
    loop {
        while !session.is_trusted() && !session.is_leaving {
            let reply = match unread.parser.next(&mut unread.input, limits) {
                Ok(None) => break,
                Ok(Some(command)) => match commands::begin(command, session) {
                    Step::Reply(reply) => reply,
                    _ => return Err(io::Error::other("a stranger's command has asked the store")),
                },
                Err(error) => {
                    session.is_leaving = true;
                    Reply::Error(format!("NOAUTH Authentication required; before it: Protocol error: {error}").into())
                }
            };
            reply.encode(session.protocol, &mut answers);
            patience = patience.max(TYPING);
        }
        let written = async {
            stream.write_all_buf(&mut answers).await?;
            stream.flush().await
        };
        timeout_at(began + patience, written).await.map_err(late)??;
        if session.is_leaving {
            net::hang_up(stream).await;
            return Ok(false);
        }
        if session.is_trusted() {
            return Ok(true);
        }
        // One who guesses without a pause must not keep others from their handshakes.
        yield_now().await;
        if timeout_at(began + patience, stream.read_buf(&mut unread.input)).await.map_err(late)?? == 0 {
            return Ok(false);
        }
    }
}

impl Unread {
    /// Answers the commands that are whole; whether the connection ends with that.
    fn refuse(&mut self, limits: ParserLimits, reason: &str) -> (BytesMut, bool) {
        let mut answers = BytesMut::new();
        loop {
            let (reply, is_last) = match self.parser.next(&mut self.input, limits) {
                Ok(None) => return (answers, false),
                Ok(Some(command)) => {
                    let is_last = LAST.iter().any(|last| command[0].eq_ignore_ascii_case(last));
                    (
                        format!("LOADING the node does not serve yet: {reason}. Try another one, or again in a moment"),
                        is_last,
                    )
                }
                Err(error) => (format!("ERR Protocol error: {error}"), true),
            };
            Reply::Error(reply.into()).encode(protocol::Protocol::Resp2, &mut answers);
            if is_last {
                return (answers, true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ParserLimits = ParserLimits { arguments_max: 10, bytes_max: 1000 };

    fn refused(sent: &str) -> (Vec<String>, bool, usize) {
        let mut unread = Unread { input: sent.into(), ..Unread::default() };
        let (answers, is_last) = unread.refuse(LIMITS, "it starts");
        let answers = String::from_utf8(answers.into()).unwrap();
        let words = answers.lines().map(|line| line.split(' ').next().unwrap().to_string());
        (words.collect(), is_last, unread.input.len())
    }

    #[test]
    fn each_command_is_answered_and_what_is_not_whole_is_kept() {
        let loading = || "-LOADING".to_string();
        assert_eq!(refused("PING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\nSET a"), (vec![loading(), loading()], false, 5));
        assert_eq!(refused("POST / HTTP/1.1\r\nSET a b\r\n"), (vec![loading()], true, 9));
        assert_eq!(refused("*1\r\nPING\r\n"), (vec!["-ERR".into()], true, 6));
    }
}
