//! Reads either end of a link between nodes: joins chunks, and passes their acknowledgements to the link's outbox.

use std::io;

use bytes::Bytes;
use kv_wire::chunk::{Payload, Reassembler};
use kv_wire::frame::{FrameLimits, FrameReader};
use kv_wire::progress::Keepalive;
use tokio::io::AsyncRead;

use crate::peers::outbox::{Outbox, Weigh};
use crate::runtime::env::{Moment, now};

pub(crate) struct LinkReader<R> {
    frames: FrameReader<R>,
    payloads: Vec<Bytes>,
    chunks: Reassembler,
    /// When the first bytes of an incomplete payload arrived.
    began: Option<Moment>,
    keepalive: Keepalive,
    is_keepalive_due: bool,
}

impl<R: AsyncRead + Unpin> LinkReader<R> {
    pub fn new(io: R, limits: FrameLimits) -> LinkReader<R> {
        LinkReader {
            frames: FrameReader::new(io, limits),
            payloads: vec![],
            chunks: Reassembler::new(limits.message_bytes_max),
            began: None,
            keepalive: Keepalive::default(),
            is_keepalive_due: false,
        }
    }

    /// Waits for any input, and appends the batches that it completes. Each comes with the time at which it began to
    /// arrive, from which its deadlines count. Returns `false` if the connection has ended. Cancel-safe.
    pub async fn read<M: Weigh>(&mut self, outbox: &Outbox<M>, batches: &mut Vec<(Moment, Bytes)>) -> io::Result<bool> {
        if !self.frames.read_some(&mut self.payloads).await? {
            return Ok(false);
        }
        let now = now();
        self.is_keepalive_due = self.keepalive.is_due(!self.payloads.is_empty());
        for payload in self.payloads.drain(..) {
            let began = self.began.take().unwrap_or(now);
            match self.chunks.receive(payload, began)? {
                Payload::Batch(batch) => batches.push((began, batch)),
                Payload::Chunk(completed) => {
                    outbox.on_chunk();
                    batches.extend(completed);
                }
                Payload::Acknowledgement { chunks } => outbox.on_acknowledged(chunks),
            }
        }
        if self.frames.is_inside_message() {
            self.began.get_or_insert(now);
        }
        Ok(true)
    }

    /// Whether the last read calls for a [`Keepalive`].
    pub fn is_keepalive_due(&self) -> bool {
        self.is_keepalive_due
    }
}
