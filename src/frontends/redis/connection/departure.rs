//! Decides when a client has gone, so that its reads need not run to their end.
//!
//! That is certain once the connection has failed or was killed. The end of the input is no proof: a client may close
//! only its sending side, and still read the replies. TCP shows the difference only after a write. Such a client
//! therefore counts as gone while its oldest command has taken longer than a request timeout. A read then gets an error
//! reply, which a client that has really gone answers with a reset.

use std::pin::Pin;
use std::task::Context;

use futures_util::FutureExt;
use tokio::time::{Sleep, sleep};

use crate::store::Channel;

#[derive(Default)]
pub struct Departure {
    /// Runs since the last progress after the end of the input.
    patience: Option<Pin<Box<Sleep>>>,
    /// The number of commands that had been answered then.
    answered: u64,
    is_certain: bool,
}

impl Departure {
    /// Call it once the connection has failed. Returns whether that is news.
    pub fn confirm(&mut self, channel: &Channel) -> bool {
        channel.abandon_reads();
        !std::mem::replace(&mut self.is_certain, true)
    }

    /// Call it when a command begins after the end of the input.
    pub fn on_progress(&mut self, channel: &Channel) {
        if !self.is_certain && self.patience.take().is_some() {
            channel.inbox.set_abandoned(false);
        }
    }

    /// Call it after the end of the input. Returns whether the client has just come to count as gone.
    pub fn poll(&mut self, cx: &mut Context, channel: &Channel, answered: u64) -> bool {
        if std::mem::replace(&mut self.answered, answered) != answered {
            self.on_progress(channel);
        }
        let start = || Box::pin(sleep(channel.node.config.node.timing.request_timeout()));
        if self.patience.get_or_insert_with(start).poll_unpin(cx).is_pending() || channel.inbox.is_abandoned() {
            return false;
        }
        channel.abandon_reads();
        true
    }
}
