//! A socket under the fault rules: either direction can be cut or limited, and what arrives can be delayed.
//!
//! # Invariants
//!
//! - A direction that is cut stalls, as TCP does when its packets are dropped. No byte is lost or reordered, so
//!   a connection that outlives the fault continues.
//! - While the outbound direction is cut, the peer does not see the socket close before [`STALL_TIMEOUT`].
//! - No socket stalls for longer than that, so a long fault does not accumulate sockets.
//!
//! Tested by `tests/faults.rs`.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::{Bandwidth, Effect, Impairment, Path, Watcher};

/// A connection that has been cut for this long fails. Both ends have already timed out by then.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of delayed bytes: the HTTP/2 window of a peer's stream.
const HELD_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The size of one read into the delay line.
const CHUNK_BYTES: usize = 16 * 1024;

/// One direction of a socket.
struct Gate {
    watcher: Watcher,
    direction: fn(Impairment) -> Effect,
    cut_since: Option<Instant>,
    /// The time at which the bandwidth limit allows the next transfer.
    next_turn: Option<Instant>,
}

impl Gate {
    fn new(path: Path, direction: fn(Impairment) -> Effect) -> Gate {
        Gate { watcher: Watcher::new(path), direction, cut_since: None, next_turn: None }
    }

    /// Ready, with the limit in effect, when the connection may transfer again.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Option<Arc<Bandwidth>>> {
        while self.watcher.is_active() {
            let Some(bandwidth) = self.watcher.bandwidth() else { break };
            let Some(due) = self.next_turn.filter(|due| *due > Instant::now()) else {
                return Poll::Ready(Some(bandwidth));
            };
            ready!(self.watcher.poll_until(cx, due));
        }
        self.next_turn = None;
        Poll::Ready(None)
    }

    /// Ready, with the delay in effect, while the direction is not cut.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Duration>> {
        while self.watcher.is_active() {
            let effect = (self.direction)(self.watcher.impairment());
            if !effect.is_cut {
                self.cut_since = None;
                return Poll::Ready(Ok(effect.delay));
            }
            let deadline = *self.cut_since.get_or_insert_with(Instant::now) + STALL_TIMEOUT;
            if deadline <= Instant::now() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            ready!(self.watcher.poll_until(cx, deadline));
        }
        self.cut_since = None;
        Poll::Ready(Ok(Duration::ZERO))
    }
}

/// A stream that follows the fault rules.
pub(crate) struct ImpairedIo<T: Send + 'static> {
    /// `None` only during `drop`.
    inner: Option<T>,
    inbound: Gate,
    outbound: Gate,
    /// The delayed results of reads, with their arrival times. Only the last one can be an error,
    /// or the empty read that marks the end of the stream.
    held: VecDeque<(Instant, io::Result<Bytes>)>,
    held_bytes: usize,
}

impl<T: Send + 'static> ImpairedIo<T> {
    pub(crate) fn new(inner: T, path: Path) -> ImpairedIo<T> {
        ImpairedIo {
            inner: Some(inner),
            inbound: Gate::new(path.clone(), |both| both.inbound),
            outbound: Gate::new(path, |both| both.outbound),
            held: VecDeque::new(),
            held_bytes: 0,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.inbound.watcher.path
    }

    pub(crate) fn inner(&self) -> &T {
        self.inner.as_ref().expect("the stream is taken only by drop")
    }

    fn inner_mut(&mut self) -> &mut T {
        self.inner.as_mut().expect("the stream is taken only by drop")
    }
}

impl<T: AsyncRead + Unpin + Send + 'static> ImpairedIo<T> {
    /// Reads the bytes whose delay has elapsed.
    fn poll_delayed(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let delay = ready!(self.inbound.poll_open(cx))?;
            if !delay.is_zero() {
                self.fill(cx);
            }
            let due = match self.held.front() {
                Some((arrived, _)) => *arrived + delay,
                None if delay.is_zero() => return Pin::new(self.inner_mut()).poll_read(cx, buf),
                None => return Poll::Pending,
            };
            if due <= Instant::now() {
                return Poll::Ready(self.release(buf));
            }
            ready!(self.inbound.watcher.poll_until(cx, due));
        }
    }

    /// Moves everything that has arrived into the delay line.
    fn fill(&mut self, cx: &mut Context<'_>) {
        let mut chunk = [0; CHUNK_BYTES];
        while self.held_bytes < HELD_BYTES_MAX
            && self.held.back().is_none_or(|(_, read)| read.as_ref().is_ok_and(|it| !it.is_empty()))
        {
            let mut buf = ReadBuf::new(&mut chunk);
            let Poll::Ready(read) = Pin::new(self.inner_mut()).poll_read(cx, &mut buf) else {
                return;
            };
            self.held_bytes += buf.filled().len();
            let read = read.map(|()| Bytes::copy_from_slice(buf.filled()));
            self.held.push_back((Instant::now(), read));
        }
    }

    /// Returns as much of the oldest read as fits.
    fn release(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<()> {
        let Some((arrived, read)) = self.held.pop_front() else { return Ok(()) };
        let mut bytes = read?;
        let count = bytes.len().min(buf.remaining());
        buf.put_slice(&bytes.split_to(count));
        self.held_bytes -= count;
        if !bytes.is_empty() {
            self.held.push_front((arrived, Ok(bytes)));
        }
        Ok(())
    }
}

impl<T: Send + 'static> Drop for ImpairedIo<T> {
    fn drop(&mut self) {
        if !self.outbound.watcher.is_active() || !self.outbound.watcher.impairment().outbound.is_cut
        {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut gate = Gate::new(self.path().clone(), |both| both.outbound);
        gate.cut_since = self.outbound.cut_since;
        let socket = self.inner.take();
        runtime.spawn(async move {
            // The socket closes in either case.
            let _ = poll_fn(|cx| gate.poll_open(cx)).await;
            drop(socket);
        });
    }
}

impl<T: AsyncRead + Unpin + Send + 'static> AsyncRead for ImpairedIo<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(bandwidth) = ready!(self.inbound.poll_turn(cx)) else {
            return self.poll_delayed(cx, buf);
        };
        let room = buf.remaining().min(bandwidth.inbound.turn_bytes());
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(room));
        ready!(self.poll_delayed(cx, &mut part))?;
        let count = part.filled().len();
        buf.advance(count);
        self.inbound.next_turn = Some(bandwidth.inbound.charge(count));
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin + Send + 'static> AsyncWrite for ImpairedIo<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let bandwidth = ready!(self.outbound.poll_turn(cx));
        ready!(self.outbound.poll_open(cx))?;
        let Some(bandwidth) = bandwidth else {
            return Pin::new(self.inner_mut()).poll_write(cx, buf);
        };
        let part = &buf[..buf.len().min(bandwidth.outbound.turn_bytes())];
        let count = ready!(Pin::new(self.inner_mut()).poll_write(cx, part))?;
        self.outbound.next_turn = Some(bandwidth.outbound.charge(count));
        Poll::Ready(Ok(count))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if ready!(self.outbound.poll_turn(cx)).is_some() {
            let first = bufs.iter().find(|buf| !buf.is_empty());
            return self.poll_write(cx, first.map_or(&[][..], |buf| &buf[..]));
        }
        ready!(self.outbound.poll_open(cx))?;
        Pin::new(self.inner_mut()).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner().is_write_vectored()
    }

    /// A flush sends nothing on a socket, so it does not stall. HTTP/2 flushes before it reads, and
    /// the inbound direction may not be cut.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.inner_mut()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.outbound.poll_open(cx))?;
        Pin::new(self.inner_mut()).poll_shutdown(cx)
    }
}
