//! Writes an outbox to its socket. Each turn encodes a bounded amount: small messages first, then chunks.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::poll_immediate;
use kv_wire::chunk::{self, Encoded};
use kv_wire::frame;
use serde::Serialize;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::queue::WHOLE;
use super::{FRAME_TARGET, Outbox, Weigh};
use crate::runtime::env::now;

pub(super) struct Writer<'a, M, W> {
    outbox: &'a Outbox<M>,
    io: &'a mut W,
    frame_bytes_max: u32,
    stall: Duration,
    buffer: BytesMut,
    /// The rest of the batch that each chunked lane is sending.
    lanes: [Encoded; chunk::LANES],
    /// The lane that sent the last chunk.
    turn: usize,
}

impl<'a, M: Weigh + Serialize, W: AsyncWrite + Unpin> Writer<'a, M, W> {
    pub fn new(outbox: &'a Outbox<M>, io: &'a mut W, frame_bytes_max: u32, stall: Duration) -> Self {
        Writer { outbox, io, frame_bytes_max, stall, buffer: BytesMut::new(), lanes: Default::default(), turn: 0 }
    }

    pub async fn run(mut self, discard: impl Fn(&M) -> bool) -> io::Result<()> {
        let mut batch = vec![];
        loop {
            let (weight, received, has_chunks, is_closed) = {
                let mut state = self.outbox.lock();
                let weight = if state.queue.len() > 0 { state.queue.take(WHOLE, now(), &mut batch) } else { 0 };
                (weight, std::mem::take(&mut state.chunks_received), state.queue.has_chunks(), state.is_closed)
            };
            if received > 0 {
                chunk::put_acknowledgement(received, &mut self.buffer);
            }
            if weight > FRAME_TARGET {
                self.put_large(Encoded::new(&batch)).await?;
            } else if !batch.is_empty() {
                kv_wire::batch::encode(&batch, M::write_directly, self.frame_bytes_max, &mut self.buffer);
            }
            batch.clear();
            if has_chunks {
                self.put_chunks(&discard);
            }
            if !self.buffer.is_empty() {
                self.write().await?;
            } else if is_closed && !self.outbox.lock().queue.has_chunks() {
                return self.io.shutdown().await;
            } else {
                self.outbox.wake.notified().await;
            }
        }
    }

    /// Sends a large batch in consecutive frames, but leaves its end in the buffer.
    async fn put_large(&mut self, mut batch: Encoded) -> io::Result<()> {
        while batch.remaining() > 0 {
            let length = batch.remaining().min(self.frame_bytes_max as usize);
            let later = batch.remaining() - length;
            frame::put_header(length, later > 0, &mut self.buffer);
            while batch.remaining() > later {
                if self.buffer.len() >= FRAME_TARGET {
                    self.write().await?;
                }
                batch.move_to((batch.remaining() - later).min(FRAME_TARGET), &mut self.buffer);
            }
        }
        Ok(())
    }

    /// Adds chunks from the lanes in rotation, while the window is open.
    fn put_chunks(&mut self, discard: &impl Fn(&M) -> bool) {
        let (full, mut idle_lanes) = (self.buffer.len() + FRAME_TARGET, 0);
        while self.buffer.len() < full && idle_lanes < chunk::LANES && self.outbox.may_send_chunk() {
            let lane = (self.turn + 1) % chunk::LANES;
            self.turn = lane;
            if self.lanes[lane].remaining() == 0 {
                let mut batch = vec![];
                self.outbox.lock().queue.take(lane + 1, now(), &mut batch);
                if batch.is_empty() {
                    idle_lanes += 1;
                    continue;
                }
                batch.retain(|message| !discard(message));
                self.lanes[lane] = Encoded::new(&batch);
            }
            idle_lanes = 0;
            let bytes = self.lanes[lane].put_chunk(lane, self.frame_bytes_max, &mut self.buffer);
            let mut state = self.outbox.lock();
            state.window.on_sent(bytes, now());
            if self.lanes[lane].remaining() == 0 {
                state.queue.finish(lane + 1);
            }
        }
    }

    async fn write(&mut self) -> io::Result<()> {
        let length = self.buffer.len();
        while !self.buffer.is_empty() {
            if within(self.stall, self.io.write_buf(&mut self.buffer)).await? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        within(self.stall, self.io.flush()).await?;
        self.outbox.drained.notify_one();
        if length > 4 * FRAME_TARGET {
            self.buffer = BytesMut::new();
        }
        if length >= FRAME_TARGET {
            // A fast socket would otherwise take many megabytes in one turn of the event loop.
            yield_now().await;
        }
        Ok(())
    }
}

/// Most writes complete at once, and need no timer.
async fn within<T>(limit: Duration, write: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut write = pin!(write);
    if let Some(result) = poll_immediate(&mut write).await {
        return result;
    }
    let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "write timed out: the peer is not reading");
    timeout(limit, write).await.map_err(stalled)?
}
