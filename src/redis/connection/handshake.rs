//! A connection before it is served: while the node is starting, and until the client of a locked node authenticates.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_config::NodeLimits;
use kv_frontend::{Frontend, SEE_LOG, wrong_port};
use kv_node::NodeHandle;
use kv_node::runtime::env::now;
use kv_resp::{self as protocol, Reply};
use kv_wire::net::{self, Stream};
use kv_wire::stranger::Protocol;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::{timeout, timeout_at};

use super::socket::Input;
use crate::execution::{Dispatch, Dispatcher, Plan, is_http};

/// A client that has sent a command gets this long to authenticate, because a person may be typing.
const INTERACTIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Replies `LOADING` until the node is ready, as Redis does while it loads its data. Returns `None` if the connection
/// ends first. A node that requires authentication does not reveal what it is waiting for.
///
/// # Errors
/// If the connection breaks or is idle for too long.
pub async fn until_served(frontend: &Frontend, stream: &mut Stream) -> io::Result<Option<(NodeHandle, Input)>> {
    let (mut node, mut input, limits) = (frontend.node.clone(), Input::default(), &frontend.config.limits);
    let is_trusted = frontend.config.resp.password.is_none() && !frontend.config.is_locked();
    let idle = Duration::from_millis(limits.idle_timeout_ms);
    let mut is_new = true;
    loop {
        if let Some(node) = &*node.borrow_and_update() {
            return Ok(Some((node.clone(), input)));
        }
        if is_new && let Some(other) = Protocol::of(&input.buffer).filter(|other| *other != Protocol::Redis) {
            stream.write_all(&wrong_port::answer(&frontend.config, Protocol::Redis, other)).await?;
            return Ok(None);
        }
        is_new &= input.buffer.is_empty();
        let reason = is_trusted.then(|| frontend.reception.waits_for());
        let (replies, is_last) = reply_loading(&mut input, is_trusted, limits, reason.as_deref().unwrap_or(SEE_LOG));
        stream.write_all(&replies).await?;
        stream.flush().await?;
        if is_last {
            return Ok(None);
        }
        tokio::select! {
            biased;
            changed = node.changed() => if changed.is_err() { return Ok(None) },
            read = timeout(idle, stream.read_buf(&mut input.buffer)) => match read {
                Ok(read) => if read? == 0 { return Ok(None) },
                Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "idle (limits.idle_timeout_ms)")),
            },
        }
    }
}

/// Answers commands until the client has authenticated. Returns `false` if the connection ends first.
///
/// # Errors
/// If the connection breaks or authentication takes too long.
pub async fn until_logged_in(
    frontend: &Frontend,
    stream: &mut Stream,
    dispatcher: &mut Dispatcher,
    input: &mut Input,
) -> io::Result<bool> {
    let (started, mut allowed, mut replies) = (now(), frontend.patience(), BytesMut::new());
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "it has not logged in in time");
    loop {
        while !dispatcher.session.is_trusted() && !dispatcher.is_closing {
            let reply = match input.next(false, &frontend.config.limits) {
                Ok(None) => break,
                Ok(Some(words)) => {
                    allowed = allowed.max(INTERACTIVE_TIMEOUT);
                    timeout_at(started + allowed, run_unauthenticated(dispatcher, words)).await.map_err(late)??
                }
                Err(error) => {
                    dispatcher.is_closing = true;
                    Reply::Error(format!("NOAUTH Authentication required; before it: Protocol error: {error}").into())
                }
            };
            if let Reply::Error(message) = &reply {
                dispatcher.session.client.channel.shared.statistics.count_error(message.as_bytes());
            }
            reply.encode(dispatcher.session.protocol, &mut replies);
        }
        let written = async {
            stream.write_all_buf(&mut replies).await?;
            stream.flush().await
        };
        timeout_at(started + allowed, written).await.map_err(late)??;
        if dispatcher.is_closing {
            net::hang_up(stream).await;
            return Ok(false);
        }
        if dispatcher.session.is_trusted() {
            return Ok(true);
        }
        // A client that guesses passwords nonstop must not delay other handshakes.
        yield_now().await;
        if timeout_at(started + allowed, stream.read_buf(&mut input.buffer)).await.map_err(late)?? == 0 {
            return Ok(false);
        }
    }
}

async fn run_unauthenticated(dispatcher: &mut Dispatcher, words: Vec<Bytes>) -> io::Result<Reply> {
    let plan = match dispatcher.dispatch(words, |_, _| ()) {
        Ok(Dispatch::Planned(plan)) => Some(plan),
        // A password has to be verified.
        Ok(Dispatch::Exclusive(call)) => Some(Box::pin(dispatcher.run_exclusive(call)).await),
        Ok(Dispatch::Blocking(_) | Dispatch::Subscription(_)) => None,
        Err(error) => return Ok(error.into()),
    };
    match plan {
        Some(Plan::Reply(reply)) => Ok(reply),
        _ => Err(io::Error::other("an unauthenticated command needs the store")),
    }
}

/// Returns the replies to all complete commands, and whether the connection ends after them.
fn reply_loading(input: &mut Input, is_trusted: bool, limits: &NodeLimits, reason: &str) -> (BytesMut, bool) {
    let mut replies = BytesMut::new();
    loop {
        let (message, is_last) = match input.next(is_trusted, limits) {
            Ok(None) => return (replies, false),
            Ok(Some(words)) => (
                format!("LOADING the node does not serve yet: {reason}. Try another one, or again in a moment"),
                words[0].eq_ignore_ascii_case(b"quit") || is_http(&words[0]),
            ),
            Err(error) => (format!("ERR Protocol error: {error}"), true),
        };
        Reply::Error(message.into()).encode(protocol::Protocol::Resp2, &mut replies);
        if is_last {
            return (replies, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error codes, whether the connection ends, and the bytes that remain.
    fn refused(sent: &str) -> (Vec<String>, bool, usize) {
        let mut input = Input::default();
        input.buffer.extend_from_slice(sent.as_bytes());
        let (replies, is_last) = reply_loading(&mut input, false, &NodeLimits::default(), "starting");
        let codes = str::from_utf8(&replies).unwrap().lines().map(|line| line.split(' ').next().unwrap().to_string());
        (codes.collect(), is_last, input.buffer.len())
    }

    #[test]
    fn complete_commands_are_answered_and_the_rest_is_kept() {
        let loading = || "-LOADING".to_string();
        assert_eq!(refused("PING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\nSET a"), (vec![loading(), loading()], false, 5));
        assert_eq!(refused("POST / HTTP/1.1\r\nSET a b\r\n"), (vec![loading()], true, 9));
        assert_eq!(refused("*1\r\nPING\r\n"), (vec!["-ERR".into()], true, 6));
    }
}
