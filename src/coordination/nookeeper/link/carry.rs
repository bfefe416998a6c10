//! Multiplexes requests over one connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use bytes::{Bytes, BytesMut};
use kv_core::sync::lock;
use kv_wire::frame::{self, FrameReader};
use kv_wire::net::Stream;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::dial::Connection;
use super::{CallError, Envelope, IDLE, LIMITS, QueuedCall};
use crate::nookeeper::timing::Timing;

/// The most requests per socket write.
const BATCH: usize = 32;
/// The limit on requests in flight, including cancelled ones. Further ones are refused.
const SENT_MAX: usize = 4096;
/// The silence timeout is counted in this many local ticks, so that a paused process does not declare its peers dead.
const BEATS: u32 = 4;

#[derive(Default)]
struct InFlightCalls(Mutex<BTreeMap<u64, oneshot::Sender<Result<Bytes, CallError>>>>);

/// Serves `calls` until the link is idle. Returns an error if the connection fails.
pub(super) async fn carry(
    (mut reader, mut write): Connection,
    first: QueuedCall,
    calls: &mut mpsc::Receiver<QueuedCall>,
    heard: &watch::Sender<Option<Instant>>,
    timing: &Timing,
) -> io::Result<()> {
    heard.send_replace(Some(Instant::now()));
    let sent = InFlightCalls::default();
    let ended = tokio::select! {
        biased;
        result = receive(&mut reader, &sent, heard) => result,
        result = send(&mut write, first, calls, &sent) => result,
        error = watch_over(&sent, heard, timing) => Err(error),
    };
    let reason = ended.as_ref().err().map_or_else(|| "the link was idle".into(), io::Error::to_string);
    for answer in std::mem::take(&mut *lock(&sent.0)).into_values() {
        let _ = answer.send(Err(CallError::Lost(reason.clone())));
    }
    ended
}

async fn receive(
    reader: &mut FrameReader<ReadHalf<Stream>>,
    sent: &InFlightCalls,
    heard: &watch::Sender<Option<Instant>>,
) -> io::Result<()> {
    let mut messages = vec![];
    while reader.read_some(&mut messages).await? {
        heard.send_replace(Some(Instant::now()));
        for message in messages.drain(..) {
            let Envelope { call, body } = frame::decode(&message)?;
            if let Some(answer) = lock(&sent.0).remove(&call) {
                let _ = answer.send(Ok(body));
            }
        }
    }
    Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed by the peer"))
}

async fn send(
    write: &mut WriteHalf<Stream>,
    first: QueuedCall,
    calls: &mut mpsc::Receiver<QueuedCall>,
    sent: &InFlightCalls,
) -> io::Result<()> {
    let (mut number, mut out, mut batch) = (0, BytesMut::new(), vec![first]);
    loop {
        for call in batch.drain(..).filter(|call| !call.answer.is_closed()) {
            if lock(&sent.0).len() >= SENT_MAX {
                call.refuse("too many requests in flight");
                continue;
            }
            let QueuedCall { body, answer } = call;
            number += 1;
            lock(&sent.0).insert(number, answer);
            frame::encode(&Envelope { call: number, body }, LIMITS.frame_bytes_max, &mut out);
        }
        write.write_all_buf(&mut out).await?;
        write.flush().await?;
        match timeout(IDLE, calls.recv_many(&mut batch, BATCH)).await {
            Ok(1..) => (),
            // All senders are gone.
            Ok(0) => return Ok(()),
            Err(_) if lock(&sent.0).is_empty() => return Ok(()),
            Err(_) => (),
        }
    }
}

/// Returns when requests are in flight and nothing has been received for the silence timeout. Cancelled requests count,
/// because a live peer answers them too.
async fn watch_over(sent: &InFlightCalls, heard: &watch::Sender<Option<Instant>>, timing: &Timing) -> io::Error {
    let mut beats = tokio::time::interval(timing.silence() / BEATS);
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut silent, mut oldest, mut last_heard) = (0, None, None);
    loop {
        beats.tick().await;
        let (waits, heard) = (lock(&sent.0).keys().next().copied(), *heard.borrow());
        silent = if waits.is_some() && waits == oldest && heard == last_heard { silent + 1 } else { 0 };
        (oldest, last_heard) = (waits, heard);
        if silent >= BEATS {
            let message = format!("no response for {} ms", timing.silence().as_millis());
            return io::Error::new(io::ErrorKind::TimedOut, message);
        }
    }
}
