//! A Redis client's connection.
//!
//! One task does it all, in turns: it takes in what was answered, begins the commands that one read brought, hands all that they
//! ask of the store to its arbiter's Coordinator in one batch, and writes whatever answers are complete at once. The
//! connection is not read while it has as many calls in flight as it may, or while its answers pile up unread.
//!
//! When the node stops, what was read is answered, and then the connection is closed. Redis's protocol has no goodbye: a client whose
//! command was on its way finds the connection closed, and the command was not done.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::{Notify, watch};
use tokio::time::sleep_until;

use super::commands;
use super::lobby::Unread;
use super::pipeline::{Outcome, Pipeline, Work};
use super::protocol::Reply;
use super::protocol::{Parser, ParserLimits};
use super::session::Session;
use super::step::Step;
use crate::api::stranger;
use crate::config::NodeLimits;
use crate::core::id::Epoch;
use crate::core::request::{Answer, Failure};
use crate::node::coordinator::messages::Answers;
use crate::node::env::now;
use crate::node::stats::Counter;
use crate::wire::net::{self, Stream};
use crate::wire::stranger::Protocol;

/// How much is read at once, at most; a quiet connection holds a sixteenth of it.
const READ_CHUNK: usize = 64 << 10;
/// Arguments of a command.
const ARGUMENTS_MAX: usize = 1 << 20;
/// What a stranger may send before it has logged in.
const STRANGER: ParserLimits = ParserLimits { arguments_max: 10, bytes_max: 16 << 10 };

/// Brings results back, from whatever thread.
#[derive(Default)]
struct Inbox {
    outcomes: Mutex<Vec<(u64, Outcome)>>,
    arrived: Notify,
}

impl Inbox {
    fn push(&self, number: u64, outcome: Outcome) {
        self.lock().push((number, outcome));
        self.arrived.notify_one();
    }

    fn take(&self) -> Vec<(u64, Outcome)> {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<(u64, Outcome)>> {
        self.outcomes.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl Answers for Inbox {
    fn answer(&self, id: u64, _: Epoch, result: Result<Answer, Failure>) {
        self.push(id, Outcome::Came(result));
    }
}

/// One connection.
pub struct Connection {
    session: Session,
    arbiter: usize,
    parser: Parser,
    input: BytesMut,
    /// A command that waits for earlier ones.
    waiting: Option<Step>,
    pipeline: Pipeline,
    inbox: Arc<Inbox>,
    output: BytesMut,
    /// What was written may not have left yet.
    is_unflushed: bool,
    /// Nothing has come yet.
    is_new: bool,
    /// Nothing more is read: the client has gone, said goodbye or broken the protocol, or the node stops.
    has_ended: bool,
}

/// How large the commands of a client may be, before and after it has logged in.
pub fn parser_limits(is_authenticated: bool, limits: &NodeLimits) -> ParserLimits {
    match is_authenticated {
        true => ParserLimits { arguments_max: ARGUMENTS_MAX, bytes_max: limits.message_bytes_max as usize },
        false => STRANGER,
    }
}

impl Connection {
    /// A connection on this arbiter, with what it has sent already.
    pub fn new(session: Session, arbiter: usize, unread: Unread) -> Connection {
        Connection {
            session,
            arbiter,
            parser: unread.parser,
            input: unread.input,
            waiting: None,
            pipeline: Pipeline::default(),
            inbox: Arc::default(),
            output: BytesMut::new(),
            is_unflushed: false,
            is_new: true,
            has_ended: false,
        }
    }

    /// Serves it until it ends or the node stops. Holds on to `stop` until the last answer is written. As long as a client wants, it may be
    /// silent, as pools of connections are; only who has yet to log in may not.
    ///
    /// # Errors
    /// If it breaks, or a stranger is silent for too long.
    pub async fn serve(mut self, stream: Stream, mut stop: watch::Receiver<bool>) -> io::Result<()> {
        let (mut read, mut write) = split(stream);
        let inbox = self.inbox.clone();
        let idle = Duration::from_millis(self.session.node.config.node.limits.idle_timeout_ms);
        let mut last = now();
        let mut silence = pin!(sleep_until(last + idle));
        loop {
            self.turn();
            if self.has_ended && self.pipeline.is_empty() && self.waiting.is_none() && self.output.is_empty() {
                net::hang_up(&mut read.unsplit(write)).await;
                return Ok(());
            }
            let (listens, has_output) = (self.listens(), !self.output.is_empty() || self.is_unflushed);
            tokio::select! {
                biased;
                _ = stop.changed(), if !self.has_ended => self.has_ended = true,
                () = inbox.arrived.notified() => {}
                written = send(&mut write, &mut self.output, &mut self.is_unflushed), if has_output => written?,
                read = read.read_buf(&mut self.input), if listens => self.has_ended |= read? == 0,
                () = &mut silence, if !self.session.is_trusted() => {
                    if last.elapsed() >= idle {
                        return Err(io::Error::new(io::ErrorKind::TimedOut, "idle (limits.idle_timeout_ms)"));
                    }
                    silence.as_mut().reset(last + idle);
                    continue;
                }
            }
            last = now();
        }
    }

    /// Takes in what was answered, begins what was asked, and hands on what follows.
    fn turn(&mut self) {
        for (number, outcome) in self.inbox.take() {
            self.pipeline.settle(number, outcome, &mut self.session);
        }
        loop {
            let has_more = self.begin();
            self.hand_over();
            self.pipeline.answer(&mut self.output);
            // Commands that were answered at once have made room for others that are here already: nobody else would say so.
            if !has_more || !self.has_room() {
                break;
            }
        }
        if self.input.capacity() - self.input.len() < READ_CHUNK / 16 {
            let is_busy = !self.input.is_empty();
            self.input.reserve(if is_busy { READ_CHUNK } else { READ_CHUNK / 16 });
        }
        if self.output.is_empty() && self.output.capacity() > 4 * READ_CHUNK {
            self.output = BytesMut::new();
        }
    }

    fn listens(&self) -> bool {
        !self.has_ended && self.waiting.is_none() && self.has_room()
    }

    /// Whether another command may begin: not too many are in flight, and the client reads its answers.
    fn has_room(&self) -> bool {
        let limits = &self.session.node.config.node.limits;
        let reads = self.output.len() < limits.link_queue_bytes_max as usize;
        reads && self.pipeline.has_room(limits.connection_calls_max as usize)
    }

    /// Begins the commands that have come, in their order, until one must wait for earlier ones. Answers whether there may be more that
    /// only lack room.
    fn begin(&mut self) -> bool {
        while self.has_room() {
            let Some(step) = self.waiting.take().or_else(|| self.next()) else { return false };
            if let Err(step) = self.pipeline.begin(step, &mut self.session) {
                self.waiting = Some(step);
                return false;
            }
        }
        true
    }

    /// The next command, parsed, if it is there and wanted.
    fn next(&mut self) -> Option<Step> {
        if self.session.is_leaving || self.is_new && self.is_stranger() {
            return None;
        }
        let limits = parser_limits(self.session.is_trusted(), &self.session.node.config.node.limits);
        match self.parser.next(&mut self.input, limits) {
            Ok(Some(command)) => {
                let step = commands::begin(command, &mut self.session);
                self.has_ended |= self.session.is_leaving;
                Some(step)
            }
            Ok(None) => None,
            Err(error) => {
                self.session.node.stats.count(Counter::ConnectionErrors);
                log::info!("Redis client {} closed: {error}", self.session.caller.from());
                (self.session.is_leaving, self.has_ended) = (true, true);
                Some(Reply::Error(format!("ERR Protocol error: {error}").into()).into())
            }
        }
    }

    /// Whether the first bytes are of another protocol. If so, its speaker is told where that is spoken, and nothing else is read.
    fn is_stranger(&mut self) -> bool {
        self.is_new = self.input.is_empty();
        let Some(other) = Protocol::of(&self.input).filter(|protocol| *protocol != Protocol::Redis) else {
            return false;
        };
        log::info!("Redis client {} closed: it speaks {other}", self.session.caller.from());
        self.session.node.stats.count(Counter::ConnectionErrors);
        self.output.extend_from_slice(&stranger::answer(&self.session.node.config.node, Protocol::Redis, other));
        (self.session.is_leaving, self.has_ended) = (true, true);
        true
    }

    fn hand_over(&mut self) {
        let node = &self.session.node;
        let (limit, mut calls) = (node.config.node.limits.connection_calls_max as usize, vec![]);
        while let Some((id, work)) = self.pipeline.work(limit) {
            match work {
                Work::Request(caller, request) => match node.admit(&caller, id, request, self.inbox.clone()) {
                    Ok(call) => calls.push(call),
                    Err(failure) => self.inbox.push(id, Outcome::Came(Err(failure))),
                },
                Work::Run(task) => {
                    let inbox = self.inbox.clone();
                    actix_rt::spawn(async move { inbox.push(id, Outcome::Reply(task.await)) });
                }
            }
        }
        if !calls.is_empty() {
            node.hand_over(self.arbiter, calls);
        }
    }
}

/// Writes some of `output`. Whoever gives up in between calls it again while `is_unflushed`.
async fn send(write: &mut (impl AsyncWrite + Unpin), output: &mut BytesMut, is_unflushed: &mut bool) -> io::Result<()> {
    if !output.is_empty() {
        *is_unflushed = true;
        if write.write_buf(output).await? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    if output.is_empty() {
        write.flush().await?;
        *is_unflushed = false;
    }
    Ok(())
}
