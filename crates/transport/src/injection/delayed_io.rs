//! A byte stream with a delay each way, for bytes that are not frames (HTTP).
//!
//! # Invariants
//!
//! - Each chunk is released one delay after it was received, regardless of how many are in flight.
//! - At most [`HELD_BYTES_MAX`] bytes are held each way; then the writer waits.
//! - The end of a direction is delayed like its bytes; an error ends both at once.
//!
//! Tested by `tests/delay.rs`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use crate::DelayLine;

/// The maximum number of bytes in transit in one direction: 60 ms at 1 Gbit/s.
const HELD_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The size of one read, and of the buffer between the stream's user and the delay line.
const CHUNK_BYTES: usize = 64 * 1024;

/// A byte stream that delays both directions.
pub struct DelayedIo {
    user_end: DuplexStream,
    /// The task of the inbound direction, which is aborted on drop. The outbound task ends by itself after it has
    /// delivered what was written.
    inbound_task: AbortHandle,
}

impl DelayedIo {
    /// Delays a stream by the same time each way. Needs a tokio runtime.
    pub fn new<T>(stream: T, one_way: Duration) -> DelayedIo
    where
        T: AsyncRead + AsyncWrite + Send + 'static,
    {
        let (user_end, relay_end) = tokio::io::duplex(CHUNK_BYTES);
        let (from_peer, to_peer) = tokio::io::split(stream);
        let (from_user, to_user) = tokio::io::split(relay_end);
        tokio::spawn(forward(from_user, to_peer, one_way));
        let inbound_task = tokio::spawn(forward(from_peer, to_user, one_way)).abort_handle();
        DelayedIo { user_end, inbound_task }
    }
}

impl Drop for DelayedIo {
    fn drop(&mut self) {
        self.inbound_task.abort();
    }
}

/// Forwards one direction until it ends.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    one_way: Duration,
) {
    let mut relay = Relay {
        line: DelayLine::new(one_way),
        buffer: BytesMut::new(),
        writing: Bytes::new(),
        held_bytes: 0,
        ended: false,
        unflushed: false,
    };
    while !relay.is_done() && relay.step(&mut from, &mut to).await.is_ok() {}
    // An error means that the other side has already closed the stream.
    let _ = to.shutdown().await;
}

/// The state of one direction.
struct Relay {
    line: DelayLine<Bytes>,
    buffer: BytesMut,
    /// The bytes that are due and not yet written.
    writing: Bytes,
    /// Bytes in `line` and `writing`.
    held_bytes: usize,
    /// Whether the source has ended.
    ended: bool,
    unflushed: bool,
}

impl Relay {
    fn is_done(&self) -> bool {
        self.ended && self.held_bytes == 0 && !self.unflushed
    }

    /// Reads if there is room, or writes the bytes that are due, whichever is ready first.
    async fn step(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        if self.writing.is_empty() {
            self.writing = self.line.pop().unwrap_or_default();
        }
        self.buffer.reserve(CHUNK_BYTES);
        let has_room = !self.ended && self.held_bytes < HELD_BYTES_MAX;
        let idle = self.writing.is_empty();
        let due = self.line.due();
        tokio::select! {
            read = from.read_buf(&mut self.buffer), if has_room => {
                let count = read?;
                self.ended = count == 0;
                if count > 0 {
                    self.held_bytes += count;
                    self.line.push(self.buffer.split().freeze());
                }
            }
            written = write_or_flush(to, &mut self.writing), if !idle || self.unflushed => {
                let count = written?;
                if !idle && count == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                self.held_bytes -= count;
                self.unflushed = !idle;
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if idle && due.is_some() => {}
        }
        Ok(())
    }
}

/// Writes some of the bytes, or flushes when there are none.
async fn write_or_flush(
    to: &mut (impl AsyncWrite + Unpin),
    bytes: &mut Bytes,
) -> io::Result<usize> {
    if bytes.is_empty() {
        to.flush().await?;
        return Ok(0);
    }
    to.write_buf(bytes).await
}

impl AsyncRead for DelayedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.user_end).poll_read(cx, buf)
    }
}

impl AsyncWrite for DelayedIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.user_end).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.user_end).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.user_end.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.user_end).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.user_end).poll_shutdown(cx)
    }
}
