//! The server end of a link.

use std::future::Future;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_wire::frame::{self, FrameReader};
use kv_wire::net::Stream;
use kv_wire::progress::Keepalive;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Envelope, IDLE, LIMITS};

/// The limit on concurrent requests per connection. Reading pauses at the limit.
const AT_ONCE_MAX: usize = 1024;
/// The limit on responses waiting to be written.
const ANSWERS_MAX: usize = 256;

/// Serves requests concurrently until the connection ends. `answer` returns `None` for a malformed request, which
/// closes the connection. `on_receiving` is called periodically while a long request arrives. While responses are
/// due, the caller gets a sign of life after each `quiet_max` without one.
pub(in crate::nookeeper) async fn serve<A, F>(
    stream: Stream,
    answer: A,
    on_receiving: impl Fn(),
    quiet_max: Duration,
) -> io::Result<()>
where
    A: Fn(Bytes) -> F,
    F: Future<Output = Option<Bytes>> + Send + 'static,
{
    let (read, mut write) = split(stream);
    let (answers, mut answered) = mpsc::channel(ANSWERS_MAX);
    tokio::select! {
        biased;
        result = receive(FrameReader::new(read, LIMITS), answer, on_receiving, quiet_max, answers) => result,
        result = send(&mut write, &mut answered) => result,
    }
}

async fn receive<A, F>(
    mut reader: FrameReader<ReadHalf<Stream>>,
    answer: A,
    on_receiving: impl Fn(),
    quiet_max: Duration,
    answers: mpsc::Sender<Envelope>,
) -> io::Result<()>
where
    A: Fn(Bytes) -> F,
    F: Future<Output = Option<Bytes>> + Send + 'static,
{
    let (mut messages, mut keepalive) = (vec![], Keepalive::default());
    // Dropping the set aborts the handlers when the connection ends.
    let mut at_work: JoinSet<io::Result<()>> = JoinSet::new();
    let mut quiet_since = Instant::now();
    // If the queue is full, its responses serve the same purpose.
    let show_life = || drop(answers.try_send(Envelope { call: 0, body: Bytes::new() }));
    loop {
        tokio::select! {
            biased;
            Some(done) = at_work.join_next() => {
                done.map_err(io::Error::other)??;
                quiet_since = Instant::now();
            }
            () = sleep_until(quiet_since + quiet_max), if !at_work.is_empty() => {
                show_life();
                quiet_since = Instant::now();
            }
            // The caller closes idle links, but its close may never arrive.
            read = timeout(2 * IDLE, reader.read_some(&mut messages)), if at_work.len() < AT_ONCE_MAX => match read {
                Ok(Ok(true)) => {
                    if keepalive.is_due(!messages.is_empty()) {
                        on_receiving();
                        show_life();
                    }
                }
                Ok(Ok(false)) => return Ok(()),
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "idle timeout")),
            },
        }
        if at_work.is_empty() {
            quiet_since = Instant::now();
        }
        for message in messages.drain(..) {
            let Envelope { call, body } = frame::decode(&message)?;
            let (answer, answers) = (answer(body), answers.clone());
            at_work.spawn(async move {
                let Some(body) = answer.await else {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "malformed request"));
                };
                // If the writer has exited, the reader will too.
                let _ = answers.send(Envelope { call, body }).await;
                Ok(())
            });
        }
    }
}

async fn send(write: &mut WriteHalf<Stream>, answered: &mut mpsc::Receiver<Envelope>) -> io::Result<()> {
    let (mut out, mut batch) = (BytesMut::new(), vec![]);
    while answered.recv_many(&mut batch, ANSWERS_MAX).await > 0 {
        for envelope in batch.drain(..) {
            frame::encode(&envelope, LIMITS.frame_bytes_max, &mut out);
        }
        write.write_all_buf(&mut out).await?;
        write.flush().await?;
    }
    Ok(())
}
