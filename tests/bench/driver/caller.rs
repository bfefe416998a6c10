//! The requests of one of the driver's connections.

use std::cell::Cell;
use std::io;

use bytes::Bytes;
use indicatif::ProgressBar;
use kv_core::key::Key;
use rand::rngs::SmallRng;

use super::line::Line;
use super::mix::Mix;
use crate::load::closed::Caller;
use crate::load::{PendingReply, Reply};

pub enum Source<'a> {
    /// Writes each key once. The connections to one node share the cursor.
    Each(&'a Cell<usize>, &'a ProgressBar),
    Random(Mix, SmallRng),
}

pub struct KeyCaller<'a> {
    pub line: Line,
    pub source: Source<'a>,
    /// The keys routed to this node; never empty.
    pub keys: &'a [Key],
    pub value: &'a Bytes,
}

impl Caller for KeyCaller<'_> {
    fn queue(&mut self, id: u64) -> bool {
        let (index, is_read) = match &mut self.source {
            Source::Each(cursor, _) if cursor.get() == self.keys.len() => return false,
            Source::Each(cursor, progress) => {
                progress.inc(1);
                (cursor.replace(cursor.get() + 1), false)
            }
            Source::Random(mix, random) => mix.choose(self.keys.len(), random),
        };
        self.line.ask(id, &self.keys[index], (!is_read).then_some(self.value));
        true
    }

    fn exchange<'a>(&'a mut self, replies: &'a mut Vec<(u64, Reply)>) -> PendingReply<'a> {
        Box::pin(async move {
            self.line.exchange(replies).await.map_err(|error| {
                let kind = if error.kind() == io::ErrorKind::TimedOut { "no answer" } else { "connection lost" };
                log::warn!("{kind}: {error}");
                kind.into()
            })
        })
    }
}
