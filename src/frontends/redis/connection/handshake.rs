//! A connection before it is served: while the node is starting, and until the client of a locked node authenticates.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_listener::{Frontend, wrong_port};
use kv_node::NodeHandle;
use kv_node::runtime::env::now;
use kv_resp::Reply;
use kv_wire::net::{self, Stream};
use kv_wire::stranger::Protocol;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::{timeout, timeout_at};

use super::loading::{LoadingSession, Next};
use super::socket::Input;
use crate::execution::{Dispatch, Dispatcher, Plan};

/// A client that has sent a command gets this long to authenticate, because a person may be typing.
const INTERACTIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Lets `session` answer commands until the node is ready. Returns `None` if the connection ends first.
///
/// # Errors
/// If the connection breaks, is idle for too long, or has a command that waits for the node in vain.
pub async fn until_served(
    frontend: &Frontend,
    stream: &mut Stream,
    session: &mut LoadingSession<'_>,
) -> io::Result<Option<(NodeHandle, Input)>> {
    let (mut node, mut input, limits) = (frontend.node.clone(), Input::default(), &frontend.config.limits);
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
        let (replies, next) = session.answer(&mut input);
        stream.write_all(&replies).await?;
        stream.flush().await?;
        match next {
            Next::Read => {}
            Next::Close => return Ok(None),
            Next::AwaitNode(command) => {
                if let Ok(Ok(())) = timeout(frontend.patience(), node.changed()).await {
                    continue;
                }
                let mut error = BytesMut::new();
                Reply::from(session.loading_error()).encode(kv_resp::Protocol::Resp2, &mut error);
                stream.write_all(&error).await?;
                net::hang_up(stream).await;
                return Err(io::Error::other(format!("its command '{command}' needs a node that is ready")));
            }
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
