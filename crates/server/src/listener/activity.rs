//! Tracks the activity of a client connection, to distinguish a stalled connection from a busy one.
//!
//! This needs one timer per connection instead of one per request.
//!
//! Tested below, and by `listener/tests.rs`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// A response may make no progress for this multiple of the timeout for a request's head. The kernel reports progress
/// only after a third of the socket's buffer has been sent.
const STALL_FACTOR: u32 = 2;

/// Counters that the stream and the service update, and that [`Watch`] reads.
#[derive(Debug, Default)]
pub(super) struct Activity {
    bytes_read: AtomicU64,
    bytes_at_finish: AtomicU64,
    bytes_written: AtomicU64,
    has_request: AtomicBool,
    /// Whether the socket did not accept the latest write or flush.
    is_write_blocked: AtomicBool,
}

impl Activity {
    /// Counts a request as in progress until the result is dropped. Reading its body has separate limits.
    pub(super) fn begin(&self) -> InProgress<'_> {
        self.has_request.store(true, Relaxed);
        InProgress(self)
    }
}

/// A guard that is dropped when a request has its response.
pub(super) struct InProgress<'a>(&'a Activity);

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        // Whatever is read from now on is the next request.
        self.0.bytes_at_finish.store(self.0.bytes_read.load(Relaxed), Relaxed);
        self.0.has_request.store(false, Relaxed);
    }
}

/// What to do with a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionStatus {
    Active,
    /// The connection has had no request for a long time, and is closed gracefully.
    Idle,
    /// The connection makes no progress, and is dropped.
    Stuck(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    InProgress,
    PartialHead,
    Blocked { written: u64 },
    Between { written: u64, read: u64 },
}

/// Checks a connection periodically.
pub(super) struct Watch {
    activity: Arc<Activity>,
    head: Duration,
    idle: Duration,
    state: State,
    since: Instant,
    is_closing: bool,
}

impl Watch {
    pub(super) fn new(activity: Arc<Activity>, head: Duration, idle: Duration) -> Self {
        let state = State::Between { written: 0, read: 0 };
        Watch { activity, head, idle, state, since: Instant::now(), is_closing: false }
    }

    /// The interval between checks.
    pub(super) fn period(&self) -> Duration {
        (self.head.min(self.idle) / 2).max(Duration::from_millis(1))
    }

    pub(super) fn check(&mut self) -> ConnectionStatus {
        let state = self.state_now();
        if state != self.state {
            self.state = state;
            self.since = Instant::now();
            self.is_closing = false;
        }
        let lasted = self.since.elapsed();
        match state {
            State::InProgress => ConnectionStatus::Active,
            State::PartialHead if lasted >= self.head => {
                ConnectionStatus::Stuck("the request head is incomplete")
            }
            State::Blocked { .. } if lasted >= self.head * STALL_FACTOR => {
                ConnectionStatus::Stuck("the client does not read the response")
            }
            State::Between { .. } if lasted >= self.idle && self.is_closing => {
                ConnectionStatus::Stuck("the idle connection does not close")
            }
            State::Between { .. } if lasted >= self.idle => {
                self.is_closing = true;
                ConnectionStatus::Idle
            }
            State::PartialHead | State::Blocked { .. } | State::Between { .. } => {
                ConnectionStatus::Active
            }
        }
    }

    fn state_now(&self) -> State {
        let read = self.activity.bytes_read.load(Relaxed);
        if self.activity.has_request.load(Relaxed) {
            State::InProgress
        } else if self.activity.is_write_blocked.load(Relaxed) {
            State::Blocked { written: self.activity.bytes_written.load(Relaxed) }
        } else if read > self.activity.bytes_at_finish.load(Relaxed) {
            State::PartialHead
        } else {
            State::Between { written: self.activity.bytes_written.load(Relaxed), read }
        }
    }
}

/// A stream that counts the bytes that are read and written.
pub(super) struct WatchedIo<T> {
    inner: T,
    activity: Arc<Activity>,
}

impl<T> WatchedIo<T> {
    pub(super) fn new(inner: T, activity: Arc<Activity>) -> Self {
        WatchedIo { inner, activity }
    }

    fn record_write(&self, result: &Poll<io::Result<usize>>) {
        self.activity.is_write_blocked.store(result.is_pending(), Relaxed);
        if let Poll::Ready(Ok(bytes)) = result {
            self.activity.bytes_written.fetch_add(*bytes as u64, Relaxed);
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for WatchedIo<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;
        let bytes = buf.filled().len() - before;
        self.activity.bytes_read.fetch_add(bytes as u64, Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WatchedIo<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.record_write(&result);
        result
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.record_write(&result);
        result
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.inner).poll_flush(cx);
        self.activity.is_write_blocked.store(result.is_pending(), Relaxed);
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_keeps_its_connection_until_it_stops() {
        let head = Duration::from_secs(10);
        let activity = Arc::new(Activity::default());
        let mut watch = Watch::new(Arc::clone(&activity), head, Duration::from_secs(180));
        let (mut client, server) = tokio::io::duplex(8);
        let mut server = WatchedIo::new(server, activity);
        for _ in 0..30 {
            assert!(server.write_all(&[0; 100]).now_or_never().is_none());
            assert_eq!(watch.check(), ConnectionStatus::Active);
            tokio::time::advance(head).await;
            assert_eq!(watch.check(), ConnectionStatus::Active);
            client.read_u8().await.unwrap();
        }
        tokio::time::advance(head).await;
        assert!(matches!(watch.check(), ConnectionStatus::Stuck(_)));
    }
}
