//! Holds a connection's next command back during `CLIENT PAUSE`.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::Poll;

use bytes::Bytes;
use kv_core::collection::Kind;

use super::Connection;
use crate::execution::{Dispatcher, declares_no_writes, prefetch};
use crate::store::Client;
use crate::table::{Access, Call, Control, Flag, Handler};

impl Connection {
    /// This precedes the check for a pause, so that either the command sees a new pause or the pause waits for it.
    #[inline]
    pub(super) fn mark_as_busy(&mut self) {
        self.background.is_dispatching = true;
        // Only this connection changes the flag, and an earlier store orders the check just as well.
        let is_busy = &self.background.channel.inbox.is_busy;
        if !is_busy.load(Relaxed) {
            is_busy.store(true, SeqCst);
        }
    }

    /// Returns `false` if the connection ends first. The command is then dropped.
    pub(super) async fn await_end_of_pause(&mut self, words: &[Bytes]) -> bool {
        let channel = self.background.channel.clone();
        let pause = &channel.shared.pause;
        let is_write = self.background.alongside(is_paused_as_write(words, &self.dispatcher)).await;
        while self.dispatcher.session.is_trusted() && pause.delays(is_write).is_some() {
            self.background.is_dispatching = false;
            // This only counts the client as blocked.
            let mut waiter = channel.node.redis.waiters.register(std::iter::empty(), Kind::List, None);
            waiter.on_empty();
            let mut wait = pin!(pause.wait(is_write));
            let has_ended = poll_fn(|cx| {
                self.background.socket.watch_input(cx);
                self.background.poll(cx);
                match self.background.socket.is_input_closed {
                    true => Poll::Ready(false),
                    false => wait.as_mut().poll(cx).map(|()| true),
                }
            });
            if !has_ended.await {
                return false;
            }
            self.recorder().expire_clock();
            self.mark_as_busy();
        }
        true
    }
}

/// Whether `CLIENT PAUSE WRITE` delays the command.
async fn is_paused_as_write(words: &[Bytes], dispatcher: &Dispatcher) -> bool {
    let session = &dispatcher.session;
    let Ok(call) = session.renames().resolve(words.to_vec()) else { return false };
    let is_exec = matches!(call.command.handler, Handler::Control(Control::Exec));
    for call in if is_exec { dispatcher.queued_calls() } else { std::slice::from_ref(&call) } {
        // A script that cannot be fetched counts as a write.
        if session.is_trusted() && call.command.handler.runs_script() {
            _ = prefetch(call, &session.client).await;
        }
        if may_write(call, &session.client) {
            return true;
        }
    }
    false
}

fn may_write(call: &Call, client: &Client) -> bool {
    match call.command.access {
        Access::Write | Access::Update => !declares_no_writes(call, client),
        // Redis delays `PFCOUNT` because it stores the count.
        _ => {
            matches!(call.command.flags, [Flag::Publishes(_) | Flag::ChangesFunctions])
                || call.command.name == "pfcount"
        }
    }
}
