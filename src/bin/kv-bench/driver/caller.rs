//! The closed loop of one connection: each response triggers a new request, batched into one write per read.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use indicatif::ProgressBar;
use kv_core::key::Key;
use rand::rngs::SmallRng;

use super::line::{Line, Reply};
use super::mix::Mix;
use crate::measure::Recorder;

/// Generates a connection's requests.
#[derive(Debug)]
pub enum Source {
    /// Writes each key once. The connections to one node share the cursor.
    Each(Rc<Cell<usize>>),
    /// Accesses random keys until a deadline.
    Random {
        /// Seeded with the connection's number, so that runs are repeatable.
        random: SmallRng,
        mix: Mix,
        until: Instant,
    },
}

impl Source {
    /// Returns the next key's index and whether to read it.
    fn next(&mut self, keys: usize, now: Instant) -> Option<(usize, bool)> {
        match self {
            Source::Each(cursor) => {
                let index = cursor.get();
                cursor.set(index + 1);
                (index < keys).then_some((index, false))
            }
            Source::Random { random, mix, until } => (now < *until).then(|| mix.choose(keys, random)),
        }
    }
}

#[derive(Debug)]
pub struct Loop {
    pub line: Line,
    pub source: Source,
    /// The keys routed to this node; never empty.
    pub keys: Rc<[Key]>,
    pub value: Bytes,
    /// Send time of each request in flight, indexed by request ID.
    pub sent: Vec<Instant>,
    pub recorder: Rc<RefCell<Recorder>>,
    pub progress: Option<ProgressBar>,
}

impl Loop {
    /// Runs until the source is exhausted and all requests are answered, or the connection closes.
    pub async fn run(mut self) {
        let mut outstanding = 0;
        if let Err(error) = self.exchange(&mut outstanding).await {
            let kind = if error.kind() == io::ErrorKind::TimedOut { "no answer" } else { "connection lost" };
            log::warn!("{kind}: {error}");
            self.recorder.borrow_mut().failed(kind, outstanding.max(1));
        }
    }

    async fn exchange(&mut self, outstanding: &mut u64) -> io::Result<()> {
        let (mut free, mut answers): (Vec<usize>, _) = ((0..self.sent.len()).collect(), vec![]);
        loop {
            let now = Instant::now();
            for slot in free.drain(..) {
                let Some((index, is_read)) = self.source.next(self.keys.len(), now) else { continue };
                self.sent[slot] = now;
                self.line.ask(slot as u64, &self.keys[index], (!is_read).then_some(&self.value));
                *outstanding += 1;
            }
            self.line.send().await?;
            if *outstanding == 0 {
                return Ok(());
            }
            let open = self.line.receive(&mut answers).await?;
            let now = Instant::now();
            for (id, reply) in answers.drain(..) {
                let slot = self.take(id, reply, now)?;
                *outstanding -= 1;
                free.push(slot);
            }
            if !open {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Records a response and returns its request's slot.
    fn take(&self, id: u64, reply: Reply, now: Instant) -> io::Result<usize> {
        let slot = id as usize;
        let sent = *self.sent.get(slot).ok_or_else(|| io::Error::other(format!("response to unknown request {id}")))?;
        let mut recorder = self.recorder.borrow_mut();
        match reply {
            Ok(()) => recorder.succeeded(sent, now),
            Err(kind) => recorder.failed(&kind, 1),
        }
        if let Some(progress) = &self.progress {
            progress.inc(1);
        }
        Ok(slot)
    }
}
