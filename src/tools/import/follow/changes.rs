//! Collects the names of the keys that change on one server.
//!
//! A thread reads them as they arrive, however slow the copy is. Its connection is a subscriber, so the server limits
//! its output buffer even if this process stops. Any gap in the names is an error.

use std::collections::HashSet;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use redis::{Value, cmd};

use crate::redis::error::{Error, reply};
use crate::redis::server::Server;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const BYTES_MAX: usize = 128 << 20;
/// The memory of a name, besides its bytes.
const NAME_BYTES: usize = 64;

/// Tracking does not say in which database a key has changed.
type Names = HashSet<Vec<u8>>;

pub struct Changes {
    requests: Sender<()>,
    replies: Receiver<Result<Names, Error>>,
    uses_notifications: bool,
}

impl Changes {
    pub fn listen(mut server: Server) -> Result<Changes, Error> {
        let refusal = reply(track(&mut server))?.err();
        if let Some(refusal) = &refusal {
            check_notifications(&mut server, &format!("it refuses CLIENT TRACKING ({refusal})"))?;
            server.query::<Value>(cmd("PSUBSCRIBE").arg("__keyevent@*").take())?;
        }
        let (requests, requested) = mpsc::channel();
        let (replier, replies) = mpsc::channel();
        thread::spawn(move || {
            if let Err(error) = collect(server, &requested, &replier) {
                _ = replier.send(Err(error));
            }
        });
        Ok(Changes { requests, replies, uses_notifications: refusal.is_some() })
    }

    /// Includes every change that the server made before this call and that no earlier call has returned.
    pub fn take(&self, server: &mut Server) -> Result<Names, Error> {
        if self.uses_notifications {
            check_notifications(server, "its configuration has changed")?;
        }
        _ = self.requests.send(());
        self.replies.recv().unwrap_or_else(|_| Err(gap("the subscription has ended")))
    }
}

fn track(server: &mut Server) -> Result<Value, Error> {
    let id: u64 = server.query(cmd("CLIENT").arg("ID").take())?;
    server.query::<()>(cmd("CLIENT").arg(&["TRACKING", "ON", "BCAST", "REDIRECT"]).arg(id).take())?;
    server.query(cmd("SUBSCRIBE").arg("__redis__:invalidate").take())
}

fn check_notifications(server: &mut Server, context: &str) -> Result<(), Error> {
    match reply(server.query::<(String, String)>(cmd("CONFIG").arg(&["GET", "notify-keyspace-events"]).take()))? {
        Ok((_, flags)) if flags.contains('A') && flags.contains('E') => Ok(()),
        _ => Err(Error::unusable(
            format!("{context}, and CONFIG GET does not show that it publishes all key events"),
            "Allow +client|id +client|tracking +subscribe +ping &__redis__:*, or set notify-keyspace-events to AE.",
        )),
    }
}

fn collect(mut server: Server, requests: &Receiver<()>, replies: &Sender<Result<Names, Error>>) -> Result<(), Error> {
    let mut names = Names::new();
    let mut bytes = 0;
    loop {
        let is_requested = match requests.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            request => request.is_ok(),
        };
        // The reply follows the messages about all earlier changes.
        server.send([cmd("PING")])?;
        while let Some(changed) = parse(server.receive()?)? {
            for name in changed {
                let Value::BulkString(name) = name else { return Err(gap("a database was flushed")) };
                let size = NAME_BYTES + name.len();
                bytes += if names.insert(name) { size } else { 0 };
            }
            if bytes > BYTES_MAX {
                return Err(gap("its keys change faster than the cluster stores them"));
            }
        }
        if is_requested {
            _ = replies.send(Ok(std::mem::take(&mut names)));
            bytes = 0;
        }
    }
}

/// `None` for the reply to `PING`.
fn parse(mut message: Vec<Value>) -> Result<Option<Vec<Value>>, Error> {
    let payload = message.pop();
    let Some(Value::BulkString(kind)) = message.first() else { return Err(gap("it sent an unexpected message")) };
    Ok(match payload {
        _ if kind == b"pong" => None,
        Some(Value::Array(names)) => Some(names),
        name => Some(Vec::from_iter(name)),
    })
}

fn gap(reason: &str) -> Error {
    Error::unusable(reason, "Run the same command again.")
}
