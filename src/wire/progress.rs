//! Signs of life while a message takes longer to transmit than the sender would wait for a reply.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::AsyncWrite;

/// Reports each write that succeeds after the socket was full, which shows that the other end is reading. Other writes
/// show nothing, because the local kernel accepts them even if the other end is dead.
pub struct ProgressWriter<W, F> {
    io: W,
    on_progress: F,
    was_full: bool,
}

impl<W, F: Fn()> ProgressWriter<W, F> {
    pub fn new(io: W, on_progress: F) -> ProgressWriter<W, F> {
        ProgressWriter { io, on_progress, was_full: false }
    }
}

impl<W: AsyncWrite + Unpin, F: Fn() + Unpin> AsyncWrite for ProgressWriter<W, F> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, bytes);
        if std::mem::replace(&mut self.was_full, polled.is_pending()) && matches!(polled, Poll::Ready(Ok(1..))) {
            (self.on_progress)();
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Decides when a receiver sends a heartbeat reply unasked, because the sender's pings are behind a long message.
#[derive(Default)]
pub struct Keepalive {
    /// The start of the current interval without a complete message.
    since: Option<tokio::time::Instant>,
}

impl Keepalive {
    const INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

    /// Call this after each read from the socket.
    pub fn is_due(&mut self, has_completed_message: bool) -> bool {
        if has_completed_message {
            self.since = None;
            return false;
        }
        let now = tokio::time::Instant::now();
        let is_due = now - *self.since.get_or_insert(now) >= Keepalive::INTERVAL;
        if is_due {
            self.since = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn only_a_write_that_waited_for_the_reader_is_progress() {
        let ((near, mut far), reports) = (duplex(4), Cell::new(0));
        let mut writer = ProgressWriter::new(near, || reports.set(reports.get() + 1));
        writer.write_all(b"full").await.unwrap();
        assert_eq!(reports.get(), 0);
        let (written, read) = tokio::join!(biased; writer.write_all(b"more"), far.read_u32());
        assert!(written.is_ok() && read.is_ok());
        assert_eq!(reports.get(), 1);
    }
}
