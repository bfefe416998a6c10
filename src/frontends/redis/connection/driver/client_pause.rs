//! Holds a connection's next command back during `CLIENT PAUSE`.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::Poll;

use bytes::Bytes;

use super::Connection;
use crate::store::acl::Renames;
use crate::table::Access;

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
        let is_write = is_paused_as_write(words, self.dispatcher.session.renames());
        while self.dispatcher.session.is_trusted() && pause.delays(is_write).is_some() {
            self.background.is_dispatching = false;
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
fn is_paused_as_write(words: &[Bytes], renames: &Renames) -> bool {
    const OTHERS: [&str; 6] =
        ["publish", "spublish", "function|load", "function|delete", "function|flush", "function|restore"];
    let Ok(call) = renames.resolve(words.to_vec()) else { return false };
    matches!(call.command.access, Access::Write | Access::Update) || OTHERS.contains(&call.command.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::split;

    #[test]
    fn a_renamed_write_is_paused() {
        let mut renames = Renames::default();
        renames.add("incr", "bump").unwrap();
        renames.add("get", "incr").unwrap();
        assert!(is_paused_as_write(&split("bump n"), &renames));
        assert!(!is_paused_as_write(&split("incr n"), &renames));
    }
}
