//! Passes a run of simple commands from the input buffer to the leader, and their replies back to the output.
//!
//! Planning and queueing a command costs several times as much as a `GET` itself. Most connections to a transactional
//! bucket need neither, because every command only joins the next request to the one leader. A run is that request.
//! Its commands stay in the input until they are answered, so that the driver can take over at any of them.

use std::future::poll_fn;
use std::pin::pin;

use bytes::{Buf, Bytes, BytesMut};
use kv_core::request::{Failure, Kind};
use kv_core::shard::Shard;
use kv_node::runtime::env::now;
use kv_resp::{Protocol, Reply, peek_command};
use kv_transactions::state::strings::{self, Strings};

use super::background::Background;
use super::recorder::{Trace, Words};
use crate::error::failure_reply;
use crate::execution::transactional::forward::{self, Forwarder};
use crate::store::group::{StepKind, parse_step, put_step};
use crate::store::{Client, unexpected_answer};
use crate::table::{Access, Call, Command};

/// Of the input. Parsing this much takes about as long as a connection's turn.
pub const BYTES_MAX: usize = 128 << 10;

pub struct Run {
    steps: Bytes,
    commands: Vec<RunCommand>,
    kind: Kind,
    protocol: Protocol,
}

struct RunCommand {
    command: &'static Command,
    /// Where it ends in the input.
    end: usize,
}

impl RunCommand {
    fn is_read(&self) -> bool {
        self.command.access == Access::Read
    }
}

impl Run {
    /// `None` if the input has a command that must be planned. The pipeline then sends it together with the others.
    pub fn parse<'a>(input: &'a [u8], mut forwarder: Forwarder<'a>, protocol: Protocol) -> Option<Run> {
        let limits = forwarder.client().limits();
        let input = &input[..input.len().min(BYTES_MAX).min(limits.message_bytes_max as usize / 8)];
        let mut steps = BytesMut::with_capacity(input.len());
        let mut commands = vec![];
        let mut end = 0;
        while end < input.len() && commands.len() < limits.connection_calls_max as usize {
            let earlier_steps = steps.len();
            let mut peeked = None;
            put_step(&mut steps, StepKind::Command, protocol, |out| {
                peeked = peek_command(&input[end..], |word| strings::put(out, word));
            });
            let Some(peeked) = peeked else {
                steps.truncate(earlier_steps);
                break;
            };
            let command = forwarder.accept(peeked, &input[end..])?;
            end += peeked.bytes;
            commands.push(RunCommand { command, end });
        }
        let kind = if commands.iter().all(RunCommand::is_read) { Kind::Read } else { Kind::Write };
        (!commands.is_empty()).then(|| Run { steps: steps.freeze(), commands, kind, protocol })
    }

    pub fn bytes(&self) -> usize {
        self.steps.len()
    }

    fn len(&self) -> usize {
        self.commands.len()
    }

    /// Answers the first commands, and removes them from the input. The pipeline must be idle.
    pub async fn forward(self, client: &Client, background: &mut Background) {
        let began = now();
        let last = self.commands[self.len() - 1].command;
        let started = background.pipeline.recorder.start_run(last, began);
        let reads = self.commands.iter().map(RunCommand::is_read);
        let mut submitted = pin!(client.submit_mixed(Shard::ONLY, self.steps.clone(), self.kind, reads, None));
        let result = poll_fn(|cx| {
            let result = submitted.as_mut().poll(cx);
            if result.is_pending() {
                // A long read must end once its client has gone.
                background.socket.watch_input(cx);
                background.poll(cx);
            }
            result
        });
        let result = result.await.map(|replies| replies.replies);
        background.pipeline.recorder.expire_clock();
        let answered = match result {
            // The commands stay in the input, and get plans for the new shards.
            Err(failure) if client.is_resharded(Shard::ONLY, &failure) => return,
            Ok(replies) if !replies.0.is_empty() => self.pass_replies(&replies.0, &started, client, background),
            result => {
                let failure = result.err().unwrap_or_else(unexpected_answer);
                let count = if forward::fails_whole_request(&failure, began, client) { self.len() } else { 1 };
                self.pass_failure(failure, count, &started, client, background);
                count
            }
        };
        // A connection that has failed has dropped its input.
        if !background.socket.has_failed() {
            background.socket.input.buffer.advance(self.commands[answered - 1].end);
        }
    }

    /// Returns the number of replies.
    fn pass_replies(&self, replies: &Bytes, started: &Trace, client: &Client, background: &mut Background) -> usize {
        let pipeline = &mut background.pipeline;
        let mut count = 0;
        for (reply, one) in strings::slices(replies).zip(&self.commands) {
            let error = reply.strip_prefix(b"-");
            pipeline.recorder.finish_in_run(started, one.command, error, || self.words(count, client));
            pipeline.replies.output.push_part_of(replies, reply);
            count += 1;
        }
        count
    }

    #[cold]
    fn pass_failure(
        &self,
        failure: Failure,
        count: usize,
        started: &Trace,
        client: &Client,
        background: &mut Background,
    ) {
        let pipeline = &mut background.pipeline;
        let mut reply = failure_reply(failure);
        if let Reply::Error(message) = &mut reply {
            pipeline.on_error(message, client.node());
        }
        for (index, one) in self.commands[..count].iter().enumerate() {
            let error = if let Reply::Error(message) = &reply { Some(message.as_bytes()) } else { None };
            pipeline.recorder.finish_in_run(started, one.command, error, || self.words(index, client));
            pipeline.replies.output.push(reply.clone(), self.protocol);
        }
    }

    #[cold]
    fn words(&self, index: usize, client: &Client) -> Option<Words> {
        let step = strings::slices(&self.steps).nth(index)?;
        let (_, _, Strings(words)) = parse_step(Bytes::copy_from_slice(step))?;
        let call = Call { command: self.commands[index].command, words: Strings(words).collect() };
        Some(Words::of(&call, &client.bucket))
    }
}
